"""Rollback and mirror match entries by file id, remove last, and fail one entry at a time."""

import itertools
import json
import os
import random
import stat
import time
from pathlib import Path

import pytest

from e2e.harness import MIB, Cluster, Repeater, error_of, random_bytes, until
from e2e.ops.test_backup import kill_at_change, started
from e2e.ops.test_lost_chunks import lose

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def sites():
    with Cluster(os.environ["DFS"]) as one, Cluster(os.environ["DFS"]) as other:
        for cluster in (one, other):
            cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
            cluster.start(1)
        yield one, other


@pytest.fixture
def top(sites):
    path = f"/tree-{next(_numbers)}"
    sites[0].dfs("mkdir", path)
    return path


def describe(root):
    """Returns the mode, the time, the content and the number of names of each entry."""
    found = {}
    for path in sorted(Path(root).rglob("*")):
        info = path.lstat()
        is_file = stat.S_ISREG(info.st_mode)
        content = (path.read_bytes(), info.st_nlink) if is_file else None
        found[str(path.relative_to(root))] = (oct(info.st_mode), info.st_mtime_ns, content)
    return found


def state_of(cluster, path):
    local = cluster.dir / f"state-{next(_numbers)}"
    cluster.dfs("get", "-r", "-a", path, local)
    return describe(local)


def put_files(cluster, path, names):
    local = cluster.dir / f"source-{next(_numbers)}"
    for name in names:
        (local / name).parent.mkdir(parents=True, exist_ok=True)
        (local / name).write_text(name)
    cluster.dfs("sync", local, f"dfs:{path}")


def mirror(sites, top, *flags, status=0):
    identity = sites[1].nodes[0].data / "admin.dfs"
    return sites[0].dfs("mirror", *flags, "--to", identity, top, top, status=status)


def mirror_json(sites, top, *flags):
    return sites[0].json("mirror", *flags, "--to", sites[1].nodes[0].data / "admin.dfs", top, top)


def counts(report):
    return {name: report[name] for name in ("copied", "renamed", "deleted", "created_dirs")}


def shuffle(cluster, top, rng, steps):
    """Renames, swaps, nests, replaces and removes entries. The names repeat, so that they collide."""
    for step in range(steps):
        listed = cluster.dfs("find", top).stdout.decode().split()
        dirs = [it.rstrip("/") for it in cluster.dfs("find", top, "--type", "d").stdout.decode().split()]
        entry = rng.choice([it.rstrip("/") for it in listed if it.rstrip("/") != top] or [f"{top}/a"])
        name = f"{rng.choice([top, *dirs])}/{rng.choice('abcd')}"
        command = rng.choices(
            [
                ["mv", entry, name],
                ["mv", "--overwrite", entry, name],
                ["rm", "-r", entry],
                ["mkdir", name],
                ["put", "--overwrite", "-", name],
                ["chmod", rng.choice(["700", "755"]), entry],
            ],
            weights=[8, 2, 1, 2, 2, 1],
        )[0]
        # Many of these are refused, such as a move into itself.
        cluster.dfs(*command, input=f"step {step}".encode(), status=None)


@pytest.mark.parametrize("seed", [1, *(pytest.param(it, marks=pytest.mark.slow) for it in range(2, 23))])
def test_any_renames_are_rolled_back_and_mirrored(seed, sites, top):
    here, there = sites
    rng = random.Random(seed)
    put_files(here, top, ["/".join(it) for it in itertools.product("abc", "ab", "cd")] + ["d"])
    if seed % 2 == 0:
        here.dfs("shard", "split", f"{top}/a/b")
    here.dfs("snapshot", "create", top, "good")
    good = state_of(here, top)
    mirror(sites, top)
    shuffle(here, top, rng, 25)
    changed = state_of(here, top)
    mirror(sites, top)
    assert state_of(there, top) == changed

    planned = here.json("snapshot", "rollback", "--dry-run", top, "good")
    done = here.json("snapshot", "rollback", top, "good")
    assert state_of(here, top) == good
    assert counts(planned) == counts(done)
    mirror(sites, top)
    assert state_of(there, top) == good
    here.dfs("snapshot", "rollback", top, done["saved_as"])
    assert state_of(here, top) == changed


