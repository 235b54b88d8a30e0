#!/usr/bin/env bash
# Linux's FUSE ends a read at an outdated size if an invalidation arrives during its GETATTR, and sends
# no FSYNC after a write with O_SYNC to a file that was opened with FOPEN_DIRECT_IO.
#
# Version:   Linux 7.3.
# Expected:  1. With AUTO_INVAL_DATA a read first asks for expired attributes, and reads up to the
#               size in the reply. An invalidation makes the kernel's knowledge fresher, never older.
#            2. Each write with O_SYNC is followed by FSYNC.
# Behaviour: 1. If NOTIFY_INVAL_INODE comes between the request and its reply, the kernel ignores the
#               reply and does not ask again. The read is short, without an error.
#            2. That holds only for a write through the page cache. A direct one just has the flag.
# Output:
#     grown from 4 to 10 bytes: read 10
#     the same, invalidated during GETATTR: read 4
#     O_SYNC write through the page cache: WRITE FSYNC
#     O_SYNC write with FOPEN_DIRECT_IO: WRITE
#
# dfs invalidates each change only once (src/gateway/fuse/files/follow.rs), and commits within such a
# WRITE (src/gateway/fuse/files/io.rs). Needs python3 and root. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'umount --lazy "$work/mnt" 2>/dev/null || true; rm -rf "$work"' EXIT
mkdir "$work/mnt"

cat >"$work/server.py" <<'PYTHON'
import ctypes, errno, os, struct, sys, threading

LOOKUP, FORGET, GETATTR, OPEN, READ, WRITE, FSYNC, INIT, BATCH_FORGET = 1, 2, 3, 14, 15, 16, 20, 26, 42
AUTO_INVAL_DATA, NOTIFY_INVAL_INODE, FOPEN_DIRECT_IO = 1 << 12, 2, 1
NODES = {b"grown": 2, b"invalidated": 3, b"cached": 4, b"direct": 5}
mount, device, seen = sys.argv[1], os.open("/dev/fuse", os.O_RDWR), []


def send(unique, status, body=b""):
    os.write(device, struct.pack("IiQ", 16 + len(body), status, unique) + body)


def attributes(node, size):
    mode = 0o40755 if node == 1 else 0o100644
    return struct.pack("6Q10I", node, size, 0, 0, 0, 0, 0, 0, 0, mode, 1, 0, 0, 0, 0, 0)


def serve():
    while True:
        request = os.read(device, 1 << 20)
        (opcode, unique, node), body = struct.unpack_from("=IQQ", request, 4), request[40:]
        if opcode == INIT:
            send(unique, 0, struct.pack("4I48x", 7, 31, 0, AUTO_INVAL_DATA))
        elif opcode == LOOKUP:
            node = NODES[body.rstrip(b"\0")]
            send(unique, 0, struct.pack("4Q2I", node, 0, 60, 0, 0, 0) + attributes(node, 4))
        elif opcode == GETATTR:
            if node == NODES[b"invalidated"]:
                send(0, NOTIFY_INVAL_INODE, struct.pack("Qqq", node, -1, 0))
            send(unique, 0, bytes(16) + attributes(node, 10))
        elif opcode == OPEN:
            send(unique, 0, struct.pack("QII", 0, FOPEN_DIRECT_IO * (node == NODES[b"direct"]), 0))
        elif opcode == READ:
            send(unique, 0, b"0123456789"[struct.unpack_from("Q", body, 8)[0] :])
        elif opcode == WRITE:
            seen.append("WRITE")
            send(unique, 0, body[16:20] + bytes(4))
        elif opcode == FSYNC:
            seen.append("FSYNC")
            send(unique, 0)
        elif opcode not in (FORGET, BATCH_FORGET):
            send(unique, -errno.ENOSYS)


options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
assert ctypes.CDLL(None).mount(b"test", mount.encode(), b"fuse", 0, options) == 0
threading.Thread(target=serve, daemon=True).start()
for name, case in [("grown", "grown from 4 to 10 bytes"), ("invalidated", "the same, invalidated during GETATTR")]:
    fd = os.open(f"{mount}/{name}", os.O_RDONLY)
    print(f"{case}: read {len(os.read(fd, 100))}")
    os.close(fd)
for name, case in [("cached", "through the page cache"), ("direct", "with FOPEN_DIRECT_IO")]:
    fd = os.open(f"{mount}/{name}", os.O_WRONLY | os.O_SYNC)
    seen.clear()
    os.write(fd, b"x")
    print(f"O_SYNC write {case}:", *seen)
    os.close(fd)
PYTHON

python3 "$work/server.py" "$work/mnt" | tee "$work/output"
sed -n 's/^#     \([a-zO]\)/\1/p' "$0" | diff - "$work/output"
