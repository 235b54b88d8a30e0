"""Versioned and locked trees through a mount."""

import contextlib
import fcntl
import os
import socket
import sqlite3

import pytest

from e2e.harness import MIB, Repeater, errno_of, opened, random_bytes, renameat2, running, sh, until, versions

RENAME_EXCHANGE = 2


@pytest.fixture
def versioned(cluster, remote):
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")


def history(cluster, path):
    """Returns the contents of all versions, oldest first."""
    numbers = sorted(it["version"] for it in versions(cluster, path) if it["kind"] == "file")
    return [cluster.api("GET", f"/v1/files{path}?version={number}").body for number in numbers]


def test_saving_by_a_rename_keeps_the_history(cluster, remote, versioned, a, b):
    sh("echo 1 >f; chmod 440 f; sed -i s/1/2/ f; sed -i s/2/3/ f; ln -s x l; ln -sfn y l", cwd=a)
    assert history(cluster, f"{remote}/f") == [b"1\n", b"2\n", b"3\n"]
    for top in (a, b):
        assert sh("ls; cat f; stat -c %a f; readlink l", cwd=top).split() == ["f", "l", "3", "440", "y"]
    assert (a / "f").stat().st_ino == (b / "f").stat().st_ino


def test_descriptors_and_locks_follow_a_rename_by_copy(cluster, remote, versioned, a, b):
    large = random_bytes(MIB)
    (a / "f").write_text("replaced")
    with opened(a / "f", os.O_RDWR) as old, opened(a / "new", os.O_RDWR | os.O_CREAT) as new:
        fcntl.flock(new, fcntl.LOCK_EX)
        os.write(new, large)
        os.rename(a / "new", a / "f")
        assert os.path.samestat(os.fstat(new), os.stat(a / "f"))
        os.write(new, b"more")
        os.fsync(new)
        os.pwrite(old, b"R", 0)
        os.fsync(old)
        assert (os.pread(old, 99, 0), os.fstat(old).st_nlink) == (b"Replaced", 0)
        assert (a / "f").read_bytes() == (b / "f").read_bytes() == large + b"more"
        with opened(b / "f", os.O_RDWR) as other:
            assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
            fcntl.flock(new, fcntl.LOCK_UN)
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)

        cluster.dfs("undelete", f"{remote}/new")
        assert (a / "new").read_bytes() == large
        os.rename(a / "f", a / "new")
        os.pwrite(new, b"!", 0)
    assert os.listdir(b) == ["new"]
    assert (b / "new").read_bytes() == b"!" + large[1:] + b"more"


def test_a_socket_stays_bound_when_it_replaces_a_file(versioned, a):
    (a / "s").touch()
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(str(a / "new"))
        server.listen()
        os.rename(a / "new", a / "s")
        client.connect(str(a / "s"))


@pytest.mark.slow
def test_readers_always_find_a_file_that_is_being_replaced(versioned, a, b):
    (a / "f").write_text("0")
    with Repeater((a / "f").read_text) as here, Repeater((b / "f").read_text) as there:
        for number in range(1, 20):
            (a / "new").write_text(str(number))
            os.rename(a / "new", a / "f")
            assert (a / "f").read_text() == str(number)
    for reader in (here, there):
        assert reader.results == sorted(reader.results, key=int)


@pytest.mark.slow
def test_tail_follows_appends_and_a_replacement(versioned, a, b, tmp_path):
    log = tmp_path / "tail"
    (a / "f").write_text("first\n")
    with running("tail", "-F", "-s0.1", b / "f", log=log):
        until(lambda: "first" in log.read_text(), "tail has started")
        sh("echo second >>f", cwd=a)
        until(lambda: "second" in log.read_text(), "tail shows the append")
        sh("echo third >new; mv new f", cwd=a)
        until(lambda: "third" in log.read_text(), "tail shows the new file")


def test_only_files_cross_the_boundary(cluster, remote, a):
    sh("mkdir -p v d; echo x >f; echo y >d/g", cwd=a)
    cluster.dfs("policy", "set", f"{remote}/v", "--versioning", "enabled")
    cluster.dfs("shard", "split", f"{remote}/v")
    (a / "v/f").touch()
    with opened(a / "f", os.O_WRONLY | os.O_APPEND) as fd:
        os.rename(a / "f", a / "v/f")
        os.write(fd, b"z")
    assert history(cluster, f"{remote}/v/f") == [b"", b"x\n", b"x\nz"]
    assert errno_of(os.rename, a / "d", a / "v/d") == "EXDEV"
    assert errno_of(renameat2, a / "d/g", a / "v/f", RENAME_EXCHANGE) == "EXDEV"
    sh("mv d v/", cwd=a)
    os.rename(a / "v/d/g", a / "g")
    assert os.listdir(a / "v/d") == []
    os.rmdir(a / "v/d")
    assert history(cluster, f"{remote}/v/d/g") == [(a / "g").read_bytes()] == [b"y\n"]