def test_a_renamed_directory_is_renamed_under_a_quota_that_fits_it_once(sites, top):
    here, there = sites
    put_files(here, f"{top}/old", [str(it) for it in range(50)])
    here.dfs("policy", "set", "-y", f"{top}/old", "--keep-versions", "7")
    here.dfs("quota", "set", top, "--entries", "60")
    here.dfs("snapshot", "create", top, "good")
    mirror(sites, top)
    inode = here.json("stat", f"{top}/old/1")["inode"]
    here.dfs("mv", f"{top}/old", f"{top}/new")
    expected = {"copied": 0, "renamed": 1, "deleted": 0, "created_dirs": 0}
    assert counts(mirror_json(sites, top)) == expected
    assert there.dfs("cat", f"{top}/new/1").stdout == b"1"
    assert counts(here.json("snapshot", "rollback", top, "good")) == expected
    assert here.json("stat", f"{top}/old/1")["inode"] == inode


def test_a_rollback_that_exceeds_a_quota_changes_nothing(sites, top):
    here, _ = sites
    put_files(here, top, [f"old/{it}" for it in range(20)])
    here.dfs("snapshot", "create", top, "good")
    here.dfs("rm", "-r", "--purge", f"{top}/old")
    put_files(here, f"{top}/new", ["a", "b"])
    here.dfs("quota", "set", top, "--entries", "10")
    before = state_of(here, top)
    for flags in [["--dry-run"], []]:
        assert b"quota" in here.dfs("snapshot", "rollback", *flags, top, "good", status=9).stderr
    assert state_of(here, top) == before


def test_a_rollback_makes_room_for_what_fits_in_the_end(sites, top):
    here, _ = sites
    put_files(here, top, [f"a/{it}" for it in range(20)])
    here.dfs("snapshot", "create", top, "good")
    good = state_of(here, top)
    here.dfs("rm", "-r", "--purge", f"{top}/a")
    put_files(here, f"{top}/z", [str(it) for it in range(20)])
    here.dfs("quota", "set", top, "--entries", "25")
    here.dfs("snapshot", "rollback", top, "good")
    assert state_of(here, top) == good


def test_an_owner_loses_no_file_that_they_cannot_read(sites, top):
    here, _ = sites
    ann = here.login("ann")
    put_files(here, top, ["old/private", "old/open"])
    here.dfs("chown", "-R", "ann", top)
    here.dfs("chown", "0", f"{top}/old/private")
    here.dfs("chmod", "600", f"{top}/old/private")
    here.dfs(*ann, "snapshot", "create", top, "good")
    here.dfs(*ann, "mv", f"{top}/old", f"{top}/new")
    here.dfs(*ann, "snapshot", "rollback", top, "good")
    assert here.dfs("cat", f"{top}/old/private").stdout == b"old/private"


def test_a_mirror_records_a_run_that_lacks_an_entry_and_completes_it_later(sites, top):
    here, there = sites
    put_files(here, top, ["first"])
    mirror(sites, top)
    put_files(here, top, ["second", "of-newcomer"])
    here.dfs("user", "add", "newcomer")
    here.dfs("chown", "newcomer", f"{top}/of-newcomer")
    assert b"newcomer" in mirror(sites, top, status=10).stderr
    there.dfs("stat", f"{top}/of-newcomer", status=3)
    names = [it["name"] for it in there.json("snapshot", "ls", top)["snapshots"]]
    [partial] = [it for it in names if it.endswith("-partial")]
    assert there.dfs("cat", f"{top}/.snap/{partial}/second").stdout == b"second"
    for command in [
        ["snapshot", "rollback", "-n", top, partial],
        ["snapshot", "clone", "-n", top, partial, f"{top}-clone"],
        ["backup", "create", "--snapshot", partial, top, there.dir / "of-partial"],
    ]:
        assert f"{partial} is incomplete" in there.dfs(*command).stderr.decode()

    there.dfs("user", "add", "newcomer")
    mirror(sites, top)
    assert there.json("stat", f"{top}/of-newcomer")["owner"] == "newcomer"


