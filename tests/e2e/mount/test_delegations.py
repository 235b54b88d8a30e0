"""Read delegations and `--write-behind`, also with holders that are frozen, killed or cut off."""

import contextlib
import ctypes
import fcntl
import itertools
import os
import signal

import pytest

from e2e.harness import errno_of, opened, random_bytes, run, sh, until
from e2e.mount.test_faults import suspended
from e2e.mount.test_locks import blocker, is_free

GIT = "git -c user.name=n -c user.email=n@example.org -c gc.auto=0"


@pytest.fixture
def cluster(new_cluster):
    """One node for each test, because a holder that dies costs its user all delegations for ten minutes."""
    return new_cluster(1)


def delegate(mount, mode="read"):
    """Keeps the mount busy in its top directory until it holds a delegation of it."""

    def is_held():
        for _ in range(8):
            if mode == "write":
                (mount.path / "busy").mkdir()
                (mount.path / "busy").rmdir()
            assert not (mount.path / "busy").exists()
        return mount.metric("dfs_mount_delegations", mode=mode)

    until(is_held, f"a {mode} delegation", interval=0)


def requests(mount, *calls):
    return sum(mount.metric("dfs_mount_cluster_requests_total", call=call) for call in calls)


def sync(path):
    with opened(path, os.O_RDONLY) as fd:
        os.fsync(fd)


def names(cluster, remote):
    return set(cluster.dfs("ls", remote).stdout.decode().replace("/", "").split())


@pytest.mark.slow
def test_a_warm_git_status_reads_nothing_from_the_cluster_even_after_a_pause(new_mount):
    mount = new_mount()
    sh(f"mkdir d e; touch d/1 d/2 e/3; git init -q --template=; git add .; {GIT} commit -qm one", mount.path)

    def reads_of_status():
        before = requests(mount, "stat", "list", "resolve", "other")
        assert sh("git --no-optional-locks status -s", mount.path) == ""
        return requests(mount, "stat", "list", "resolve", "other") - before

    def reads_after_a_pause():
        until(lambda: reads_of_status() == 0, "a status without reads")
        until(lambda: mount.metric("dfs_mount_delegations") == 0, "the return of an idle delegation")
        return reads_of_status()

    # A read waits only one second for the new grant. Without revalidation, every round would read.
    until(lambda: reads_after_a_pause() == 0, "a status without reads after a pause")


@pytest.mark.parametrize("is_in_order", [True, False])
def test_small_files_are_prefetched_only_for_a_reader_in_order(cluster, new_mount, tmp_path, is_in_order):
    files = {f"{n // 12}/{n:02}": random_bytes(20_000 + 3_000 * n, str(n)) for n in range(36)}
    for name, content in files.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_bytes(content)
    cluster.dfs("put", "-r", tmp_path / "tree", "/tree")
    mount = new_mount(cluster=cluster, remote="/tree")
    delegate(mount)
    sh("find .", mount.path)
    wanted = list(files)[:25] if is_in_order else list(files)[::-5]
    for name in wanted:
        assert (mount.path / name).read_bytes() == files[name]
    expected = sum(len(files[name]) for name in (files if is_in_order else wanted))
    until(lambda: mount.metric("dfs_chunk_cache_fetched_bytes_total") == expected, "these bytes are fetched")
    cluster.dfs("put", "--overwrite", "-", "/tree/2/30", input=b"new")
    assert (mount.path / "2/30").read_bytes() == b"new"


@pytest.mark.parametrize("rival", ["query", "lock", "wait", "flock", "local"])
def test_a_busy_program_locks_without_requests_and_others_meet_only_its_locks(cluster, new_mount, rival):
    mount, other = new_mount(cluster=cluster), new_mount(cluster=cluster)
    with (
        opened(mount.path / "db", os.O_RDWR | os.O_CREAT) as fd,
        opened(other.path / "db", os.O_RDWR) as theirs,
    ):

        def locks_locally():
            before = requests(mount, "mutate")
            fcntl.lockf(fd, fcntl.LOCK_UN)
            fcntl.lockf(fd, fcntl.LOCK_EX, 1, 5)
            return requests(mount, "mutate") == before

        until(locks_locally, "a lock without a request", interval=0)
        os.write(fd, b"written")
        fcntl.lockf(fd, fcntl.LOCK_SH, 1, 5)
        if rival == "query":
            assert blocker(theirs, 0, 0) == (fcntl.F_RDLCK, 5, 1, 0)
        elif rival == "lock":
            assert is_free(theirs, fcntl.LOCK_EX, fcntl.lockf, 5)
        elif rival == "wait":
            fcntl.lockf(theirs, fcntl.LOCK_EX, 5)
        else:
            assert is_free(theirs if rival == "flock" else fd)
        assert not is_free(theirs, fcntl.LOCK_EX, fcntl.lockf)
        assert is_free(theirs, fcntl.LOCK_SH, fcntl.lockf) and os.read(theirs, 9) == b"written"
        assert not is_free(fd, fcntl.LOCK_EX, fcntl.lockf)


