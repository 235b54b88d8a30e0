"""`DIR/.snap` through a mount."""

import contextlib
import fcntl
import itertools
import os
import shutil
import sqlite3
from pathlib import Path

import pytest

from e2e.harness import MIB, Repeater, copy_file_range, errno_of, opened, random_bytes, run, sh, until


def take(cluster, remote, name):
    response = cluster.api("POST", f"/v1/snapshots{remote}?name={name}")
    assert response.status == 201, response


def remove(cluster, remote, name):
    response = cluster.api("DELETE", f"/v1/snapshots{remote}?name={name}")
    assert response.status == 200, response


def read_at(directory_fd, name):
    return Path(f"/proc/self/fd/{directory_fd}/{name}").read_text()


def test_programs_read_a_snapshot_and_cannot_change_it(cluster, remote, a, tmp_path):
    large = random_bytes(MIB)
    sh("mkdir -p shard/empty; echo old >f; ln -s f link; chmod 640 f", cwd=a)
    (a / "shard/large").write_bytes(large)
    os.setxattr(a / "f", "user.k", b"old")
    cluster.dfs("shard", "split", f"{remote}/shard")
    run("cp", "-a", a, tmp_path / "before")
    assert os.listdir(a / ".snap") == []
    take(cluster, remote, "s")
    os.setxattr(a / "f", "user.k", b"new")
    sh("echo new >f; chmod 600 f; rm -r shard link; touch later", cwd=a)

    old = a / ".snap/s"
    assert sorted(os.listdir(a)) == ["f", "later"]
    assert os.listdir(a / ".snap") == ["s"]
    assert errno_of(os.stat, a / ".snap/missing") == errno_of(os.stat, old / "later") == "ENOENT"
    inodes = sh("find . .snap -printf '%i\n'", cwd=a).split()
    assert len(set(inodes)) == len(inodes) == 10
    run("cp", "-a", old, a / "copy")
    for tree in (old, a / "copy"):
        run("diff", "-r", tmp_path / "before", tree)
        assert sh(f"rsync -naic --delete {tree}/ {tmp_path}/before/") == ""
        assert os.getxattr(tree / "f", "user.k") == b"old"
    with opened(old / "shard/large", os.O_RDONLY) as source, (a / "part").open("wb") as target:
        assert copy_file_range(source, target.fileno(), MIB, 1000) == MIB - 1000

    for call, *args in [
        (os.open, old / "f", os.O_WRONLY),
        (os.open, old / "f", os.O_RDONLY | os.O_TRUNC),
        (os.open, old / "new", os.O_CREAT),
        (os.truncate, old / "f", 0),
        (os.chmod, old, 0o777),
        (os.chmod, a / ".snap", 0o777),
        (os.utime, old / "f"),
        (os.setxattr, old / "f", "user.k", b"x"),
        (os.removexattr, old / "f", "user.k"),
        (os.mkdir, a / ".snap/new"),
        (os.mkfifo, old / "new"),
        (os.symlink, "f", old / "new"),
        (os.link, a / "f", old / "new"),
        (os.unlink, old / "f"),
        (os.rmdir, old),
        (os.rmdir, a / ".snap"),
        (os.rename, old / "f", a / "f"),
        (os.rename, a / "f", old / "f"),
        (os.rename, a / ".snap", a / "new"),
        (os.rename, a / "copy", a / ".snap"),
    ]:
        assert errno_of(call, *args) == "EROFS", (call, args)
    assert os.access(old / "f", os.R_OK) and not os.access(old / "f", os.W_OK)

    remove(cluster, remote, "s")
    assert cluster.api("GET", f"/v1/files{remote}/part").body == large[1000:]


def test_each_snapshot_of_a_file_has_its_own_pages_and_locks(cluster, remote, a):
    with contextlib.ExitStack() as stack:
        live = stack.enter_context(opened(a / "f", os.O_RDWR | os.O_CREAT))
        for name in "12":
            os.pwrite(live, name.encode(), 0)
            os.fsync(live)
            take(cluster, remote, name)
        fds = [stack.enter_context(opened(a / f".snap/{name}/f", os.O_RDONLY)) for name in "12"] + [live]
        os.pwrite(live, b"3", 0)
        assert [os.pread(fd, 9, 0) for fd in fds] == [b"1", b"2", b"3"]
        assert len({os.fstat(fd).st_ino for fd in fds}) == 3
        for fd in fds:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.fsync(fd)
        assert [os.pread(fd, 9, 0) for fd in fds] == [b"1", b"2", b"3"]
        with opened(a / ".snap/1/f", os.O_RDONLY) as second:
            assert errno_of(fcntl.flock, second, fcntl.LOCK_SH | fcntl.LOCK_NB) == "EAGAIN"


