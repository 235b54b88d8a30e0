"""Names, directories and attributes on one mount: what a local file system would do."""

import ctypes
import os
import socket
import stat

import pytest

from e2e.harness import RENAME_EXCHANGE, RENAME_NOREPLACE, errno_of, opened, renameat2, run, until


def identity(path):
    """Returns what git and rsync compare to notice a change."""
    found = os.lstat(path)
    fields = "ino mode uid gid size nlink rdev atime_ns mtime_ns ctime_ns".split()
    return {field: getattr(found, f"st_{field}") for field in fields}


def test_a_change_is_answered_with_the_attributes_that_the_cluster_has(cluster, remote, a, b):
    (a / "dir").mkdir(0o750)
    (a / "link").symlink_to(os.fsdecode(b"caf\xe9/../x"))
    os.mkfifo(a / "fifo", 0o640)
    os.mknod(a / "plain", 0o600)
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(a / "socket"))
    os.mknod(a / "changed")
    os.utime(a / "changed", ns=(5, -1_250_000_000))
    os.chmod(a / "changed", 0o4711)
    os.rename(a / "changed", a / "renamed")
    names = ["dir", "fifo", "link", "plain", "renamed", "socket", "."]
    seen = {name: identity(a / name) for name in names}
    assert seen == {name: identity(b / name) for name in names}
    assert "".join(stat.filemode(seen[name]["mode"])[0] for name in names) == "dpl--sd"
    assert (seen["renamed"]["atime_ns"], seen["renamed"]["mtime_ns"]) == (5, -1_250_000_000)
    assert os.readlink(os.fsencode(b / "link")) == b"caf\xe9/../x"
    assert seen["plain"]["ino"] == cluster.json("stat", f"{remote}/plain")["inode"]


@pytest.mark.root
def test_a_device_keeps_its_number_and_cannot_be_opened(a, b):
    number = os.makedev(0xABC, 0x12345)
    os.mknod(a / "device", stat.S_IFCHR | 0o600, number)
    assert os.stat(b / "device").st_rdev == number
    assert errno_of(os.open, b / "device", os.O_RDONLY) == "EACCES"


def test_a_file_with_data_has_blocks_and_a_modest_block_size(a):
    (a / "f").write_bytes(b"x" * 513)
    assert (os.stat(a / "f").st_blocks, os.stat(a / "f").st_blksize) == (2, 64 << 10)


def test_errors_are_those_of_a_local_file_system(a):
    (a / "full/sub").mkdir(parents=True)
    (a / "empty").mkdir()
    (a / "file").touch()
    assert errno_of(os.mkdir, a / "file") == "EEXIST"
    assert errno_of(os.rmdir, a / "full") == "ENOTEMPTY"
    assert errno_of(os.rename, a / "empty", a / "full") == "ENOTEMPTY"
    assert errno_of(os.unlink, a / "missing") == "ENOENT"
    assert errno_of(renameat2, a / "file", a / "other", 4) in ("EINVAL", "EPERM")  # A whiteout.
    os.rename(a / "full", a / "empty")
    assert os.listdir(a / "empty") == ["sub"]


def test_bad_names_are_rejected(a):
    (a / ("é" * 127 + "x")).mkdir()
    assert errno_of(os.mkdir, a / ("é" * 128)) == "ENAMETOOLONG"
    assert errno_of(os.mkdir, a / os.fsdecode(b"\xe9" * 86)) == "ENAMETOOLONG"
    escaped = a / "caf\uefe9"
    assert errno_of(os.stat, escaped) == "ENOENT"
    assert errno_of(os.mkdir, escaped) == "EILSEQ"
    assert errno_of(os.open, escaped, os.O_CREAT) == "EILSEQ"
    assert errno_of(os.rename, a / ("é" * 127 + "x"), escaped) == "EILSEQ"
    assert errno_of(os.mkdir, a / ".snap") == "EEXIST"
    assert len(os.listdir(a)) == 1


@pytest.mark.slow
def test_a_path_beyond_the_limit_is_too_long(a):
    fd, name = os.open(a, os.O_RDONLY), "x" * 255
    try:
        for _ in range(15):
            os.mkdir(name, dir_fd=fd)
            fd, parent = os.open(name, os.O_RDONLY, dir_fd=fd), fd
            os.close(parent)
        assert errno_of(os.mkdir, name, dir_fd=fd) == "ENAMETOOLONG"
    finally:
        os.close(fd)


def test_renames_refuse_to_replace_or_exchange(a, b):
    (a / "dir").mkdir()
    (a / "dir/inner").write_text("inner")
    (a / "file").write_text("file")
    assert errno_of(renameat2, a / "file", a / "dir/inner", RENAME_NOREPLACE) == "EEXIST"
    renameat2(a / "file", a / "dir", RENAME_EXCHANGE)
    for mount in a, b:
        assert (mount / "dir").read_text() == "file"
        assert (mount / "file/inner").read_text() == "inner"


def test_a_removed_directory_or_fifo_that_is_open_has_no_links(a):
    (a / "dir").mkdir()
    os.mkfifo(a / "fifo")
    with opened(a / "dir", os.O_RDONLY) as directory, opened(a / "fifo", os.O_RDWR) as fifo:
        os.rmdir(a / "dir")
        os.unlink(a / "fifo")
        assert (os.fstat(directory).st_nlink, os.fstat(fifo).st_nlink) == (0, 0)
        assert errno_of(os.mkdir, "x", dir_fd=directory) == "ENOENT"