@pytest.mark.parametrize("verb", ["put", "get", "cp"])
def test_a_dry_run_names_what_the_real_run_copies(verb, sites, top, tmp_path):
    here, _ = sites
    put_files(here, f"{top}/source", ["a", "d/b"])
    here.dfs("get", "-r", f"{top}/source", tmp_path / "source")
    source = tmp_path / "source" if verb == "put" else f"{top}/source"
    target = tmp_path / "copy" if verb == "get" else f"{top}/copy"
    said = here.dfs(verb, "-r", "-n", source, target).stdout.decode()
    assert "d/b" in said
    assert not (tmp_path / "copy").exists()
    here.dfs("stat", f"{top}/copy", status=3)


@pytest.mark.parametrize("verb", ["cp", "sync", "clone", "restore", "mirror"])
def test_hard_links_within_a_directory_are_kept(verb, sites, top, tmp_path):
    here, there = sites
    local = tmp_path / "source"
    local.mkdir()
    (local / "one").write_text("text")
    os.link(local / "one", local / "two")
    source = f"{top}/source"
    here.dfs("put", "-r", "-a", local, source)
    cluster, target = here, f"{top}/copy"
    if verb == "cp":
        here.dfs("cp", "-r", "-a", source, target)
    elif verb == "sync":
        here.dfs("sync", "-a", local, f"dfs:{target}")
    elif verb == "clone":
        here.dfs("snapshot", "create", source, "one")
        here.dfs("snapshot", "clone", source, "one", target)
    elif verb == "restore":
        here.dfs("backup", "create", source, tmp_path / "repository")
        here.dfs("backup", "restore", "-a", tmp_path / "repository", "latest", f"dfs:{target}")
    else:
        mirror(sites, top)
        cluster, target = there, source
    assert [it[2] for it in state_of(cluster, target).values()] == [(b"text", 2)] * 2


@pytest.fixture
def stranger(sites):
    """A user whom the second site lacks, so that a mirror fails that user's entries."""
    name = f"stranger{next(_numbers)}"
    sites[0].dfs("user", "add", name)
    return name


def run(cluster, top, commands, *user):
    for command in commands.split(";"):
        cluster.dfs(*user, *command.replace("@", top).split(), input=b"new")


def test_a_renamed_file_whose_copy_fails_does_not_stop_later_runs(sites, top, stranger):
    put_files(sites[0], top, ["f"])
    mirror(sites, top)
    run(sites[0], top, f"mv @/f @/g; chown {stranger} @/g")
    for _ in range(2):
        mirror(sites, top, status=10)
    sites[1].dfs("user", "add", stranger)
    mirror(sites, top)


def test_a_moved_file_stays_for_as_long_as_its_copy_fails(sites, top, stranger):
    put_files(sites[0], top, ["one/f", "two/other"])
    mirror(sites, top)
    run(sites[0], top, f"mv @/one/f @/two/f; chown {stranger} @/two/f")
    for _ in range(2):
        mirror(sites, top, status=10)
        assert sites[1].dfs("cat", f"{top}/one/f").stdout == b"one/f"


def test_a_file_that_was_not_replaced_is_not_disclosed(sites, top, stranger):
    here, there = sites
    put_files(here, top, ["private/f", "public/other"])
    run(here, top, "chmod 700 @/private")
    mirror(sites, top)
    run(here, top, f"put --overwrite - @/private/f; chown {stranger} @/private/f; chmod 755 @/private")
    assert b"no new rights" in mirror(sites, top, status=10).stderr
    there.dfs(*there.login("bob"), "cat", f"{top}/private/f", status=5)
    run(here, top, "mv @/private/f @/public/f")
    mirror(sites, top, status=10)
    there.dfs("stat", f"{top}/public/f", status=3)


def test_a_setting_that_a_partial_run_has_not_cleared_is_cleared_later(sites, top, stranger):
    here, there = sites
    run(here, top, "mkdir @/d; quota set @/d --entries 5")
    mirror(sites, top)
    run(here, top, f"quota rm @/d; chown {stranger} @/d")
    mirror(sites, top, status=10)
    there.dfs("user", "add", stranger)
    mirror(sites, top)
    assert there.json("quota", "get", f"{top}/d")["quotas"] == []


@pytest.mark.parametrize("verb", ["cp", "restore"])
def test_a_copied_default_acl_opens_no_file_that_lacks_it(verb, sites, top, tmp_path):
    here, _ = sites
    bob = here.login("bob")
    run(here, top, "put -p - @/d/f; chmod 640 @/d/f; acl set default:user:bob:rwx @/d")
    if verb == "cp":
        run(here, top, "cp -r @/d @/copy")
    else:
        run(here, top, f"backup create @/d {tmp_path}/repo; backup restore {tmp_path}/repo latest dfs:@/copy")
    here.dfs(*bob, "cat", f"{top}/copy/f", status=5)


