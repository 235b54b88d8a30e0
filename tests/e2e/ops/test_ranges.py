"""Directories that are divided by name range: the verbs, automatic splits and faults."""

import contextlib
import itertools
import json
import re
import shlex
import subprocess
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, Mount, random_bytes, until, why_no_fuse

# Each script runs on a plain and on a divided directory @, whose ranges start at g, m and t. ^ is its
# parent, and % a local directory. A command may start with its exit status, and with a user.
SCRIPTS = {
    "names": """
        ls @; ls -l @; ls -l ^; tree ^; du @; du ^; du --by-owner @; find ^; find @ --name x; cat @/[a-h]
        3 cat @/n; mv @/a @/y; mv @/m @/b; mv @/u @/b/u; cp @/h @/c; append - @/z; ln -s z @/i
        concat @/g @/z @/n; versions @/z; mkdir -p @/w/x/y; cp -r @ ^/copy; tree ^; cat @/n
        rm @/y; rm @/c; rm @/h; undelete --list @; undelete @/h; undelete -r @; 4 rmdir @; 2 mv @ @/w/in
        mv @ ^/e; cat ^/e/z; mv ^/e @; rm -r --dry-run @; rm -r @; 3 cat @/z; undelete @; tree @
        rm -r ^; undelete ^; du ^; rm -r @/*; du @; rmdir @; mkdir @; put - @/z; ls @
    """,
    "transfers": """
        get -r @ %/got; sync -n --delete %/got dfs:@; sync dfs:@ %/synced; backup create ^ %/repo
        rm @/h; append - @/z; put - @/u/new; sync -n --delete dfs:@ %/synced; backup create ^ %/repo
        backup restore -q %/repo latest dfs:^/restored; du ^/restored; sync --delete %/got dfs:@; tree ^
        rm -r @/*; sync %/got dfs:@; du @; policy set -y @ --max-versions 0 --trash-for 0s
        policy get @/z; policy get @/u; policy apply @; append - @/z; versions @/z
    """,
    "snapshots": """
        ls -l @/.snap/old; du @/.snap/old; snapshot diff @ old; snapshot create @ s; snapshot create ^ p
        snapshot create @/u in; append - @/z; rm @/h; put - @/m/new; snapshot diff @ s; snapshot diff ^ p
        snapshot create @ t; snapshot create ^ q; snapshot diff @ s t; snapshot diff @ old t
        snapshot diff ^ p q; ls @/.snap; ls @/u/.snap; du @/.snap/s; du ^/.snap/q; find ^/.snap/p
        ls -l ^/.snap/q; cat @/.snap/s/h; cp @/.snap/s/z @/b; snapshot clone @ s ^/clone
        snapshot rollback -y @ old; tree ^; cat @/z; 4 rm -r @; tree ^/.snap/q; du @/.snap
    """,
    "users": """
        bob ls -l @; 5 bob put - @/y; chmod 711 @; 5 bob ls @; bob cat @/z; 5 bob du @
        10 bob find ^; bob ls -l ^; 5 bob undelete --list @; chmod 744 @; bob ls @; 5 bob cat @/z
        5 bob du @; chmod 3777 @; bob put - @/y; bob mkdir @/w; 5 bob rm @/z; 5 bob mv @/z @/b; ls -l @
        bob mv @/y @/b; chmod 777 ^; 10 bob rm -r @; chown bob @; bob rm @/z; 10 bob rm -r @
        chown -R bob @; bob chmod -R 700 @; ls -l @; du --by-owner ^; bob xattr set @ user.a b
        xattr get @ user.a; bob snapshot create @ b; bob ls @/.snap/b; chmod 1777 ^; bob mv @ ^/e
        bob snapshot rm -y ^/e b; bob rm -r ^/e; bob undelete ^/e; tree ^
    """,
    "shards": """
        mkdir -p ^/o/p; shard split ^/o; snapshot create ^ a; shard split @/u; du ^; ls -l @
        snapshot create ^ b; mv @/u @/i; du ^/.snap/b; shard merge -y @/i; mv @ ^/o/p/d; du ^
        mv ^/o/p ^/p; cat ^/p/d/z; mv ^/p/d @; snapshot diff ^ b; rm -r --purge @; du ^/.snap/a
        ls -l ^/.snap/b/d; find ^/.snap/b; snapshot rollback -y ^ b; tree ^
    """,
    "locks": """
        lock @/m -- true; lock @/t -- true; lock @/z; lock @/u; 7 rm @/z; 7 mv @/z @/b; 7 put - @/u/y
        7 lock @/z; ls -l @; 7 rm -r @; 7 mv @ ^/e; 7 rm -r ^; unlock --force @/z; unlock --force @/u
        rm -r @
    """,
}
# Times, durations, rates, tokens, ids, ETags and the size of a backup.
VOLATILE = re.compile(
    r"\d{4}-\d\d-\d\d[ T][\d:.Z]+|[\d.]+ ?(m?s|\w*B/s)\b|\S{32,}|\d+-\d+|shard \d+|wrote .*|.* left"
)


