"""Virtual disks and other sparse files: their blocks, and their content after compaction."""

import mmap
import os
import random

import pytest

from e2e.harness import MIB, fallocate, opened, random_bytes

CREATE = os.O_RDWR | os.O_CREAT | os.O_EXCL
PUNCH_HOLE = 3


def allocated(file):
    return os.stat(file).st_blocks * 512


def test_blocks_leave_holes_out_before_and_after_a_commit(a, b):
    with opened(a / "f", CREATE) as fd:
        os.ftruncate(fd, 64 * MIB)
        assert allocated(fd) == 512
        os.pwrite(fd, random_bytes(MIB, 1), MIB)
        assert allocated(fd) == MIB
        os.fsync(fd)
        assert allocated(fd) == MIB
        fallocate(fd, PUNCH_HOLE, 0, 7 * MIB // 4)
        assert MIB // 4 <= allocated(fd) <= MIB
    assert allocated(a / "f") == allocated(b / "f") == MIB // 4


def test_a_reader_finds_what_a_mapping_has_written_into_a_hole(a):
    with opened(a / "f", CREATE) as fd:
        os.ftruncate(fd, 4 * MIB)
    with opened(a / "f", os.O_RDWR) as fd, mmap.mmap(fd, 0) as mapping:
        # After this, the kernel could keep its pages at the next open.
        (a / "f").open().close()
        mapping[MIB] = 1
        with opened(a / "f", os.O_RDONLY) as reader:
            assert os.lseek(reader, 0, os.SEEK_DATA) <= MIB


def test_random_writes_survive_the_compaction_of_their_chunk(a, b):
    data = bytearray(random_bytes(2 * MIB, 2))
    rng = random.Random(1)
    (a / "f").write_bytes(data)
    with opened(a / "f", os.O_RDWR) as fd:
        for _ in range(6):
            for offset in rng.sample(range(0, len(data), 4096), 10):
                data[offset : offset + 4096] = page = rng.randbytes(4096)
                os.pwrite(fd, page, offset)
            os.fsync(fd)
    assert (b / "f").read_bytes() == data


def test_a_file_with_many_short_extents_is_read_in_fewer_requests(a, new_mount):
    data = bytearray(random_bytes(12 * MIB, 3))
    (a / "f").write_bytes(data)
    offsets = range(0, len(data), 3 * MIB // 16)
    with opened(a / "f", os.O_RDWR) as fd:
        for offset in offsets:
            data[offset] ^= 1
            os.pwrite(fd, data[offset : offset + 1], offset)
    reader = new_mount()
    assert (reader.path / "f").read_bytes() == data
    assert reader.metric("dfs_mount_cluster_requests_total", call="get_chunk") < 2 * len(offsets)


@pytest.mark.parametrize("policy", [[], ["--ec", "2+1"], ["--compress"]], ids=str)
def test_pages_are_overwritten_and_read_without_their_neighbours(cluster, remote, a, new_mount, policy):
    if policy:
        cluster.dfs("policy", "set", remote, *policy)
    data = bytearray(random_bytes(2 * MIB, 4) + bytes(MIB) + b"end")
    (a / "f").write_bytes(data)
    # Also the pages at both ends of the groups, of the fragments and of the file.
    pages = [1, 15, 16, 100, 383, 384, 399, 400, 600, 767]
    with opened(a / "f", os.O_RDWR) as fd:
        for page in pages:
            data[page * 4096 : (page + 1) * 4096] = new = random_bytes(4096, page)
            os.pwrite(fd, new, page * 4096)
            os.fsync(fd)
    reader = new_mount()
    others = [768, 700, 401, 382, 200, 17, 2]
    with opened(reader.path / "f", os.O_RDONLY | os.O_DIRECT) as fd:
        for page in others:
            assert os.pread(fd, 4096, page * 4096) == data[page * 4096 : (page + 1) * 4096]
    assert reader.metric("dfs_chunk_cache_fetched_bytes_total") <= 4096 * len(others)
    assert cluster.dfs("cat", f"{remote}/f").stdout == data