def test_extended_attributes(a, b):
    path = a / "f"
    with opened(path, os.O_CREAT | os.O_WRONLY) as fd:
        assert os.listxattr(fd) == []
        assert errno_of(os.setxattr, fd, "user.x", b"", os.XATTR_REPLACE) == "ENODATA"
        os.setxattr(fd, "user.x", b"\0one", os.XATTR_CREATE)
        os.write(fd, b"data")
        assert os.getxattr(fd, "user.x") == b"\0one"
    assert errno_of(os.setxattr, path, "user.x", b"", os.XATTR_CREATE) == "EEXIST"
    os.setxattr(path, "user.x", b"two", os.XATTR_REPLACE)
    os.setxattr(path, "user.y", b"")
    assert [os.getxattr(mount / "f", "user.x") for mount in (a, b)] == [b"two", b"two"]
    assert errno_of(os.setxattr, path, "user.z", bytes(65_536)) == "E2BIG"
    os.removexattr(path, "user.x")
    assert errno_of(os.removexattr, path, "user.x") == "ENODATA"
    assert errno_of(os.getxattr, path, "user.x") == "ENODATA"
    assert os.listxattr(path) == ["user.y"]


def test_cp_sets_the_mode_through_an_acl_that_is_not_stored(a, b, tmp_path):
    (tmp_path / "f").touch()
    (tmp_path / "f").chmod(0o666)
    run("cp", "-p", tmp_path / "f", a / "f")
    assert stat.S_IMODE(os.stat(b / "f").st_mode) == 0o666
    assert errno_of(os.getxattr, a / "f", "system.posix_acl_access") == "ENODATA"


def test_df_shows_the_capacity_of_the_cluster(a):
    found = os.statvfs(a)
    assert 0 < found.f_bavail <= found.f_blocks
    assert found.f_namemax == 255


def test_df_follows_the_redundancy_of_the_mounted_directory(new_cluster, new_mount):
    cluster = new_cluster()
    cluster.dfs("mkdir", "/coded")
    cluster.dfs("policy", "set", "/coded", "--ec", "2+1")
    plain = new_mount(cluster=cluster).path
    coded = new_mount(cluster=cluster, remote="/coded").path
    until(
        lambda: os.statvfs(coded).f_blocks // 2 == os.statvfs(plain).f_blocks > 0, "2+1 holds twice as much"
    )


class Dir:
    """A directory stream of the C library."""

    libc = ctypes.CDLL(None)
    libc.opendir.restype = libc.readdir64.restype = ctypes.c_void_p
    libc.telldir.restype = ctypes.c_long
    NAME_OFFSET = 19  # In `struct dirent64`.

    def __init__(self, path):
        self.stream = ctypes.c_void_p(self.libc.opendir(os.fsencode(path)))
        assert self.stream

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.libc.closedir(self.stream)

    def read(self):
        entry = self.libc.readdir64(self.stream)
        return entry and ctypes.string_at(entry + self.NAME_OFFSET).decode()

    def rest(self):
        return list(iter(self.read, None))

    def tell(self):
        return self.libc.telldir(self.stream)

    def seek(self, offset):
        self.libc.seekdir(self.stream, ctypes.c_long(offset))


def fill(cluster, remote, count):
    """Creates empty files whose names sort as they are numbered, and returns the names."""
    names = [f"{number:06}" for number in range(count)]
    for start in range(0, count, 5_000):
        lines = (f'{{"op":"put","path":"{remote}/{n}","data":""}}\n' for n in names[start:][:5_000])
        cluster.dfs("batch", "-", input="".join(lines).encode())
    return names


def test_an_offset_stays_valid_while_the_directory_changes(cluster, remote, a, b):
    names = fill(cluster, remote, 5)
    with Dir(a) as stream:
        assert [stream.read() for _ in range(4)] == [".", "..", *names[:2]]
        offset = stream.tell()
        assert stream.rest() == names[2:]
        os.unlink(a / names[0])
        os.unlink(a / names[3])
        stream.seek(offset)
        assert stream.rest() == [names[2], names[4]]
        (b / "new").mkdir()
        stream.seek(0)
        assert stream.rest() == [".", "..", *names[1:3], names[4], "new"]


@pytest.mark.slow
def test_a_large_directory_is_listed_once_while_it_is_emptied(cluster, remote, a):
    names = fill(cluster, remote, 22_000)
    with Dir(a) as stream:
        offsets = [(stream.tell(), stream.read()) for _ in range(len(names) + 2)]
        assert [name for _, name in offsets[2:]] == names
        for offset, name in offsets[::-4_999]:
            with Dir(a) as other:
                for each in stream, other:
                    each.seek(offset)
                    assert each.read() == name
    seen = []
    for entry in os.scandir(a):
        seen.append(entry.name)
        if len(seen) % 20 == 0:
            os.unlink(entry.path)
    assert seen == names


@pytest.mark.parametrize("flags", [0, RENAME_EXCHANGE])
@pytest.mark.parametrize("make", [os.mknod, os.mkdir])
def test_a_rename_sets_the_ctime_on_every_mount(a, b, make, flags):
    make(a / "x")
    make(a / "y")
    before = {name: identity(a / name) for name in "xy"}
    with opened(a / "x", os.O_RDONLY):
        renameat2(a / "x", a / "y", flags)
        for old, new in ["xy", "yx"] if flags else ["xy"]:
            after = identity(a / new)
            assert after == identity(b / new)
            assert after.pop("ctime_ns") > before[old].pop("ctime_ns") and after == before[old]