def test_the_rights_of_a_group_do_not_pass_to_another(sites, top):
    here, _ = sites
    ann = here.login("ann")
    run(here, top, f"group create g{top[1:]}; mkdir @/d; put - @/d/f; chmod 640 @/d/f; chown -R ann @")
    run(here, top, f"chown :g{top[1:]} @/d/f")
    run(here, top, "snapshot create @/d one; snapshot clone @/d one @/copy", *ann)
    assert state_of(here, f"{top}/copy")["f"][0] == "0o100600"


def test_a_link_that_replaces_a_directory_is_kept(sites, top, tmp_path):
    here, _ = sites
    (tmp_path / "a").write_text("text")
    os.link(tmp_path / "a", tmp_path / "b")
    run(here, top, f"sync -a {tmp_path} dfs:@; snapshot create @ good; rm @/a; mkdir @/a")
    run(here, top, "snapshot rollback @ good")
    assert here.json("stat", f"{top}/a")["links"] == 2


def test_a_dry_run_fails_where_a_parent_is_missing(sites, top, tmp_path):
    here, _ = sites
    put_files(here, top, ["f"])
    here.dfs("get", f"{top}/f", tmp_path / "f")
    here.dfs("put", "-n", tmp_path / "f", f"{top}/none/f", status=3)
    here.dfs("cp", "-n", f"{top}/f", f"{top}/none/f", status=3)
    here.dfs("get", "-n", f"{top}/f", tmp_path / "none/f", status=3)


def test_the_quota_of_a_directory_does_not_bind_the_one_that_gets_its_name_back(sites, top):
    here, _ = sites
    run(here, top, "mkdir -p @/d/1 @/d/2 @/d/3; snapshot create @ good")
    run(here, top, "mv @/d @/old; mkdir @/d; quota set @/d --entries 2; snapshot rollback @ good")
    assert list(state_of(here, top)) == ["d", "d/1", "d/2", "d/3"]


@pytest.mark.slow
def test_a_rollback_erases_no_old_version_by_the_policy_that_it_restores(sites, top):
    here, _ = sites
    run(here, top, "mkdir @/d; policy set -y @/d --keep-versions 0; put - @/d/f; snapshot create @ good")
    run(here, top, "policy set -y @/d --keep-versions 5")
    for content in [b"2", b"3"]:
        here.dfs("put", "--overwrite", "-", f"{top}/d/f", input=content)
    run(here, top, "snapshot rollback @ good")
    assert here.dfs("cat", f"{top}/d/f").stdout == b"new"
    assert here.dfs("cat", "--version", "2", f"{top}/d/f").stdout == b"2"


@pytest.mark.slow
def test_a_renamed_directory_keeps_its_own_snapshots_in_a_rollback_and_a_mirror(sites, top):
    here, there = sites
    run(here, top, "put -p - @/d/f; snapshot create @ good; snapshot create @/d own")
    mirror(sites, top)
    run(there, top, "snapshot create @/d own")
    run(here, top, "mv @/d @/e")
    mirror(sites, top)
    run(there, top, "cat @/e/.snap/own/f")
    run(here, top, "snapshot rollback @ good; cat @/d/.snap/own/f")


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_killed_rollback_is_finished_by_the_next(count, sites, top):
    here, _ = sites
    put_files(here, top, [f"{name}/{number}" for name in "abc" for number in range(20)])
    here.dfs("snapshot", "create", top, "good")
    good = state_of(here, top)
    run(here, top, "mv @/a @/x; mv @/b @/a; rm -r @/c; put --overwrite - @/x/0; put -p - @/new/f")
    command = ["snapshot", "rollback", "-j1", top, "good"]
    was_killed = kill_at_change(here, command, lambda: here.api("GET", f"/v1/dirs{top}").body, count)
    assert was_killed or count > 1
    here.dfs(*command)
    assert state_of(here, top) == good


# --- Buckets ---


def publish(cluster, bucket, keys):
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    allow["Resource"] = f"arn:aws:s3:::{bucket}/{keys}"
    cluster.s3().put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [allow]}))


