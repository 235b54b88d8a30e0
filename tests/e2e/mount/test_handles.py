"""File handles, as an NFS server uses them, and the opens through `/proc` that Samba makes."""

import ctypes
import os
import platform
import shutil
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import Repeater, errno_of, opened, run, until

IS_HOST = os.readlink("/proc/self/ns/pid") == "pid:[4026531836]"
pytestmark = [
    pytest.mark.root,
    pytest.mark.pid,
    pytest.mark.skipif(not IS_HOST, reason="an export needs the pid namespace of the host"),
]

KERNEL = tuple(map(int, platform.release().split(".")[:2]))
LIBC = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
RENAME_EXCHANGE = 2
# Asks for a handle that only identifies a file. Linux has it since 6.5.
AT_HANDLE_FID = 0x200
# The length and the type of a handle; then FUSE has the halves of the node id, and the generation.
LAYOUT = struct.Struct("IiIII")


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "a call with a handle")
    return result


def handle_of(path, flags=0):
    handle = ctypes.create_string_buffer(LAYOUT.pack(12, 0, 0, 0, 0), LAYOUT.size)
    checked(LIBC.name_to_handle_at(AT_FDCWD, bytes(path), handle, ctypes.byref(ctypes.c_int()), flags))
    return handle.raw


def with_id(handle, file_id):
    length, kind, _, _, generation = LAYOUT.unpack(handle)
    return LAYOUT.pack(length, kind, file_id >> 32, file_id & 0xFFFFFFFF, generation)


def content(mount, handle):
    """Returns the text of a file, or the names in a directory."""
    with opened(mount.path, os.O_RDONLY) as root:
        fd = checked(LIBC.open_by_handle_at(root, handle, os.O_RDONLY))
    try:
        return os.listdir(fd) if os.path.isdir(fd) else os.read(fd, 99).decode()
    finally:
        os.close(fd)


def evict(mount):
    """Makes the kernel forget the inodes that are not in use."""
    run("mount", "-i", "-o", "remount", mount.path)


def scans(mount):
    return mount.metric("dfs_mount_export_scans_total")


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_a_handle_outlasts_renames_eviction_and_a_restart_without_a_scan(new_mount, b):
    mount = new_mount("--export")
    file = handle_of(write(mount.path / "d/e/f", "mine"))
    directory = handle_of(mount.path / "d/e")
    evict(mount)
    assert (content(mount, file), content(mount, directory)) == ("mine", ["f"])
    evict(mount)
    (b / "d").rename(b / "x")
    (b / "x/e/f").rename(b / "x/e/g")
    write(b / "d/e/f", "another")
    assert (content(mount, file), content(mount, directory)) == ("mine", ["g"])
    mount.take_over()
    evict(mount)
    assert content(mount, file) == "mine"
    mount.restart()
    assert (content(mount, directory), content(mount, file)) == (["g"], "mine")
    assert scans(mount) == 0


def test_another_machine_finds_all_handles_across_shards_with_one_scan(new_mount, cluster, remote, b):
    names = [f"d{n % 3}/e/f{n}" for n in range(30)]
    first, second = new_mount("--export"), new_mount("--export")
    handles = [handle_of(write(first.path / name, name)) for name in names]
    cluster.dfs("shard", "split", f"{remote}/d1")
    (b / "d0/e").rename(b / "d1/moved")
    assert content(second, handles[-1]) == names[-1]
    until(lambda: scans(second) == 1, "the end of the scan")
    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(lambda handle: content(second, handle), handles)) == names
    assert scans(second) == 1


@pytest.mark.parametrize(
    "moved, flags", [("", 0), ("/f", 0), ("", RENAME_EXCHANGE)], ids=["directory", "file", "exchange"]
)
def test_a_scan_finds_a_file_that_keeps_moving(new_mount, b, moved, flags):
    first, second = new_mount("--export"), new_mount("--export")
    for name in ["a/d", *(f"m{n}" for n in range(40)), "z/d"]:
        (b / name).mkdir(parents=True)
    handle = handle_of(write(first.path / "a/d/f", "mine"))
    places = [f"{b}/a/d{moved}", f"{b}/z/d{moved}"]

    def move():
        # In an exchange, the file is below the target.
        source, target = map(os.fsencode, reversed(places) if flags else places)
        checked(LIBC.renameat2(AT_FDCWD, source, AT_FDCWD, target, flags))
        places.reverse()

    for _ in range(8):
        assert second.stop() == 0
        shutil.rmtree(second.home / ".local/state/dfs/exports", ignore_errors=True)
        second.start()
        with Repeater(move), opened(second.path, os.O_RDONLY) as root:
            os.close(checked(LIBC.open_by_handle_at(root, handle, os.O_PATH)))
    assert content(second, handle) == "mine"


def test_a_handle_never_leads_out_of_the_export(new_mount, remote, b):
    write(b / "secret", "secret")
    write(b / "public/f", "public")
    mount = new_mount("--export", remote=f"{remote}/public")
    handle = handle_of(mount.path / "f")
    outside = [(b / "secret").stat().st_ino, b.stat().st_ino]
    for file_id in [*outside, 0, 1 << 50, 1 << 62, 1 << 63, (1 << 64) - 1]:
        assert errno_of(content, mount, with_id(handle, file_id)) == "ESTALE", file_id
    evict(mount)
    (b / "public/f").rename(b / "f")
    assert errno_of(content, mount, handle) == "ESTALE"
    (b / "f").rename(b / "public/back")
    assert content(mount, handle) == "public"


