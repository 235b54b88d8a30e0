#!/usr/bin/env bash
# conda-forge's Python for Linux has no `os.copy_file_range`, even where the system supports the call.
#
# Version:   python 3.12.15 from conda-forge, for linux-64.
# Expected:  the function exists with Linux 4.5 and glibc 2.27 or newer, as Python's manual says.
# Behaviour: that is decided when Python is built, and this build lacks it. The same process can make
#            the call through ctypes. Only with that call does a network file system copy on the server.
# Output:
#     os.copy_file_range exists: False
#     bytes copied through the C library: 5
#
# The tests of the mount therefore use ctypes: see tests/e2e/harness/calls.py. Needs micromamba. Fails if
# the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
micromamba create --quiet --yes --prefix "$work/env" --channel conda-forge python=3.12.15 >/dev/null
cd "$work"
printf hello >source

env/bin/python - <<'PYTHON'
import ctypes, os

exists = hasattr(os, "copy_file_range")
print("os.copy_file_range exists:", exists)
with open("source") as source, open("target", "w") as target:
    call = ctypes.CDLL(None).copy_file_range
    copied = call(source.fileno(), None, target.fileno(), None, ctypes.c_size_t(5), 0)
print("bytes copied through the C library:", copied)
assert (exists, copied) == (False, 5)
PYTHON
