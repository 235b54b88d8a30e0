"""Names and attributes that another client changes while the kernel or the mount has them cached."""

import collections
import errno
import mmap
import os
import random
import re
import shutil
import threading

import pytest

from e2e.harness import as_user, background, errno_of, opened, run, until


def test_a_free_name_is_never_cached(a, b):
    assert not (a / "f").exists() and os.listdir(a) == []
    (b / "f").write_text("x")
    assert (a / "f").exists()
    (b / "g").mkdir()
    assert os.listdir(a) == ["f", "g"]


def test_cached_attributes_expire_and_a_strict_mount_has_none(a, b, new_mount):
    strict = new_mount("--strict").path
    (b / "f").touch(0o644)
    for mount in a, strict:
        assert [entry.stat().st_mode & 0o777 for entry in os.scandir(mount)] == [0o644]
    (b / "f").chmod(0o600)
    assert (strict / "f").stat().st_mode & 0o777 == 0o600
    until(lambda: (a / "f").stat().st_mode & 0o777 == 0o600, "the new mode is seen")


def test_a_link_that_gets_another_target_is_read_again(cluster, remote, a):
    (a / "current").symlink_to("v1")
    assert os.readlink(a / "current") == "v1"
    line = f'{{"op":"symlink","path":"{remote}/current","target":"v2","overwrite":true}}'
    cluster.dfs("batch", "-", input=line.encode())
    assert os.readlink(a / "current") == "v2"