def unsigned(cluster, bucket, key):
    return cluster.raw("GET", f"/{bucket}/{key}", signed=False).status


@pytest.mark.slow
def test_a_rollback_renames_no_later_file_into_a_public_prefix(sites):
    here, _ = sites
    bucket = here.bucket()
    top = f"/s3/{bucket}"
    publish(here, bucket, "public/*")
    run(here, top, "put -p - @/public/f; snapshot create @ good")
    run(here, top, "mv @/public @/private; put - @/private/secret")
    with Repeater(lambda: unsigned(here, bucket, "public/secret")) as reads:
        run(here, top, "snapshot rollback @ good")
    assert 200 not in reads.results
    assert unsigned(here, bucket, "public/f") == 200


@pytest.mark.slow
def test_a_rollback_restores_no_grant_while_a_later_file_stays(sites):
    here, _ = sites
    bucket = here.bucket()
    top = f"/s3/{bucket}"
    publish(here, bucket, "*")
    run(here, top, "put - @/f; snapshot create @ good")
    here.s3().delete_bucket_policy(Bucket=bucket)
    run(here, top, "put - @/secret")
    token = here.json("lock", f"{top}/secret")["token"]
    here.dfs("snapshot", "rollback", top, "good", status=10)
    assert error_of(here.s3().get_bucket_policy, Bucket=bucket) == (404, "NoSuchBucketPolicy")
    assert unsigned(here, bucket, "secret") == 403
    run(here, top, f"unlock --token {token} @/secret; snapshot rollback @ good")
    assert unsigned(here, bucket, "f") == 200


@pytest.mark.slow
@pytest.mark.parametrize("accident", ["mv @ @-renamed", "rm -r --purge @"])
def test_a_bucket_that_is_rolled_back_keeps_its_protection(accident, new_cluster):
    cluster = new_cluster(1)
    s3, bucket = cluster.s3(), cluster.bucket()
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="f", ACL="public-read")
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    run(cluster, top, "policy set -y @ --versioning enabled; quota set @ --entries 7")
    run(cluster, top, f"snapshot create /s3 good; {accident}; snapshot rollback /s3 good; cat @/f")
    assert unsigned(cluster, bucket, "f") == 403
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert cluster.json("quota", "get", top)["quotas"][0]["max_entries"] == 7


@pytest.mark.slow
def test_a_mirror_keeps_the_time_and_the_etag_of_an_object(sites):
    here, there = sites
    there.bucket()
    key = {"Bucket": here.bucket(), "Key": "f"}
    here.s3().put_object(**key, Body=b"text")
    original = here.s3().head_object(**key)
    until(lambda: time.time() > original["LastModified"].timestamp() + 1, "the next second has begun")
    mirror(sites, f"/s3/{key['Bucket']}")
    copy = there.s3().head_object(**key)
    assert (copy["ETag"], copy["LastModified"]) == (original["ETag"], original["LastModified"])


# --- A mirror always has a way on ---


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes, renamed, large",
    [
        ("mv @/f @/g", "g", "g"),
        ("rm -r @/d; mv @/e @/d", "d/of-e", "large"),
        ("mkdir -p @/n/m; mv @/d @/n/m/d; mv @/f @/e/f", "n/m/d", "n/m/d/large"),
    ],
    ids=["file", "exchange", "new parents"],
)
def test_a_mirror_that_is_killed_after_a_rename_is_finished_by_the_next(changes, renamed, large, sites, top):
    here, there = sites
    put_files(here, top, ["f", "d/of-d", "e/of-e"])
    mirror(sites, top)
    run(here, top, changes)
    here.dfs("put", "--overwrite", "-", f"{top}/{large}", input=os.urandom(2 * MIB))
    identity = there.nodes[0].data / "admin.dfs"
    with started(here, "mirror", "--bwlimit", "16KiB", "--to", identity, top, top) as first:
        until(lambda: there.dfs("stat", f"{top}/{renamed}", status=None).returncode == 0, "it has renamed")
        assert first.poll() is None
    mirror(sites, top)
    assert state_of(there, top) == state_of(here, top)