def test_the_handle_of_a_removed_file_is_stale_without_a_scan(new_mount, b):
    mount = new_mount("--export")
    handle = handle_of(write(mount.path / "f", "old"))
    evict(mount)
    write(b / "new", "new").rename(b / "f")
    assert errno_of(content, mount, handle) == "ESTALE"
    assert scans(mount) == 0


def test_a_handle_outlasts_the_name_by_which_a_linked_file_was_found(new_mount, b):
    mount = new_mount("--export")
    os.link(write(b / "f", "mine"), b / "g")
    handle = handle_of(mount.path / "f")
    evict(mount)
    (b / "f").unlink()
    assert content(mount, handle) == "mine"


def test_the_handle_of_a_copy_never_names_its_undeleted_source(new_mount, cluster, remote):
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    mount = new_mount("--export")
    source = handle_of(write(mount.path / "f", "source"))
    (mount.path / "f").rename(write(mount.path / "g", "replaced"))
    until(lambda: handle_of(mount.path / "g") != source, "the copy has its own handle")
    copy = handle_of(write(mount.path / "g", "copy"))
    cluster.dfs("undelete", f"{remote}/f")
    mount.restart()
    assert (content(mount, source), content(mount, copy)) == ("source", "copy")


def test_without_an_export_an_undeleted_source_has_another_handle_than_its_copy(new_mount, cluster, remote):
    flags = AT_HANDLE_FID if KERNEL >= (6, 9) else 0
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    mount = new_mount()
    write(mount.path / "f", "source").rename(write(mount.path / "g", "replaced"))
    copy = handle_of(mount.path / "g", flags)
    cluster.dfs("undelete", f"{remote}/f")
    evict(mount)
    assert handle_of(mount.path / "f", flags) != copy
    mount.restart()
    assert handle_of(mount.path / "f", flags) != copy


def test_a_damaged_index_costs_only_a_scan(new_mount):
    mount = new_mount("--export")
    handle = handle_of(write(mount.path / "f", "mine"))
    assert mount.stop() == 0
    [database] = mount.home.glob(".local/state/dfs/exports/*/paths/data.mdb")
    assert database.parents[1].stat().st_mode & 0o077 == 0
    database.write_bytes(b"x" * database.stat().st_size)
    mount.start()
    assert content(mount, handle) == "mine"


def test_a_counted_id_of_an_earlier_mount_names_no_other_file(new_mount, cluster, remote, b):
    for day in ["monday", "tuesday"]:
        write(b / "f", day)
        cluster.dfs("snapshot", "create", remote, day)
    mount = new_mount("--export")

    def alias_of(name):
        """Has a file replaced while it is open, so that the next lookup needs another node id."""
        with opened(write(mount.path / name, "old"), os.O_RDONLY):
            cluster.dfs("put", "--overwrite", "-", f"{remote}/{name}", input=name.encode())
            assert (mount.path / name).read_text() == name
            return handle_of(mount.path / name)

    old = [handle_of(mount.path / ".snap/monday/f"), alias_of("first")]
    mount.take_over()
    assert [content(mount, handle) for handle in old] == ["monday", "first"]
    assert handle_of(mount.path / ".snap/monday/f") == old[0]
    mount.restart()
    new = [handle_of(mount.path / ".snap/tuesday/f"), alias_of("second")]
    assert [handle[:-4] for handle in new] == [handle[:-4] for handle in old]
    assert [errno_of(content, mount, handle) for handle in old] == ["ESTALE"] * 2
    for day in ["monday", "tuesday"]:
        cluster.dfs("snapshot", "rm", remote, day)


def test_a_handle_of_another_cluster_is_stale(new_mount, new_cluster):
    mounts = [new_mount("--export", cluster=new_cluster(1)) for _ in range(2)]
    first, second = (handle_of(write(mount.path / "f", "x")) for mount in mounts)
    assert errno_of(content, mounts[1], with_id(first, (mounts[1].path / "f").stat().st_ino)) == "ESTALE"
    assert content(mounts[1], second) == "x"


def test_only_an_export_gives_handles_and_it_never_writes_behind(new_mount, a):
    if KERNEL >= (6, 9):
        assert errno_of(handle_of, write(a / "f", "x")) == "EOPNOTSUPP"
    refused = new_mount("--export", "--write-behind", start=False)
    refused.process = refused.spawn()
    assert refused.wait() == 2 and "--write-behind" in refused.log()


def test_a_mount_in_a_container_is_not_exported(new_mount):
    mount = new_mount("--export", start=False)
    mount.has_pid_namespace = True
    mount.process = mount.spawn()
    assert mount.wait() == 2 and "pid namespace" in mount.log()


def test_a_strict_shared_mount_opens_what_was_replaced_since_its_lookup(new_mount, b):
    mount = new_mount("--strict", "--allow-other")

    def is_reopened():
        os.setxattr(write(b / "f", "old"), "user.note", b"x")
        write(b / "new", "new")
        with opened(mount.path / "f", os.O_PATH) as fd:
            (b / "new").rename(b / "f")
            again = f"/proc/self/fd/{fd}"
            try:
                note = os.getxattr(again, "user.note")
                with open(again) as file:
                    assert (file.read(), os.fstat(fd).st_size, note) == ("old", 3, b"x")
            except OSError:
                return False  # The version is kept for a second, which a busy machine can exceed.
        return True

    until(is_reopened, "an open of the replaced file", seconds=20)
    assert (mount.path / "f").read_text() == "new"
