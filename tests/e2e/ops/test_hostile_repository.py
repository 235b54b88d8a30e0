"""Small repositories whose listings expand to gigabytes."""

import json
import os
import struct
import subprocess

import pytest
import zstandard
from blake3 import blake3

from e2e.harness import MIB

pytestmark = pytest.mark.slow

MEMORY_BYTES_MAX = 400 * MIB


def entry(name, kind="dir", **fields):
    return {
        "name": name,
        "kind": kind,
        "mode": 0o700,
        "uid": 0,
        "gid": 0,
        "mtime": [0, 0],
        "size": 0,
    } | fields


class Forger:
    """Writes a plain repository with one pack, following docs/reference/backup-format.md."""

    PACK = f"packs/{'1' * 32}"

    def __init__(self, root):
        self.root = root
        self.frames = bytearray()
        self.table = bytearray()

    @staticmethod
    def frame(name, body):
        key = blake3(name.encode(), derive_key_context="dfs backup 1 file key").digest()
        return body + blake3(body, key=key).digest(16)

    def part(self, *entries):
        text = "".join(json.dumps(it, separators=",:") + "\n" for it in entries).encode()
        self.frames += self.frame(self.PACK, min(b"\1" + zstandard.compress(text), b"\0" + text, key=len))
        self.table += blake3(text).digest() + struct.pack("<I", len(self.frames))
        return {"hash": blake3(text).hexdigest(), "len": len(text)}

    def commit(self, parts):
        manifest = {"cluster": "7" * 32, "path": "/", "created": 0, "user": "admin", "excludes": []}
        manifest |= {"root": entry("root", parts=parts), "files": 2**62, "dirs": 0, "bytes": 0}
        manifest |= {"failed": 0, "failures": [], "index": []}
        name = f"backups/{'2' * 32}"
        footer = self.frame(self.PACK, b"\0" + self.table) + struct.pack("<I", len(self.frames))
        for path, content in {
            "config": b'{"dfs_backup_format":1,"key_id":null}',
            self.PACK: self.frames + footer,
            name: self.frame(name, b"\0" + json.dumps(manifest).encode()),
        }.items():
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            (self.root / path).write_bytes(content)
        return self.root


def backup(*args, status=0):
    """Runs `dfs --json backup ARGS`, and checks its exit status and its peak memory."""
    command = [os.environ["DFS"], "--json", "backup", *args]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, result, usage = os.wait4(process.pid, 0)
    print(args[0], usage.ru_maxrss // 1024, "MiB")
    assert os.waitstatus_to_exitcode(result) == status
    assert usage.ru_maxrss * 1024 < MEMORY_BYTES_MAX


def test_many_open_directories_with_huge_lines(tmp_path):
    forger = Forger(tmp_path / "repository")
    huge = entry("b", validator="x" * (15 * MIB))
    parts = []
    for _ in range(40):
        parts = [forger.part(entry("a", parts=parts), huge), forger.part(entry("c"))]
    repository = forger.commit(parts)
    backup("restore", repository, "latest", tmp_path / "out")
    expected = {"a/" * depth + name for depth in range(40) for name in "abc"}
    assert {str(it.relative_to(tmp_path / "out")) for it in (tmp_path / "out").rglob("*")} == expected
    backup("ls", repository, "latest", "a/" * 39)
    backup("verify", repository)
    backup("prune", repository)


def test_a_wide_directory(tmp_path):
    forger = Forger(tmp_path / "repository")
    link = {"kind": "symlink", "target": "eHh4" * 1_360}
    parts = [forger.part(*(entry(f"{a:03}{b:03}", **link) for b in range(180))) for a in range(500)]
    backup("ls", forger.commit(parts), "latest")


def test_a_line_of_millions_of_extents_is_corrupt(tmp_path):
    forger = Forger(tmp_path / "repository")
    holes = entry("a", "file", extents=[{"hole": 1}] * 1_400_000)
    repository = forger.commit([forger.part(holes)] * 4)
    backup("ls", repository, "latest", status=8)
    backup("verify", repository, status=8)
    backup("prune", repository, status=8)
    backup("restore", repository, "latest", tmp_path / "out", status=10)


def test_a_public_acl_with_more_groups_than_a_cluster_stores_is_corrupt(tmp_path):
    forger = Forger(tmp_path / "repository")
    public = {"acl": "public-read", "bucket": "/b", "key_depth": 1, "uid": 0, "gid": 0, "admin": False}
    part = forger.part(entry("a", "file", public=public | {"groups": [1] * 1_025}))
    backup("restore", forger.commit([part]), "latest", tmp_path / "out", status=10)