def put_all(cluster, paths):
    ops = (json.dumps({"op": "put", "path": path, "data": "x"}) for path in paths)
    cluster.dfs("batch", "-", input="\n".join(ops).encode())


def fill(cluster, top):
    cluster.dfs("mkdir", "-p", f"{top}/m", f"{top}/u")
    put_all(cluster, [f"{top}/{name}" for name in ("a", "g", "h", "m/x", "u/x", "z")])


def divide(cluster, top, names="gtm"):
    for name in names:
        cluster.dfs("shard", "split", top, "--at", name)


def lines(cluster, *args):
    return cluster.dfs(*args).stdout.decode().splitlines()


@pytest.mark.parametrize(
    "script", [name if name == "names" else pytest.param(name, marks=pytest.mark.slow) for name in SCRIPTS]
)
def test_verbs_give_the_same_results_as_on_a_plain_directory(new_cluster, tmp_path, script):
    cluster = new_cluster(nodes=1)
    bob = cluster.login("bob")

    def run(twin, command):
        for sign, path in {"@": "^/d", "^": f"/{twin}", "%": f"{tmp_path}/{twin}"}.items():
            command = command.replace(sign, path)
        args = shlex.split(command)
        status = int(args.pop(0)) if args[0].isdigit() else 0
        if args[0] == "bob":
            args[:1] = bob
        result = cluster.dfs(*args, input=b"new", status=status)
        output = result.stderr if args[0] == "rmdir" else result.stdout
        return VOLATILE.sub("", output.decode().replace(twin, "twin")).splitlines()

    for twin in ("plain", "split"):
        (tmp_path / twin).mkdir()
        fill(cluster, f"/{twin}/d")
        if script == "snapshots":
            run(twin, "snapshot create @ old")
    divide(cluster, "/split/d")
    for command in re.split(r"[;\n]", SCRIPTS[script].strip()):
        assert run("split", command) == run("plain", command), command
    cluster.dfs("fsck")


def ranges(cluster, top):
    return [it for it in cluster.json("shard", "ls") if it["prefix"] == top and it["names"]]


def hashed(number):
    return f"{zlib.crc32(str(number).encode()):08x}"


@contextlib.contextmanager
def repeating(*actions):
    """Calls each action in a thread of its own with ever new numbers, until the block ends."""
    stop, numbers = threading.Event(), itertools.count()

    def repeat(action):
        while not stop.is_set():
            action(next(numbers))

    with ThreadPoolExecutor(len(actions)) as pool:
        futures = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stop.set()
            for future in futures:
                future.result()


def test_the_root_directory_can_be_divided(new_cluster, tmp_path):
    cluster = new_cluster(nodes=1)
    fill(cluster, "")
    reads = [("ls", "-l", "/"), ("find", "/"), ("du", "/"), ("du", "--by-owner", "/"), ("cat", "/z")]
    before = [lines(cluster, *read) for read in reads]
    divide(cluster, "/", "btm")
    assert [lines(cluster, *read) for read in reads] == before
    bucket = cluster.bucket()
    assert bucket in [it["Name"] for it in cluster.s3().list_buckets()["Buckets"]]
    cluster.dfs("chmod", "777", "/")
    cluster.dfs(*cluster.login("ann"), "put", "-", "/y")
    cluster.dfs("backup", "create", "/", tmp_path / "repo")
    cluster.dfs("snapshot", "create", "/", "s")
    cluster.dfs("mv", "/u", "/a2")
    assert lines(cluster, "cat", "/.snap/s/u/x", "/a2/x") == ["xx"]
    cluster.dfs("fsck")