def test_rmdir_hides_a_directory_of_markers(cluster, remote, versioned, a, b):
    sh("mkdir -p d/e; echo 1 >d/e/f", cwd=a)
    old = (b / "d").stat().st_ino
    sh("rm -r d", cwd=a)
    assert (os.listdir(b), b.stat().st_nlink) == ([], a.stat().st_nlink)
    assert errno_of(os.stat, a / "d") == "ENOENT"
    sh("ln -s x d; rm d; echo file >d; rm d; mkdir -m 700 d", cwd=b)
    new = (b / "d").stat()
    assert (new.st_ino != old, new.st_mode & 0o777, os.listdir(a / "d")) == (True, 0o700, [])
    sh("mkdir -p other/e same/e; echo g >other/e/g; echo 2 >same/e/f", cwd=a)
    os.rename(a / "other", a / "d")
    sh("rm -r d", cwd=a)
    assert errno_of(os.rename, a / "same", a / "d") == "EXDEV"
    sh("mv same d", cwd=a)
    assert (os.listdir(b), history(cluster, f"{remote}/d/e/f")) == (["d"], [b"1\n", b"2\n"])
    assert history(cluster, f"{remote}/d/e/g") == [b"g\n"]


@pytest.mark.seconds(300)
def test_git_rebases_and_turns_a_directory_into_a_file(cluster, remote, versioned, a, b):
    script = """
        git init -q --template= -b main repo; cd repo
        git config user.name n; git config user.email n@example.org
        mkdir -p d/e; echo 1 >d/e/f; git add .; git commit -qm directory
        git checkout -qb topic; git rm -qr d; echo file >d; git add .; git commit -qm file
        for name in one two; do
            git checkout -q main; test -f d/e/f; echo $name >$name; git add .; git commit -qm $name
            git checkout -q topic; test -f d; git rebase -q main; test ! -e .git/rebase-merge
        done
    """
    sh(script, cwd=a)
    shown = sh("git fsck --no-dangling; git status -s; git log --format=%s; cat d", cwd=b / "repo")
    assert shown.split() == ["file", "two", "one", "directory", "file"]
    assert set(history(cluster, f"{remote}/repo/d/e/f")) == {b"1\n"}


def test_an_open_file_outlives_its_name(cluster, remote, versioned, a, b):
    (a / "f").write_text("first")
    late = os.open(b / "f", os.O_WRONLY)
    os.write(late, b"F")
    with opened(a / "f", os.O_RDWR) as unlinked:
        os.unlink(a / "f")
        (a / "f").write_text("second")
        os.pwrite(unlinked, b"T", 4)
        assert os.pread(unlinked, 9, 0) == b"firsT"
    os.close(late)
    assert [it.read_text() for it in a.glob("f.conflict-*")] == ["First"]
    assert history(cluster, f"{remote}/f") == [b"first", b"second"]


def test_a_locked_version_keeps_its_path(cluster, remote, a):
    cluster.dfs("policy", "set", remote, "--object-lock", "-y")
    sh("mkdir d; echo held >d/f; echo other >g", cwd=a)
    cluster.dfs("retention", "hold", f"{remote}/d/f")
    for source, target in [("d/f", "free"), ("d/f", "g"), ("d", "e")]:
        assert errno_of(os.rename, a / source, a / target) == "EPERM"
    sh("mv g d/f; rm d/f", cwd=a)
    assert history(cluster, f"{remote}/d/f") == [b"held\n", b"other\n"]


def test_a_mount_is_read_only_below_a_default_retention(cluster, remote, a):
    cluster.dfs("put", "-", f"{remote}/f", input=b"from before the lock")
    retention = ["--retain-for", "1h", "--retention-mode", "governance"]
    cluster.dfs("policy", "set", remote, "--object-lock", *retention, "-y")
    for call, *args in [
        (os.open, a / "f", os.O_WRONLY),
        (os.open, a / "new", os.O_WRONLY | os.O_CREAT),
        (os.truncate, a / "f", 0),
        (os.chmod, a / "f", 0o600),
        (os.rename, a / "f", a / "g"),
        (os.unlink, a / "f"),
        (os.mkdir, a / "d"),
    ]:
        assert errno_of(call, *args) == "EROFS", call
    assert (a / "f").read_text() == "from before the lock"


@pytest.mark.slow
@pytest.mark.parametrize("state", ["enabled", "suspended"])
def test_programs(cluster, remote, a, b, tmp_path, state):
    cluster.dfs("policy", "set", remote, "--versioning", state)
    script = f"""
        git init -q --template= -b main repo; cd repo
        git config user.name n; git config user.email n@example.org
        echo 1 >f; git add f; git commit -qm 1
        git checkout -qb topic; mkdir d; echo 2 >d/g; git add d; git commit -qm 2
        git checkout -q main; git mv f e; git commit -qm 3; git merge -q --no-edit topic; git gc -q
        cd ..
        for text in one three; do echo $text >{tmp_path}/r; rsync -a {tmp_path}/r r; done
    """
    sh(script, cwd=a)
    assert sh("git fsck --no-dangling; git status -s; cat e d/g ../r", cwd=b / "repo") == "1\n2\nthree\n"
    for top in (a, b, a):
        with contextlib.closing(sqlite3.connect(top / "db")) as db, db:
            db.execute("create table if not exists t (x)")
            db.execute("insert into t values (1)")
            (rows,) = db.execute("select count(*) from t").fetchone()
    assert rows == 3