def test_readers_follow_a_rename_but_never_reach_a_later_snapshot_of_the_name(cluster, remote, a, new_mount):
    sh("mkdir -p d/sub; printf old >d/sub/f", cwd=a)
    take(cluster, f"{remote}/d", "s")
    (a / "d/sub/f").write_text("new")
    mounted = new_mount(remote=f"{remote}/d/.snap/s/sub").path
    assert os.statvfs(mounted).f_flag & os.ST_RDONLY
    with opened(a / "d/.snap/s/sub", os.O_RDONLY) as sub, opened(a / "d/.snap/s/sub/f", os.O_RDONLY) as file:
        cluster.dfs("mv", f"{remote}/d", f"{remote}/e")
        assert read_at(sub, "f") == (mounted / "f").read_text() == "old"
        assert (a / "e/.snap/s/sub/f").read_text() == "old"

        remove(cluster, f"{remote}/e", "s")
        take(cluster, f"{remote}/e", "s")
        assert errno_of(read_at, sub, "f") == errno_of(os.listdir, sub) == "ESTALE"
        assert errno_of((mounted / "f").read_text) == errno_of(os.listdir, mounted) == "ESTALE"
        assert (a / "e/.snap/s/sub/f").read_text() == "new"
        assert os.pread(file, 9, 0) == b"old"

    shutil.rmtree(a / "e/sub")
    (a / "other").mkdir()
    assert errno_of(os.rmdir, a / "e") == errno_of(os.rename, a / "other", a / "e") == "ENOTEMPTY"
    with opened(a / "e/.snap/s/sub", os.O_RDONLY) as sub:
        remove(cluster, f"{remote}/e", "s")
        assert errno_of(os.listdir, sub) == "ESTALE"
    assert errno_of(os.listdir, a / "e/.snap/s/sub") == "ENOENT"
    os.rmdir(a / "e")


def checked_commits(path):
    """Checks a database of the test below, and returns the number of transactions in it."""
    with contextlib.closing(sqlite3.connect(path)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        [(count,)] = database.execute("SELECT n FROM counter")
        assert [n for (n,) in database.execute("SELECT n FROM rows ORDER BY n")] == list(range(count))
        return count


@pytest.mark.parametrize("snapshots", [3, pytest.param(60, marks=pytest.mark.slow)])
@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_a_snapshot_has_every_commit_of_a_busy_sqlite(cluster, remote, a, b, tmp_path, journal, snapshots):
    numbers = itertools.count()
    bounds = []  # For each snapshot, the fewest and the most transactions that it may have.
    with contextlib.closing(sqlite3.connect(a / "db", check_same_thread=False)) as database:
        assert database.execute(f"PRAGMA journal_mode = {journal}").fetchall() == [(journal,)]
        database.executescript("""
            PRAGMA synchronous = FULL;
            PRAGMA wal_autocheckpoint = 20;
            BEGIN;
            CREATE TABLE counter AS SELECT 0 AS n;
            CREATE TABLE rows (n UNIQUE, padding);
            COMMIT;
        """)

        def commit():
            with database:
                database.execute("INSERT INTO rows VALUES (?, randomblob(9000))", [next(numbers)])
                database.execute("UPDATE counter SET n = n + 1")

        with Repeater(commit) as writer:
            for name in range(snapshots):
                until(lambda: writer.count() > (bounds[-1][1] if bounds else 0), "SQLite commits")
                acknowledged = writer.count()
                take(cluster, remote, name)
                bounds.append((acknowledged, writer.count() + 1))
        database.execute("PRAGMA journal_mode = delete")

    for name, (fewest, most) in enumerate(bounds):
        copy = shutil.copytree(b / f".snap/{name}", tmp_path / str(name))
        assert fewest <= checked_commits(copy / "db") <= most

    # SQLite reads an idle database in place, even while the live one is locked.
    take(cluster, remote, "idle")
    with contextlib.closing(sqlite3.connect(a / "db")) as database:
        database.execute("BEGIN EXCLUSIVE")
        assert checked_commits(a / ".snap/idle/db") == writer.count()