CALLS = {
    "open": lambda d: (d / "f").read_text() == "new",
    "lookup": lambda d: (d / "only-new").exists(),
    "list": lambda d: "only-new" in os.listdir(d),
    "mkdir": lambda d: (d / "made").mkdir() is None,
    "create": lambda d: (d / "made").write_text("x"),
    "symlink": lambda d: (d / "made").symlink_to("x") is None,
    "unlink": lambda d: (d / "f").unlink() is None,
    "rename": lambda d: (d / "f").rename(d / "made"),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("how", ["moved", pytest.param("removed", marks=pytest.mark.slow)])
def test_a_path_leads_to_the_directory_that_has_taken_it(a, b, how, call):
    for name in "d", "next":
        (b / name).mkdir()
    (b / "d/f").write_text("old")
    (b / "next/f").write_text("new")
    (b / "next/only-new").touch()
    assert (a / "d/f").read_text() == "old"
    os.rename(b / "d", b / "moved")
    os.rename(b / "next", b / "d")
    if how == "removed":
        shutil.rmtree(b / "moved")
    assert CALLS[call](a / "d")
    assert how == "removed" or os.listdir(b / "moved") == ["f"]


def test_a_name_leads_to_the_file_that_has_taken_it(a, b):
    def rotate(name):
        (b / name).write_text("old")
        os.stat(a / name)
        os.rename(b / name, b / f"{name}.1")
        (b / name).write_text("new")

    rotate("f")
    os.chmod(a / "f", 0o600)
    modes = {entry.name: entry.stat().st_mode & 0o777 for entry in os.scandir(b)}
    assert modes["f"] == 0o600 != modes["f.1"]
    rotate("g")
    os.stat(a / "g.1")
    assert [(a / name).read_text() for name in ("g", "g.1")] == ["new", "old"]


def test_an_open_passes_through_the_link_that_has_the_name_now(a, b):
    for name in "v1", "v2":
        (b / name).write_text(name)
        (b / "next").symlink_to(name)
        os.rename(b / "next", b / "current")
        assert (a / "current").read_text() == name
        assert "current" in os.listdir(a)


def test_a_listed_name_that_was_removed_can_be_created_exclusively(a, b):
    (b / "lock").touch()
    assert os.listdir(a) == ["lock"]
    (b / "lock").unlink()
    os.close(os.open(a / "lock", os.O_CREAT | os.O_EXCL))


def test_an_undeleted_directory_works_while_its_old_node_is_open(cluster, remote, a):
    (a / "d").mkdir()
    with opened(a / "d", os.O_RDONLY):
        (a / "d").rmdir()
        cluster.dfs("undelete", f"{remote}/d")
        (a / "d/x").mkdir()
        assert os.listdir(a / "d") == ["x"]


def test_an_open_file_that_becomes_a_link_stays_readable(cluster, remote, a):
    (a / "f").write_text("old")
    (a / "target").write_text("new")
    line = f'{{"op":"symlink","path":"{remote}/f","target":"target","overwrite":true}}'
    with opened(a / "f", os.O_RDONLY) as fd:
        cluster.dfs("batch", "-", input=line.encode())
        assert (a / "f").read_text() == "new"
        assert os.pread(fd, 10, 0) == b"old"


def test_an_open_directory_is_followed_to_its_new_name(a, b):
    (a / "top/d").mkdir(parents=True)
    with opened(a / "top/d", os.O_RDONLY) as fd:
        for old, new in ("top", "one"), ("one", "two"), ("two", "three"):
            os.rename(b / old, b / new)
            (b / old / "d").mkdir(parents=True)
            match new:
                case "one":
                    os.mkdir("made", dir_fd=fd)
                case "two":
                    os.fchmod(fd, 0o700)
                case "three":
                    os.rename("made", "renamed", src_dir_fd=fd, dst_dir_fd=fd)
            assert os.listdir(b / old / "d") == []
            assert (b / old / "d").stat().st_mode & 0o777 != 0o700
        assert os.listdir(fd) == os.listdir(b / "three/d") == ["renamed"]


def test_an_open_directory_that_was_removed_does_not_become_its_successor(a, b):
    (a / "d").mkdir()
    with opened(a / "d", os.O_RDONLY) as fd:
        (b / "d").rmdir()
        assert errno_of(os.mkdir, "x", dir_fd=fd) == "ENOENT"
        (b / "d").mkdir()
        assert errno_of(os.mkdir, "x", dir_fd=fd) == "ESTALE"
    assert os.listdir(a / "d") == []


def test_a_removal_acts_on_what_has_the_name_now_and_spares_an_open_file(a, b):
    (a / "other").write_text("other")
    for take_name in lambda: os.unlink(a / "f"), lambda: os.rename(a / "other", a / "f"):
        with opened(a / "f", os.O_CREAT | os.O_WRONLY | os.O_EXCL) as fd:
            os.rename(b / "f", b / "moved")
            (b / "f").touch()
            take_name()
            os.write(fd, b"kept")
        assert (b / "moved").read_text() == "kept"
        (b / "moved").unlink()
    assert os.listdir(b) == ["f"] and (b / "f").read_text() == "other"


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [True, False], ids=["here", "elsewhere"])
def test_a_name_that_is_replaced_atomically_never_seems_free(a, b, is_local):
    writer = a if is_local else b
    (writer / "f").symlink_to("0")

    def replace():
        for number in range(100):
            (writer / "new").symlink_to(str(number))
            os.rename(writer / "new", writer / "f")

    replacing = background(replace)
    while not replacing.done():
        assert os.lstat(a / "f").st_size > 0
    replacing.result()


@pytest.mark.slow
def test_calls_in_a_directory_succeed_while_this_mount_renames_it(a):
    (a / "0").mkdir()
    is_done = threading.Event()

    def rename():
        number = 0
        while not is_done.is_set():
            os.rename(a / str(number), a / str(number := number + 1))

    with opened(a / "0", os.O_RDONLY) as fd:
        renaming = background(rename)
        try:
            for _ in range(10):
                os.mkdir("x", dir_fd=fd)
                os.chmod("x", 0o700, dir_fd=fd)
                os.rename("x", "y", src_dir_fd=fd, dst_dir_fd=fd)
                assert os.listdir(fd) == ["y"]
                os.rmdir("y", dir_fd=fd)
        finally:
            is_done.set()
            renaming.result()


