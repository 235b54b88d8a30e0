"""`--cache-dir`: content survives a remount, and no fault of the directory reaches a program."""

import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, opened, run, until

DATA = os.urandom(2 * MIB + 5)
FETCHED = "dfs_chunk_cache_fetched_bytes_total"
ERRORS = "dfs_disk_cache_errors_total"

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def cache(cluster, remote, tmp_path):
    """A cache directory that does not exist yet. The file `f` in `remote` has `DATA`."""
    cluster.dfs("put", "-", f"{remote}/f", input=DATA)
    return tmp_path / "cache"


@pytest.fixture
def small_disk(cache):
    cache.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", cache)
    yield cache
    run("umount", "--lazy", cache)


def read(mount, data=DATA):
    """Checks the file, and returns the bytes that the mount has fetched since its start."""
    is_equal = (mount.path / "f").read_bytes() == data
    assert is_equal
    return mount.metric(FETCHED)


def test_a_remount_fetches_only_what_is_corrupt_or_new(new_mount, cache, a):
    mount = new_mount("--cache-dir", cache)
    assert read(mount) == len(DATA)
    mount.restart()
    assert read(mount) == 0
    assert mount.metric("dfs_disk_cache_lookups_total", result="hit") == 33
    (file,) = cache.iterdir()
    assert [path.stat().st_mode & 0o777 for path in (cache, file)] == [0o700, 0o600]

    with file.open("r+b") as corrupt:
        corrupt.seek(MIB)
        corrupt.write(b"corrupt")
    mount.restart()
    assert (read(mount), mount.metric(ERRORS)) == (65536, 1)
    mount.restart()
    assert read(mount) == 0
    (a / "f").write_bytes(DATA[::-1])
    assert read(mount, DATA[::-1]) == len(DATA)


def test_two_mounts_share_a_directory_that_is_removed(new_mount, cache):
    mounts = [new_mount("--cache-dir", cache) for _ in range(2)]
    shutil.rmtree(cache)
    for mount in mounts:
        read(mount)
    until(lambda: len(list(cache.glob("*"))) == 2, "a new file for each mount")
    for mount in mounts:
        mount.restart()
        assert read(mount) == 0


def test_a_directory_below_the_mount_point_is_rejected(cluster, tmp_path):
    options = f"cache_dir={tmp_path}/cache,cache_dir_size=1GiB"
    result = cluster.dfs("dfs:/", tmp_path, "-o", options, status=2)
    assert b"would cover its cache directory" in result.stderr


@as_root
def test_the_file_of_another_user_is_neither_read_nor_changed(new_mount, cache):
    mount = new_mount("--cache-dir", cache)
    read(mount)
    mount.stop()
    (file,) = cache.iterdir()
    os.chown(file, 12345, 12345)
    before = file.stat()
    mount.restart()
    assert read(mount) == len(DATA)
    mount.stop()
    assert file.stat().st_ctime_ns == before.st_ctime_ns


@as_root
@pytest.mark.parametrize(("option", "cause"), [("ro", "Read-only"), ("size=1m", "No space")])
def test_an_unusable_disk_is_logged_and_fails_no_read(new_mount, small_disk, option, cause):
    run("mount", "-o", f"remount,{option}", small_disk)
    mount = new_mount("--cache-dir", small_disk)
    read(mount)
    until(lambda: cause in mount.log(), "the warning")
    assert mount.stop() == 0


@as_root
def test_the_cache_leaves_space_on_its_disk(new_mount, small_disk, a):
    data = os.urandom(14 * MIB)
    (a / "f").write_bytes(data)
    mount = new_mount("--cache-dir", small_disk)
    read(mount, data)
    mount.stop()
    assert MIB < shutil.disk_usage(small_disk).free < 6 * MIB
    assert "disk cache" not in mount.log()


@pytest.mark.slow
def test_concurrent_readers_get_their_bytes_while_the_cache_evicts(new_mount, cache, a):
    data = os.urandom(40 * MIB)
    (a / "f").write_bytes(data)
    mount = new_mount("--cache-dir", cache, "--cache-dir-size", "16MiB", "--cache-size", "1MiB")

    def read_randomly(seed):
        with opened(mount.path / "f", os.O_RDONLY | os.O_DIRECT) as fd:
            offsets = random.Random(seed).sample(range(len(data)), 100)
            return all(os.pread(fd, 200_000, at) == data[at : at + 200_000] for at in offsets)

    for seed in [0, 4]:
        with ThreadPoolExecutor(4) as pool:
            assert all(pool.map(read_randomly, range(seed, seed + 4)))
        assert mount.metric("dfs_disk_cache_lookups_total", result="hit") > 0
        assert sum(file.stat().st_size for file in cache.iterdir()) <= 16 * MIB
        mount.kill()
        mount.restart()