def test_a_holder_sees_the_changes_of_every_interface_at_once(cluster, s3, bucket, new_mount):
    writers = {
        "cli": lambda key: cluster.dfs("put", "-", f"/s3/{bucket}/{key}", input=b"new"),
        "s3": lambda key: s3.put_object(Bucket=bucket, Key=key, Body=b"new"),
        "mount": lambda key: (other.path / key).write_bytes(b"new"),
    }
    other = new_mount(remote=f"/s3/{bucket}")
    for name, write in writers.items():
        (other.path / name).mkdir()
        mount = new_mount(remote=f"/s3/{bucket}/{name}")
        delegate(mount)
        assert os.listdir(mount.path) == [] and not (mount.path / "file").exists()
        write(f"{name}/file")
        assert (mount.path / "file").read_bytes() == b"new"
        assert os.listdir(mount.path) == ["file"]


def test_a_frozen_holder_only_delays_a_writer_and_then_sees_its_change(cluster, new_mount):
    mount = new_mount(cluster=cluster)
    delegate(mount)
    assert not (mount.path / "file").exists()
    with suspended(mount):
        cluster.dfs("put", "-", "/file", input=b"new")
    assert (mount.path / "file").read_bytes() == b"new"


@pytest.mark.parametrize("user", [None, "wendy"])
def test_write_behind_unpacks_and_removes_a_tree_in_batches(cluster, remote, new_mount, tmp_path, user):
    for number in range(60):
        (folder := tmp_path / f"tree/{number // 20}").mkdir(parents=True, exist_ok=True)
        (folder / str(number)).write_bytes(random_bytes(number**3 * 3 // 2, str(number)))
    sh("ln -s 0 tree/link; chmod 444 tree/0/*; tar cf tree.tar tree", tmp_path)
    mount = new_mount("--write-behind", user=user)
    if user:
        cluster.dfs("chown", user, remote)
    delegate(mount, "write")

    def unbatched():
        sync(mount.path)
        return requests(mount, "mutate") - mount.metric("dfs_mount_queue_batches_total")

    before = unbatched()
    sh(f"tar xf {tmp_path}/tree.tar; rm -r tree; tar xf {tmp_path}/tree.tar", mount.path)
    assert unbatched() - before < 60, "only the largest files need requests of their own"

    # Another client sees the same tree without a sync, down to the ids and times.
    other = new_mount("--strict", user=user)
    describe = r"find tree -printf '%p %y %i %m %n %s %T@ %C@ %l\n' | sort"
    own = sh(f"mv tree/0/1 tree/moved; mv tree/moved tree/0/1; {describe}", mount.path)
    assert sh(describe, other.path) == own
    run("diff", "-r", tmp_path / "tree", other.path / "tree")
    assert mount.stop() == 0


@pytest.mark.parametrize("above", ["snapshot", "split", "rename"])
def test_a_change_above_a_write_delegation_includes_the_queue(cluster, remote, new_mount, above):
    cluster.dfs("mkdir", "-p", f"{remote}/a/b")
    mount = new_mount("--write-behind", remote=f"{remote}/a/b")
    delegate(mount, "write")
    command, place = {
        "snapshot": (["snapshot", "create", f"{remote}/a", "s"], "a/.snap/s"),
        "split": (["shard", "split", f"{remote}/a"], "a"),
        "rename": (["mv", f"{remote}/a", f"{remote}/c"], "c"),
    }[above]
    (mount.path / "before").write_text("1")
    cluster.dfs(*command)
    assert cluster.dfs("cat", f"{remote}/{place}/b/before").stdout == b"1"
    (mount.path / "after").write_text("2")
    assert mount.stop() == 0, mount.log()


@pytest.mark.parametrize("how", ["fsync", "fsyncdir", "O_SYNC"])
def test_a_synced_change_has_left_the_queue(new_mount, how):
    mount = new_mount("--write-behind")
    delegate(mount, "write")
    for name in map(str, range(10)):
        with opened(
            mount.path / name, os.O_WRONLY | os.O_CREAT | (os.O_SYNC if how == "O_SYNC" else 0)
        ) as fd:
            os.write(fd, b"x")
            if how == "fsync":
                os.fsync(fd)
        if how == "fsyncdir":
            sync(mount.path)
        assert mount.metric("dfs_mount_queued_changes") == 0
    assert mount.stop() == 0


def test_a_killed_mount_leaves_a_prefix_with_all_that_was_synced(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    delegate(mount, "write")
    for number in range(300):
        (mount.path / str(number)).mkdir()
        if number == 100:
            sync(mount.path)
    mount.kill()
    left = sorted(map(int, names(cluster, "/")))
    assert len(left) > 100 and left == list(range(len(left)))


def test_a_mount_says_when_write_behind_has_no_effect(cluster, new_mount):
    cluster.dfs("config", "set", "delegations", "no")
    mount = new_mount("--write-behind", cluster=cluster)
    numbers = itertools.count()
    until(
        lambda: (mount.path / str(next(numbers))).mkdir() or "one by one" in mount.log(),
        "a warning",
        interval=0,
    )


@contextlib.contextmanager
def queueing(cluster, mount, before=lambda: None):
    """The changes of the block stay in the queue. The mount is frozen afterwards."""
    delegate(mount, "write")
    os.listdir(mount.path)
    before()
    sync(mount.path)
    with suspended(*cluster.nodes):
        # The later changes stay behind this one's batch.
        sent = requests(mount, "mutate")
        (mount.path / "first").mkdir()
        until(lambda: requests(mount, "mutate") > sent, "a batch in flight")
        yield
        mount.process.send_signal(signal.SIGSTOP)


def test_a_mount_that_has_lost_its_delegation_replays_its_queue_under_open_files(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    with queueing(cluster, mount):
        (mount.path / "dir").mkdir()
        directory = os.open(mount.path / "dir", os.O_RDONLY)
        log = os.open("log", os.O_WRONLY | os.O_CREAT, dir_fd=directory)
        inode = os.fstat(log).st_ino
    # A child process would wait for the frozen mount when it closes its copies of the descriptors.
    assert cluster.api("GET", "/v1/entries/dir").status == 404
    mount.process.send_signal(signal.SIGCONT)
    os.write(log, b"line")
    os.close(log)
    os.fsync(directory)
    assert os.stat("log", dir_fd=directory).st_ino == inode
    os.close(directory)
    assert cluster.dfs("cat", "/dir/log").stdout == b"line"
    assert mount.metric("dfs_mount_replayed_changes_total") >= 2 and mount.stop() == 0


def test_a_conflict_in_the_queue_is_rescued_with_its_dependants_and_the_mount_goes_on(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    (mount.path / "old").write_text("old")
    with queueing(cluster, mount):
        (mount.path / "file").write_text("mine")
        (mount.path / "dir").mkdir()
        (mount.path / "dir/inner").write_text("inner")
        (mount.path / "old").unlink()
        (mount.path / "other").write_text("other")
    cluster.dfs("put", "-", "/file", input=b"theirs")
    cluster.dfs("put", "-", "/dir", input=b"a file")
    cluster.dfs("append", "-", "/old", input=b", but changed")
    mount.process.send_signal(signal.SIGCONT)

    sync(mount.path / "other")
    assert errno_of(sync, mount.path) == "EIO"
    (mount.path / "later").write_text("later")
    sync(mount.path)
    assert errno_of(sync, mount.path / "file") == "EIO"
    contents = [(mount.path / name).read_text() for name in ["file", "old", "other"]]
    assert contents == ["theirs", "old, but changed", "other"]
    assert mount.stop() == 1
    [copy] = names(cluster, "/") - {"first", "file", "dir", "old", "other", "later"}
    assert copy.startswith("file.conflict-") and cluster.dfs("cat", f"/{copy}").stdout == b"mine"
    assert [(it["path"], it["content"]) for it in mount.rescue_copies()] == [("/dir/inner", b"inner")]
    assert "mkdir /dir; create /dir/inner; write /dir/inner" in mount.log() and "remove /old" in mount.log()


@pytest.mark.parametrize("synced", ["e", "e/inner"])
def test_a_lost_change_fails_the_fsync_of_its_renamed_directory(cluster, new_mount, synced):
    mount = new_mount("--write-behind", cluster=cluster)
    (mount.path / "d/inner").mkdir(parents=True)
    with queueing(cluster, mount, before=lambda: os.listdir(mount.path / "d/inner")):
        (mount.path / "d/inner/new").mkdir()
    cluster.dfs("mv", "/d", "/e")
    mount.process.send_signal(signal.SIGCONT)
    until(lambda: mount.metric("dfs_mount_lost_changes_total"), "the loss")
    assert errno_of(sync, mount.path / synced) == "EIO"
    sync(mount.path / synced)


def test_a_replayed_chmod_does_not_undo_that_of_another_client(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    (mount.path / "file").touch(0o640)
    with queueing(cluster, mount):
        (mount.path / "file").chmod(0o666)
    cluster.dfs("chmod", "600", "/file")
    mount.process.send_signal(signal.SIGCONT)
    assert errno_of(sync, mount.path) == "EIO"
    assert cluster.json("stat", "/file")["mode"] == "0600"


@pytest.mark.root
def test_a_lost_content_goes_to_no_user_who_may_only_write_it(cluster, new_mount):
    mount = new_mount("--write-behind", "--allow-other", cluster=cluster)
    mount.path.chmod(0o755)
    file = mount.path / "file"
    file.write_text("old")
    file.chmod(0o622)

    def append():
        with opened(file, os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"!")

    # The thread keeps its file system uid to itself, and needs no child that would close descriptors.
    def as_other(work):
        ctypes.CDLL(None).setfsuid(4000)
        try:
            return work()
        finally:
            ctypes.CDLL(None).setfsuid(0)

    with queueing(cluster, mount, before=lambda: file.write_text("older")):
        with opened(file, os.O_WRONLY | os.O_TRUNC) as fd:
            os.write(fd, b"secret")
            as_other(append)
    cluster.dfs("put", "--overwrite", "-", "/file", input=b"theirs")
    mount.process.send_signal(signal.SIGCONT)
    until(lambda: "saved the queued contents" in mount.log(), "the content is saved")
    (copy,) = mount.path.glob("file.conflict-*")
    assert copy.read_text() == "secret!" and errno_of(as_other, copy.read_text) == "EACCES"


def test_a_lost_change_still_fails_its_fsync_after_a_takeover(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    with queueing(cluster, mount):
        (mount.path / "file").write_text("mine")
    cluster.dfs("put", "-", "/file", input=b"theirs")
    mount.process.send_signal(signal.SIGCONT)
    until(lambda: list(mount.path.glob("file.conflict-*")), "the content is saved")
    mount.take_over()
    assert errno_of(sync, mount.path / "file") == "EIO"
    sync(mount.path / "file")


def test_a_file_whose_queued_content_was_refused_does_not_replace_a_good_one(cluster, new_mount):
    mount = new_mount("--write-behind", cluster=cluster)
    (mount.path / "good").write_text("good")
    with queueing(cluster, mount):
        (mount.path / "new").write_text("much longer")
    cluster.dfs("quota", "set", "/", "--bytes", "5")
    mount.process.send_signal(signal.SIGCONT)
    assert errno_of((mount.path / "new").rename, mount.path / "good") == "EIO"
    assert mount.stop() == 1
    assert cluster.dfs("cat", "/good").stdout == b"good"
    assert [it["content"] for it in mount.rescue_copies()] == [b"much longer"]


def test_write_behind_meets_a_quota_at_the_call_that_exceeds_it(cluster, remote, new_mount):
    cluster.dfs("quota", "set", remote, "--entries", "60")
    mount = new_mount("--write-behind")
    with pytest.raises(OSError, match="quota"):
        for number in itertools.count():
            (mount.path / str(number)).mkdir()
    assert number == 60 and mount.stop() == 0


@pytest.mark.parametrize("script", ["mv large limited/", "chown 4321 large"])
def test_a_change_that_could_exceed_a_quota_at_once_is_not_queued(cluster, new_mount, script):
    cluster.dfs("user", "add", "ann", "--uid", "4321")
    cluster.dfs("mkdir", "/limited")
    for subject in ["/limited"], ["--user", "ann"]:
        cluster.dfs("quota", "set", *subject, "--bytes", "20MiB")
    mount = new_mount("--write-behind", cluster=cluster)
    sh("truncate -s 30M large", mount.path)
    delegate(mount, "write")
    assert "quota" in run("sh", "-c", script, cwd=mount.path, status=1).stderr
    assert mount.stop() == 0


def test_lock_ls_shows_ranges_and_delegations_only_to_those_concerned(cluster, new_mount):
    cluster.dfs("put", "-", "/secret")
    cluster.dfs("chmod", 600, "/secret")
    mount, ann = new_mount(cluster=cluster), cluster.login("ann")

    def listed(*user):
        locks = cluster.json("lock", "ls", *user)["locks"]
        return [(it["path"], it["kind"], it["mode"], it["start"], it["end"]) for it in locks]

    with opened(mount.path / "f", os.O_RDWR | os.O_CREAT) as fd, opened(mount.path / "secret", 0) as secret:
        fcntl.lockf(fd, fcntl.LOCK_SH, 10, 5)
        fcntl.lockf(fd, fcntl.LOCK_EX, 0, 100)
        fcntl.flock(secret, fcntl.LOCK_SH)
        (mount.path / "f").rename(mount.path / "g")
        public = [("/g", "range", "shared", 5, 14), ("/g", "range", "exclusive", 100, None)]
        assert listed()[-3:] == [*public, ("/secret", "range", "shared", 0, None)]
        until(lambda: delegate(mount) or listed()[0][:3] == ("/", "delegation", "read"), "it is listed")
        assert listed(*ann) == public
