#!/usr/bin/env bash
# fsspec 2026.9.0: when an exception ends the `with` block of a file that was opened through
# `simplecache::`, the cache still uploads what was written. The file system below gets an ordinary
# `put`, so one that would discard the file of a failed block replaces good content with a part.
#
# Output seen: calls ['put'], content b'half'
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work" fsspec==2026.9.0
PYTHONPATH=$work TMPDIR=$work python3 - <<'PYTHON'
import contextlib

import fsspec
from fsspec.implementations.memory import MemoryFileSystem

calls = []


class Recording(MemoryFileSystem):
    def put(self, *args, **kwargs):
        calls.append("put")
        super().put(*args, **kwargs)


store = Recording()
store.pipe("/f", b"complete")
cache = fsspec.filesystem("simplecache", fs=store)
with contextlib.suppress(KeyError), cache.open("/f", "wb") as file:
    file.write(b"half")
    raise KeyError
print(f"calls {calls}, content {store.cat('/f')}")
assert (calls, store.cat("/f")) == (["put"], b"half")
PYTHON