def test_df_counts_all_ranges(new_cluster):
    cluster = new_cluster(nodes=1)
    for top in ("/d", "/e"):
        fill(cluster, top)
        divide(cluster, top)
    cluster.dfs("rm", "-r", "/e")
    assert re.findall(rb"(?:live data|trash) +(\d+)B", cluster.dfs("df").stdout) == [b"6", b"6"]


def test_rmdir_counts_all_ranges(new_cluster):
    cluster = new_cluster(nodes=1)
    fill(cluster, "/d")
    divide(cluster, "/d")
    assert b"below it: 8)" in cluster.dfs("rmdir", "/d", status=4).stderr
    cluster.dfs("rm", "/d/a")
    assert b"below it: 7)" in cluster.dfs("rmdir", "/d", status=4).stderr


def test_a_quota_counts_all_ranges(new_cluster):
    cluster = new_cluster(nodes=1)
    fill(cluster, "/d")
    cluster.dfs("quota", "set", "/d/u", "--entries=1")
    cluster.dfs("quota", "set", "/d", "--entries=8")

    def usage():
        return cluster.dfs("quota", "ls").stdout.replace(b"~", b"").split()

    before = usage()
    divide(cluster, "/d")
    until(lambda: usage() == before, "the usage is as before")
    for name in "biny":
        cluster.dfs("put", "-", f"/d/{name}", status=9)
    cluster.dfs("mv", "/d/a", "/d/y")
    cluster.dfs("quota", "set", "/d", "--entries=none")
    cluster.dfs("put", "-", "/d/n")
    cluster.dfs("put", "-", "/d/u/y", status=9)


def test_a_quota_in_an_idle_range_shows_the_usage_of_the_shards_below(new_cluster):
    cluster = new_cluster()
    fill(cluster, "/d")
    cluster.dfs("mkdir", "/d/u/below")
    cluster.dfs("quota", "set", "/d/u", "--entries=100")
    divide(cluster, "/d", "t")
    cluster.dfs("shard", "split", "/d/u/below")
    cluster.dfs("put", "-", "/d/u/below/new")

    def entries_with_different_leaders():
        shards = [it for it in cluster.json("shard", "ls") if it["prefix"] == "/d"]
        for shard, node in zip(shards, cluster.nodes, strict=False):
            if cluster.dfs("shard", "transfer", shard["group"], "--to", node.id, status=None).returncode:
                return None
        return [it["entries"] for it in cluster.json("quota", "ls")["quotas"]]

    until(lambda: entries_with_different_leaders() == [3], "the new file is counted")


def test_locks_and_operation_ids_outlast_splits_and_merges(new_cluster):
    cluster = new_cluster(nodes=1)
    fill(cluster, "/d")
    [token] = lines(cluster, "lock", "/d/z")
    changes = [("append", "-", "/d/h"), ("mv", "/d/a", "/d/y"), ("rm", "/d/g"), ("mkdir", "/d/n")]
    for names in ("gtm", ""):
        for change in changes:
            cluster.dfs(*change, f"--op-id={change[0]}", input=b"y")
        divide(cluster, "/d", names)
    assert lines(cluster, "cat", "/d/h") == ["xy"]
    cluster.dfs("rm", "/d/z", status=7)
    cluster.dfs("lock", "/d/z", "--renew", token)
    cluster.dfs("rm", "/d/z", "--lock-token", token)
    cluster.dfs("rm", "-r", "--purge", "/d/m")
    cluster.dfs("rm", "-r", "--purge", "/d/n", "--op-id=purge")
    until(lambda: cluster.dfs("shard", "merge", "/d", "--at=m", status=None).returncode == 0, "it is merged")
    cluster.dfs("rm", "-r", "--purge", "/d/n", "--op-id=purge")
    cluster.dfs("fsck")


def test_a_range_is_merged_with_its_entries_on_request(new_cluster):
    cluster = new_cluster()
    fill(cluster, "/d")
    cluster.dfs("quota", "set", "/d", "--entries=8")
    divide(cluster, "/d")
    cluster.dfs("rm", "/d/h")
    reads = [("ls", "-l", "/d"), ("find", "/d"), ("du", "/d")]
    before = [lines(cluster, *read) for read in reads]
    assert b"--with-entries" in cluster.dfs("shard", "merge", "/d", "--at=m", status=4).stderr
    for name in "mgt":
        merge = ("shard", "merge", "/d", "--at", name, "--with-entries")
        until(lambda it=merge: cluster.dfs(*it, status=None).returncode == 0, "the range is merged")
        assert [lines(cluster, *read) for read in reads] == before
        assert [line.split()[-1] for line in lines(cluster, "undelete", "--list", "/d")] == ["h"]
    until(lambda: not ranges(cluster, "/d"), "no range is left")
    cluster.dfs("undelete", "/d/h")
    cluster.dfs("put", "-", "/d/y", status=9)
    cluster.dfs("fsck")