def test_the_mounted_directory_is_followed_and_can_be_unmounted_once_removed(remote, b, new_mount):
    (b / "m/sub").mkdir(parents=True)
    mount = new_mount(remote=f"{remote}/m")
    with opened(mount.path / "sub", os.O_RDONLY) as fd:
        os.rename(b / "m/sub", b / "outside")
        assert errno_of(os.mkdir, "x", dir_fd=fd) == "ESTALE"
    assert "left the mounted directory" in mount.log()
    os.rename(b / "m", b / "renamed")
    (b / "m").mkdir()
    (mount.path / "x").mkdir()
    assert [os.listdir(b / name) for name in ("m", "renamed", "outside")] == [[], ["x"], []]
    (b / "renamed/x").rmdir()
    (b / "renamed").rmdir()
    assert errno_of(os.mkdir, mount.path / "y") == "ENOENT"
    assert errno_of(os.listdir, mount.path) == "ENOENT"
    assert os.stat(mount.path) and "directory was removed" in mount.log()
    assert mount.stop() == 0


@pytest.mark.slow
def test_directories_are_followed_across_shards(cluster, remote, a, b):
    (a / "one/d").mkdir(parents=True)
    (a / "two").mkdir()
    cluster.dfs("shard", "split", f"{remote}/two")
    assert [entry.is_dir() and entry.stat().st_nlink > 0 for entry in os.scandir(a)] == [True] * 2
    with opened(a / "one/d", os.O_RDONLY) as fd:
        os.rename(b / "one/d", b / "two/d")
        os.mkdir("x", dir_fd=fd)
        os.stat(a / "two/d")  # The kernel cannot move its entry during a rename.
        os.rename(a / "two/d", a / "back")
        assert os.listdir(fd) == os.listdir(b / "back") == ["x"]
    (a / "two").chmod(0o700)
    (a / "two").rmdir()


def reads(cluster):
    """Returns the number of stats and listings that the nodes have served."""
    pattern = r'^dfs_call_seconds_count\{call="(?:stat|list)"\} (\d+)$'
    texts = (cluster.api("GET", "/metrics", node=i).body.decode() for i in range(len(cluster.nodes)))
    return sum(int(count) for text in texts for count in re.findall(pattern, text, re.MULTILINE))


def test_the_files_of_a_directory_need_no_request_each(cluster, remote, new_mount):
    # In a container, an ESTALE of an earlier test would suspend a shared mount's caches for a second.
    a, b = new_mount().path, new_mount().path
    names = [str(number) for number in range(300)]
    lines = "".join(f'{{"op":"put","path":"{remote}/{name}","data":""}}\n' for name in names)
    cluster.dfs("batch", "-", input=lines.encode())
    before = reads(cluster)
    run("ls", "-l", a)
    assert all(os.listxattr(a / name) == [] for name in names)
    listed = reads(cluster)
    assert all((b / name).exists() for name in names)
    assert 0 < listed - before < 100 and reads(cluster) - listed < 150


@pytest.mark.parametrize("flags", [0, os.O_DIRECT], ids=["cached", "direct"])
def test_a_reader_of_a_file_that_is_rewritten_elsewhere_gets_estale(a, b, flags):
    (b / "checkpoint").write_text("step 1")
    with opened(a / "checkpoint", os.O_RDONLY | flags) as fd:
        assert os.pread(fd, 10, 0) == b"step 1"
        (b / "checkpoint").write_text("step 22")

        def is_stale():
            try:
                assert os.pread(fd, 10, 0) == b"step 1"
            except OSError as error:
                return error.errno == errno.ESTALE

        until(is_stale, "the reader notices")
        assert os.fstat(fd).st_size == 7 and (a / "checkpoint").read_text() == "step 22"
        assert errno_of(os.pread, fd, 10, 0) == "ESTALE"
        os.fsync(fd)
        assert os.pread(fd, 10, 0) == b"step 22"


