#!/usr/bin/env bash
# Linux repeats most system calls once after ESTALE. It does not repeat mkdir, mknod, symlink or link if
# the error comes from the LOOKUP of the name that they create.
#
# Version:   Linux 7.3.
# Expected:  One ESTALE, from whichever request, makes the kernel resolve the path again, unseen by the
#            program.
# Behaviour: That holds for the LOOKUP of stat, open and unlink, and for MKDIR itself. The LOOKUP before
#            MKDIR, MKNOD or SYMLINK passes its ESTALE to the program.
# Output:
#     stat, ESTALE from LOOKUP: repeated
#     open, ESTALE from LOOKUP: repeated
#     unlink, ESTALE from LOOKUP: repeated
#     mkdir, ESTALE from MKDIR: repeated
#     mkdir, ESTALE from LOOKUP: not repeated
#     mkfifo, ESTALE from LOOKUP: not repeated
#     symlink, ESTALE from LOOKUP: not repeated
#
# dfs answers the lookup of a free name in a directory that has moved with ENOENT, and the request that
# follows with ESTALE (src/gateway/fuse/inodes/fetch.rs). Needs python3 and root. Fails if the behaviour
# changes.
set -euo pipefail
work=$(mktemp -d)
trap 'umount --lazy "$work/mnt" 2>/dev/null || true; rm -rf "$work"' EXIT
mkdir "$work/mnt"

cat >"$work/server.py" <<'PYTHON'
import ctypes, errno, os, struct, sys, threading

OPCODES = {1: "LOOKUP", 2: "FORGET", 9: "MKDIR", 26: "INIT", 42: "FORGET"}
mount, device, stale = sys.argv[1], os.open("/dev/fuse", os.O_RDWR), set()


def send(unique, status, body=b""):
    os.write(device, struct.pack("IiQ", 16 + len(body), status, unique) + body)


def serve():
    """An empty directory in which nothing can be created. Each request in `stale` fails once."""
    while True:
        opcode, unique = struct.unpack_from("=IQ", os.read(device, 1 << 20), 4)
        request = OPCODES.get(opcode)
        if request in stale:
            stale.remove(request)
            send(unique, -errno.ESTALE)
        elif request == "INIT":
            send(unique, 0, struct.pack("4I48x", 7, 31, 0, 0))
        elif request != "FORGET":
            send(unique, -errno.ENOENT if request == "LOOKUP" else -errno.EACCES)


options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
assert ctypes.CDLL(None).mount(b"test", mount.encode(), b"fuse", 0, options) == 0
threading.Thread(target=serve, daemon=True).start()
for name, call, request in [
    ("stat", os.stat, "LOOKUP"),
    ("open", open, "LOOKUP"),
    ("unlink", os.unlink, "LOOKUP"),
    ("mkdir", os.mkdir, "MKDIR"),
    ("mkdir", os.mkdir, "LOOKUP"),
    ("mkfifo", os.mkfifo, "LOOKUP"),
    ("symlink", lambda path: os.symlink("target", path), "LOOKUP"),
]:
    stale.add(request)
    try:
        call(f"{mount}/name")
    except OSError as error:
        assert not stale
        print(f"{name}, ESTALE from {request}:", "not repeated" if error.errno == errno.ESTALE else "repeated")
PYTHON

python3 "$work/server.py" "$work/mnt" | tee "$work/output"
sed -n 's/^#     \([a-z]\)/\1/p' "$0" | diff - "$work/output"