@pytest.mark.parametrize("flags", [[], ["-r"]])
def test_a_watch_continues_across_splits_and_merges(new_cluster, flags):
    cluster = new_cluster(nodes=1)
    cluster.dfs("mkdir", "/d")
    divide(cluster, "/d", "g")
    watch = ["watch", *flags, "--json", "--limit=5", "--from", cluster.json("ls", "/d")["revision"], "/d"]
    with ThreadPoolExecutor() as pool:
        live = pool.submit(lines, cluster, *watch)
        put_all(cluster, ["/d/h"])
        divide(cluster, "/d", "mt")
        put_all(cluster, ["/d/a", "/d/y"])
        cluster.dfs("shard", "merge", "/d", "--at=m")
        put_all(cluster, ["/d/n", "/d/z"])
        for events in (live.result(), lines(cluster, *watch)):
            assert sorted(json.loads(it)["path"] for it in events) == [f"/d/{it}" for it in "ahnyz"]


@pytest.mark.parametrize("path", ["/d/y", "/d/u/y", "/d/b"])
def test_an_upload_continues_across_splits_and_a_rename(new_cluster, path):
    cluster = new_cluster(nodes=1)
    fill(cluster, "/d")
    cluster.dfs("policy", "set", "/d", "--chunk-size=64KiB")
    data = random_bytes(4 * MIB)
    with subprocess.Popen(cluster.command("put", "-", path), stdin=subprocess.PIPE, env=cluster.env) as put:
        put.stdin.write(data)
        until(lambda: path.encode() in cluster.dfs("upload", "ls").stdout, "the upload has started")
        divide(cluster, "/d")
        assert cluster.dfs("upload", "ls").stdout.count(path.encode()) == 1
        cluster.dfs("mv", "/d", "/e")
        put.stdin.write(data[::-1])
    assert put.returncode == 0
    assert cluster.dfs("cat", path.replace("/d", "/e")).stdout == data + data[::-1]
    cluster.dfs("fsck")


def test_either_rmdir_or_a_concurrent_create_succeeds(new_cluster):
    cluster = new_cluster(nodes=1)
    for top in map("/d{}".format, range(6)):
        cluster.dfs("mkdir", top)
        divide(cluster, top, "gt")
        commands = [("rmdir", top), ("mkdir", f"{top}/z")]
        with ThreadPoolExecutor() as pool:
            removed, created = pool.map(lambda it: cluster.dfs(*it, status=None).returncode == 0, commands)
        assert removed != created
        cluster.dfs("stat", f"{top}/z", status=0 if created else 3)
    cluster.dfs("fsck")


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["", "/x"], ids=["files", "directories"])
def test_a_growing_directory_is_divided(new_cluster, suffix):
    cluster = new_cluster(nodes=1, env={"DFS_SPLIT_ENTRIES": "200"})
    bucket, written = cluster.bucket(), []
    top = f"/s3/{bucket}"

    def write(number):
        name = hashed(number % 500)
        assert cluster.raw("PUT", f"/{bucket}/{name}{suffix}", b"x").status == 200
        written.append(name)

    def is_divided():
        before = set(written)
        listed = [it["name"] for it in cluster.json("ls", top)["entries"]]
        assert listed == sorted(before.union(listed))
        return len(listed) == 500 and all((it["entries"] or 0) < 200 for it in cluster.json("shard", "ls"))

    with repeating(write, write):
        until(is_divided, "all shards are below the limit", interval=0.5)
    assert 2 <= len(ranges(cluster, top)) <= 20
    assert cluster.json("stat", top)["bytes"] == 500
    cluster.dfs("fsck")


@pytest.mark.slow
def test_a_busy_directory_is_divided(new_cluster):
    cluster = new_cluster(env={"DFS_SPLIT_RATE": "100"})
    cluster.dfs("mkdir", "/d")
    cluster.dfs("shard", "split", "/d")
    with repeating(lambda n: put_all(cluster, [f"/d/{hashed((n, i))}" for i in range(100)])):
        until(lambda: ranges(cluster, "/d"), "the directory is divided", interval=0.5)
    cluster.dfs("fsck")