def test_a_stale_mapping_does_not_reach_the_new_content(a, b):
    (a / "f").write_bytes(b"o" * 8192)
    fd = os.open(a / "f", os.O_RDWR)
    with mmap.mmap(fd, 0) as pages:
        pages[100:103] = b"MAP"
        (b / "f").write_bytes(b"N" * 10)
        until(lambda: os.fstat(fd).st_size != 8192, "the mount has noticed")
        assert errno_of(os.fsync, fd) == "EIO"
    assert errno_of(os.close, fd) == "EIO"
    assert (b / "f").read_bytes() == b"N" * 10
    (copy,) = b.glob("f.conflict-*")
    assert b"MAP" in copy.read_bytes()


def test_a_put_leaves_readers_their_version_even_if_a_rewrite_follows(cluster, remote, b, new_mount):
    strict = new_mount("--strict").path
    (b / "f").write_text("zero")
    (b / "f").write_text("one")
    with opened(strict / "f", os.O_RDONLY) as fd:
        cluster.dfs("put", "--overwrite", "-", f"{remote}/f", input=b"two")
        assert os.pread(fd, 10, 0) == b"one"
        (b / "f").write_text("three")
        assert os.pread(fd, 10, 0) == b"one"


def test_an_appender_goes_on_after_its_log_was_emptied_elsewhere(b, new_mount):
    (b / "log").write_text("old\n")
    with opened(new_mount("--strict").path / "log", os.O_RDWR | os.O_APPEND) as fd:
        (b / "log").write_text("\n")
        assert os.fstat(fd).st_size == 1
        os.write(fd, b"new\n")
    assert (b / "log").read_text() == "\nnew\n"


BY_NAME = {
    "create": lambda path, _: os.close(os.open(path, os.O_WRONLY | os.O_CREAT)),
    "open": lambda path, _: os.close(os.open(path, os.O_RDONLY)),
    "rename": os.rename,
    "unlink": lambda path, _: os.unlink(path),
    "utime": lambda path, _: os.utime(path),
    "chmod": lambda path, _: os.chmod(path, 0o644),
    "stat": lambda path, _: os.stat(path),
    "setxattr": lambda path, _: os.setxattr(path, "user.a", b"1"),
    "listxattr": lambda path, _: os.listxattr(path),
    "truncate": lambda path, _: os.truncate(path, 0),
}


@pytest.mark.parametrize("count", [200, pytest.param(10_000, marks=pytest.mark.slow)])
def test_calls_by_name_get_no_estale_while_another_mount_changes_the_names(a, b, count):
    def churn(directory, seed):
        rng, errors = random.Random(seed), collections.Counter()
        for _ in range(count):
            call = rng.choice([*BY_NAME, "create", "create", "rename"])
            try:
                BY_NAME[call](*(directory / f"f{rng.randrange(3)}" for _ in "ab"))
            except OSError as error:
                errors[call, error.strerror] += error.errno != errno.ENOENT
        return +errors

    assert [it.result() for it in [background(churn, a, 1), background(churn, b, 2)]] == [{}, {}]


@pytest.mark.root
@pytest.mark.parametrize("call", ["open", "list", "mkdir", "create", "symlink", "unlink"])
@pytest.mark.parametrize("how", ["moved", "removed"])
@pytest.mark.parametrize("checker", ["cluster", "kernel"])
def test_a_private_directory_that_was_replaced_denies_nothing(a, b, new_mount, checker, how, call):
    b.chmod(0o755)
    (b / "d").mkdir(0o700)
    (b / "next").mkdir()
    (b / "next").chmod(0o777)
    (b / "next/f").write_text("new")
    (b / "next/only-new").touch()
    if checker == "kernel":
        top, uid = new_mount("--allow-other").path, 4000
    else:
        top, uid = new_mount(user="ann").path, 0
    assert errno_of(as_user, uid, CALLS[call], top / "d") == "EACCES"
    os.rename(b / "d", b / "moved") if how == "moved" else os.rmdir(b / "d")
    os.rename(b / "next", b / "d")
    assert as_user(uid, CALLS[call], top / "d")