@pytest.mark.slow
def test_a_first_mirror_notices_a_change_of_a_file_that_it_has_written(sites, top):
    here, there = sites
    put_files(here, top, ["d/f", "d/g"])
    here.dfs("put", "-", f"{top}/large", input=os.urandom(4 * MIB))
    identity = there.nodes[0].data / "admin.dfs"
    with started(here, "mirror", "--bwlimit", "256KiB", "--to", identity, top, top) as first:
        until(lambda: there.dfs("stat", f"{top}/d/g", status=None).returncode == 0, "it has written them")
        run(there, top, "chmod 666 @/d/f")
        assert first.poll() is None
        assert first.wait() == 4
    assert there.json("snapshot", "ls", top)["snapshots"] == []


@pytest.mark.slow
def test_a_mirror_goes_on_after_it_has_left_markers_in_a_child_shard(sites, top):
    here, there = sites
    put_files(here, top, ["logs/monday/f"])
    mirror(sites, top)
    run(there, top, "policy set -y @/logs --versioning enabled; shard split @/logs")
    mirror(sites, top)
    run(here, top, "rm -r @/logs/monday")
    for _ in range(2):
        mirror(sites, top)
    there.dfs("stat", f"{top}/logs/monday/f", status=3)


@pytest.mark.slow
def test_a_file_replaces_a_directory_whose_locked_versions_stay(sites, top):
    here, there = sites
    command = ["mirror", "--to", there.nodes[0].data / "admin.dfs", top, f"{top}/t"]
    run(there, top, "mkdir @; policy set -y @ --object-lock --retain-for 1d")
    here.dfs("put", "-p", "-", f"{top}/d/f", input=b"old")
    here.dfs(*command)
    run(here, top, "rm -r @/d")
    here.dfs("put", "-", f"{top}/d", input=b"new")
    here.dfs(*command)
    assert there.dfs("cat", f"{top}/t/d").stdout == b"new"
    assert there.dfs("cat", "--version", "1", f"{top}/t/d/f").stdout == b"old"


@pytest.mark.slow
def test_an_entry_that_the_target_can_never_take_fails_alone(sites, top):
    here, there = sites
    target = f"{top}/{'t' * 255}"
    command = ["mirror", "--to", there.nodes[0].data / "admin.dfs", top, target]
    run(there, top, "mkdir @")
    run(here, top, "put -p - @/d/f")
    here.dfs(*command)
    deep = "/".join(["n" * 255] * 15)
    run(here, top, f"put -p - @/{deep}")
    for name in ["one", "two"]:
        run(here, top, f"put - @/{name}")
        here.dfs(*command, status=10)
        newest = there.json("snapshot", "ls", target)["snapshots"][-1]["name"]
        run(there, target, f"cat @/.snap/{newest}/{name}")


@pytest.mark.slow
def test_a_mirror_overwrites_a_target_from_which_a_lost_file_was_removed(new_cluster):
    sites = here, there = new_cluster(1), new_cluster(1)
    content = random_bytes(MIB)
    here.dfs("put", "-p", "-", "/t/f", input=content)
    mirror(sites, "/t")
    lose(there, content)
    there.dfs("rm", "/t/f")
    mirror(sites, "/t", status=4)
    mirror(sites, "/t", "--overwrite")
    assert there.dfs("cat", "/t/f").stdout == content


@pytest.mark.slow
def test_failing_back_keeps_a_redundancy_that_the_second_site_lacks(new_cluster):
    here, there = new_cluster(3), new_cluster(1)
    run(here, "/t", "mkdir -p @/d; policy set @/d --ec 2+1")
    mirror((here, there), "/t")
    run(there, "/t", "put - @/d/f")
    mirror((there, here), "/t", "--overwrite")
    assert b"2+1" in here.dfs("policy", "get", "/t/d").stdout
    run(here, "/t", "cat @/d/f")


@pytest.mark.slow
@pytest.mark.parametrize("has_base", [False, True])
def test_a_foreign_entry_that_a_mirror_cannot_remove_fails_alone(has_base, sites, top):
    here, there = sites
    if has_base:
        mirror(sites, top)
    run(there, top, "mkdir -p @/foreign; snapshot create @/foreign own")
    run(here, top, "put - @/new")
    for flags in [["--overwrite"], []]:
        assert b"/foreign: " in mirror(sites, top, *flags, status=10).stderr
    run(there, top, "cat @/new; snapshot rm --yes @/foreign own")
    mirror(sites, top)
    assert state_of(there, top) == state_of(here, top)