@pytest.mark.slow
def test_a_shard_that_cannot_be_split_is_reported(new_cluster):
    cluster = new_cluster(env={"DFS_SPLIT_ENTRIES": "100"})
    cluster.dfs("mkdir", "/d")
    cluster.dfs("shard", "split", "/d")
    [cluster.env["DFS_LOCK_TOKEN"]] = lines(cluster, "lock", "/d", "--ttl=1h")
    put_all(cluster, [f"/d/{number}" for number in range(150)])

    def is_reported():
        status = json.loads(cluster.dfs("--json", "status", status=None).stdout)
        return status["health"] == "yellow" and "shard_too_large" in str(status["checks"])

    until(is_reported, "the shard is reported", 120, interval=1)
    cluster.dfs("unlock", "--force", "/d")
    until(lambda: not is_reported(), "the warning ends", 120, interval=1)
    assert ranges(cluster, "/d")


@pytest.mark.slow
def test_a_range_is_rebuilt_on_a_new_node_and_fails_alone_without_quorum(new_cluster):
    cluster = new_cluster()
    fill(cluster, "/d")
    divide(cluster, "/d", "gt")
    everything = lines(cluster, "find", "/d")
    middle = min(it["group"] for it in ranges(cluster, "/d"))
    new, nodes = cluster.add_node(), cluster.nodes

    def is_placed():
        """The last two nodes are a majority of only the middle range."""
        for shard in cluster.json("status")["shards"]:
            wanted = [node.id for node in (nodes[1:] if shard["shard"] == middle else nodes[:3])]
            if sorted(shard["replicas"]) != wanted:
                cluster.dfs("shard", "move", shard["shard"], "--to", ",".join(map(str, wanted)), status=None)
                return False
        return True

    def works(*args):
        return cluster.dfs("--timeout=2s", *args, status=None).returncode == 0

    until(is_placed, "the replicas are placed")
    until(lambda: works("shard", "transfer", middle, "--to", new.id), "the new node leads the range")
    assert lines(cluster, "find", "/d") == everything
    cluster.dfs("fsck")
    until(is_placed, "the replicas are placed")
    for node in nodes[2:]:
        node.kill()
    until(lambda: works("cat", "/d/a", "/d/z"), "the other shards have leaders")

    def reports_no_quorum():
        """Before the nodes know it, a listing only times out."""
        result = cluster.dfs("--timeout=2s", "ls", "/d", status=None)
        assert result.returncode == 6, result.stdout
        return b"no quorum" in result.stderr

    until(reports_no_quorum, "the listing fails because of the range")
    for command in ("cat /d/h", "ls /d", "du /d", "find /d"):
        assert not works(*command.split()), command
    for command in ("put - /y", "mv /y /d", "mv /d/y /d/b", "cp /d/u/x /d", "rm /d/b /d/x"):
        cluster.dfs(*command.split())
    if not why_no_fuse():
        with contextlib.closing(Mount(cluster, "/d")) as mount:
            mount.start()
            assert (mount.path / "z").read_text() == "x"
    for node in nodes[2:]:
        node.start()
    until(lambda: works("ls", "/d"), "the range has a leader")
    assert lines(cluster, "find", "/d") == everything


@pytest.mark.slow
def test_no_write_is_lost_if_nodes_are_killed_during_splits_and_merges(new_cluster):
    cluster = new_cluster()
    cluster.dfs("mkdir", "/d")
    written, merged = set(), []

    def write(number):
        if cluster.dfs("put", "-", f"/d/{hashed(number)}", status=None).returncode == 0:
            written.add(hashed(number))

    def reshape(number):
        for verb, name in [("split", hashed(number)), ("split", "x"), ("split", "y"), ("merge", "x")]:
            cluster.dfs("shard", verb, "/d", "--at", name, status=None)
        if cluster.dfs("shard", "merge", "/d", "--at=y", status=None).returncode == 0:
            merged.append(number)

    with repeating(write, reshape):
        for node in cluster.nodes * 2:
            merged.clear()
            until(lambda: merged, "a range is merged")
            node.kill()
            node.start()
    cluster.wait_until_healthy()
    listed = lines(cluster, "ls", "/d")
    assert listed == sorted(written.union(listed))
    assert cluster.json("stat", "/d")["entries"] == len(listed)
    cluster.dfs("fsck")
