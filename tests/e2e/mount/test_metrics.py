"""The metrics of a mount."""

import ctypes
import os
import re

from e2e.harness import REPOSITORY, errno_of, golden, opened, until


def test_requests_caches_and_open_files_are_counted(new_mount, a):
    mount = new_mount()
    (a / "f").write_bytes(os.urandom(300_000))
    (mount.path / "f").read_bytes()
    assert errno_of(os.stat, mount.path / "missing") == "ENOENT"
    assert mount.metric("dfs_mount_request_seconds_count", operation="open") == 1
    assert mount.metric("dfs_mount_request_errors_total", operation="lookup", errno="ENOENT") == 1
    assert mount.metric("dfs_mount_attr_cache_lookups_total", result="miss") > 0
    assert mount.metric("dfs_chunk_cache_lookups_total") > 0
    assert 0 < mount.metric("dfs_mount_cluster_requests_total", call="get_chunk") < mount.cluster_requests()
    with opened(mount.path / "f", os.O_WRONLY) as fd:
        os.write(fd, b"x")
        assert mount.metric("dfs_mount_open_files") == 1
        assert mount.metric("dfs_transfer_memory_used_bytes", share="dirty") > 0
    until(lambda: mount.metric("dfs_mount_open_files") == 0, "the release of the file")


def test_all_metrics_are_recorded_and_documented_and_fit_the_length_that_was_announced(new_mount, tmp_path):
    mount = new_mount("--cache-dir", tmp_path)
    length = ctypes.CDLL(None).getxattr(bytes(mount.path), b"dfs.metrics", None, 0)
    assert "dfs.metrics" not in os.listxattr(mount.path)
    assert not (mount.path / "missing").exists()
    text = os.getxattr(mount.path, "dfs.metrics").decode()
    assert len(text) <= length
    golden.compare("mount-metrics.txt", golden.metric_lines(text))
    names = {re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"(?m)^\w+", text)}
    guide = (REPOSITORY / "docs/reference/metrics.md").read_text()
    assert [name for name in names if f"`{name}`" not in guide] == []
