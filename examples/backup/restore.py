#!/usr/bin/env python3
"""Restores a backup from a local repository without dfs, following docs/reference/backup-format.md.

Usage: restore.py REPOSITORY ID|latest NEW_DIRECTORY [KEY_FILE]
Needs: pip install blake3 cryptography zstandard

It restores the current files, directories and symbolic links with their permissions and times, and stops
at the first corruption.
"""

import base64
import json
import os
import struct
import sys
from pathlib import Path

import zstandard
from blake3 import blake3
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305


def require(condition, problem):
    if not condition:
        sys.exit(f"restore.py: {problem}")


class Repository:
    def __init__(self, root, secret):
        self.root = root
        self.secret = secret
        config = json.loads((root / "config").read_text())
        key_id = blake3(secret, derive_key_context="dfs backup 1 key id").hexdigest(8) if secret else None
        require(config["dfs_backup_format"] in (1, 2), "unknown format")
        require(config["key_id"] == key_id, "wrong or missing key")
        self.locations = {}
        for name, size in self.files("packs"):
            table_offset = int.from_bytes(self.read(name, size - 4, size), "little")
            start = 0
            for digest, end in struct.iter_unpack("<32sI", self.frame(name, table_offset, size - 4)):
                self.locations[digest.hex()] = name, start, end
                start = end

    def files(self, folder):
        paths = (self.root / folder).glob("[0-9a-f]" * 32)
        return [(f"{folder}/{path.name}", path.stat().st_size) for path in paths]

    def read(self, name, start, end):
        with open(self.root / name, "rb") as file:
            file.seek(start)
            return file.read(end - start)

    def frame(self, name, start, end):
        frame = self.read(name, start, end)
        key = blake3(self.secret + name.encode(), derive_key_context="dfs backup 1 file key").digest()
        if self.secret:
            body = ChaCha20Poly1305(key).decrypt(start.to_bytes(12, "little"), frame, None)
        else:
            body = frame[:-16]
            require(blake3(body, key=key).digest(16) == frame[-16:], f"{name} is corrupt")
        return zstandard.decompress(body[1:]) if body[0] == 1 else body[1:]

    def blob(self, reference):
        require(reference["hash"] in self.locations, "a pack is missing")
        content = self.frame(*self.locations[reference["hash"]])
        require(blake3(content).hexdigest() == reference["hash"], "a blob does not match its hash")
        return content

    def lines(self, entry):
        for part in entry.get("parts", []):
            yield from map(json.loads, self.blob(part).splitlines())


def restore(repository, entry, path):
    """Creates `path` exclusively, so that it never writes through a link."""
    if entry["kind"] == "delete_marker":
        return
    if entry["kind"] == "dir":
        path.mkdir(0o700)
        for child in repository.lines(entry):
            name = child["name"]
            require(name not in ("", ".", "..") and "/" not in name, f"invalid name {name!r}")
            restore(repository, child, path / name)
    elif entry["kind"] == "file":
        with open(path, "xb") as file:
            for extent in entry.get("extents") or repository.lines(entry):
                if "hole" in extent:
                    file.seek(extent["hole"], os.SEEK_CUR)
                else:
                    file.write(repository.blob(extent.get("slice", extent)["blob"]))
            file.truncate()
    elif entry["kind"] == "symlink":
        os.symlink(base64.b64decode(entry["target"]), path)
    else:
        print(f"skipped the special file {str(path)!r}", file=sys.stderr)
        return
    if entry["kind"] != "symlink":
        path.chmod(entry["mode"] & 0o1777)  # Owners are not restored, so neither are set-id bits.
    seconds, nanoseconds = entry["mtime"]
    os.utime(path, ns=(seconds * 10**9 + nanoseconds,) * 2, follow_symlinks=False)


def main(root, backup, target, key_file=None):
    secret = bytes.fromhex(Path(key_file).read_text().removeprefix("dfs-backup-key-1:")) if key_file else b""
    repository = Repository(Path(root), secret)
    manifests = [
        json.loads(repository.frame(name, 0, size))
        for name, size in repository.files("backups")
        if backup == "latest" or name.startswith(f"backups/{backup}")
    ]
    require(manifests, "no such backup")
    newest = max(manifests, key=lambda it: (it.get("snapshot_created", it["created"]), it["created"]))
    restore(repository, newest["root"], Path(target))


if __name__ == "__main__":
    require(len(sys.argv) in (4, 5), __doc__)
    main(*sys.argv[1:])
