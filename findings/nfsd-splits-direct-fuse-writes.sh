#!/usr/bin/env bash
# The kernel's NFS server sends one WRITE to a FUSE file system in requests of at most a page, if that has
# opened the file with FOPEN_DIRECT_IO.
#
# Version:   Linux 6.1 (Debian 12's user-mode-linux 6.1um4+b13).
# Expected:  Direct I/O passes a write on in one piece, up to `max_write`, as it does for a program.
# Behaviour: That holds for a program. From the NFS server, each page of its receive buffer becomes a
#            request. Through the page cache, the same write is one request.
# Output:
#     program, page cache: 1 request for 64 KiB
#     NFS server, page cache: 1 request for 64 KiB
#     program, direct: 1 request for 64 KiB
#     NFS server, direct: 17 requests for 64 KiB
#
# dfs never uses direct I/O for the NFS server (src/gateway/fuse/files/open/mod.rs). Needs Debian 12 on
# x86-64, python3 and kmod. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd "$work" && apt-get download -qq user-mode-linux=6.1um4+b13 && dpkg -x ./*.deb .)
mkdir "$work/lib" "$work/mnt"
ln -s ../usr/lib/uml/modules "$work/lib/modules"
depmod --basedir "$work" "$(ls "$work/lib/modules")"

cat >"$work/guest.py" <<'PYTHON'
import ctypes, errno, fcntl, os, socket, socketserver, struct, sys, threading

LOOKUP, FORGET, GETATTR, OPEN, WRITE, RELEASE, INIT = 1, 2, 3, 14, 16, 18, 26
FILES = {b"cached": 2, b"direct": 3}
DATA = bytes(64 << 10)
mount, device, writes = sys.argv[1], os.open("/dev/fuse", os.O_RDWR), []


def attributes(node):
    return struct.pack("6Q10I", node, *[0] * 8, 0o40777 if node == 1 else 0o100666, 1, *[0] * 5)


def serve():
    """A directory with two files that discard what is written."""
    while True:
        request = os.read(device, 2 << 20)
        opcode, unique, node = struct.unpack_from("=IQQ", request, 4)
        status, body = 0, b""
        if opcode == INIT:  # With FUSE_BIG_WRITES and FUSE_MAX_PAGES.
            body = struct.pack("4I2H2IH34x", 7, 31, 0, 1 << 5 | 1 << 22, 0, 0, 1 << 20, 1, 256)
        elif opcode == LOOKUP:
            found = FILES[request[40:-1]]
            body = struct.pack("4Q8x", found, 0, 99, 99) + attributes(found)
        elif opcode == GETATTR:
            body = struct.pack("Q8x", 99) + attributes(node)
        elif opcode == OPEN:
            body = struct.pack("QI4x", 0, node == FILES[b"direct"])
        elif opcode == WRITE:
            writes.extend(struct.unpack_from("I", request, 56))
            body = struct.pack("I4x", writes[-1])
        elif opcode != RELEASE:
            status = -errno.ENOSYS
        if opcode != FORGET:
            os.write(device, struct.pack("IiQ", 16 + len(body), status, unique) + body)


class Rpcbind(socketserver.BaseRequestHandler):
    """Accepts each registration."""

    def handle(self):
        while call := self.request.recv(4096):
            self.request.sendall(struct.pack(">I4sI16xI", 1 << 31 | 28, call[4:8], 1, 1))


def tell_kernel(path, line):
    file = os.open(f"/proc/{path}", os.O_RDWR)
    os.write(file, f"{line}\n".encode())
    return file


def opaque(data):
    return struct.pack(">I", len(data)) + data + bytes(-len(data) % 4)


def nfs3(procedure, arguments):
    """Makes a call as root, and returns the result after its status."""
    call = struct.pack(">7I", procedure, 0, 2, 100003, 3, procedure, 1) + opaque(bytes(20)) + bytes(8) + arguments
    with socket.create_connection(("127.0.0.1", 2049)) as server:
        server.sendall(struct.pack(">I", 1 << 31 | len(call)) + call)
        reply = server.recv(4096)
    assert reply[12:32] == bytes(20), reply
    return reply[32:]


options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other".encode()
assert ctypes.CDLL(None).mount(b"test", mount.encode(), b"fuse", 0, options) == 0
threading.Thread(target=serve, daemon=True).start()
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH22x", b"lo", 1))  # Brings the interface up.

# This does the work of rpcbind, rpc.nfsd and rpc.mountd. The flags are insecure, no_subtree_check and fsid.
threading.Thread(target=socketserver.ThreadingTCPServer(("127.0.0.1", 111), Rpcbind).serve_forever).start()
forever = 2**31 - 1
tell_kernel("fs/nfsd/versions", "-4")
tell_kernel("fs/nfsd/portlist", "tcp 2049")
tell_kernel("fs/nfsd/threads", "1")
tell_kernel("net/rpc/auth.unix.ip/channel", f"nfsd 127.0.0.1 {forever} all")
tell_kernel("net/rpc/nfsd.export/channel", f"all {mount} {forever} {0x2402} 0 0 1")
tell_kernel("net/rpc/nfsd.fh/channel", rf"all 1 \x01000000 {forever} {mount}")
root = bytes.fromhex(os.read(tell_kernel("fs/nfsd/filehandle", f"all {mount} 64"), 999).decode()[2:])


def report(writer, name):
    assert sum(writes) == len(DATA)
    way = "direct" if name == b"direct" else "page cache"
    print(f"result: {writer}, {way}: {len(writes)} request{'s' * (len(writes) > 1)} for 64 KiB", flush=True)
    writes.clear()


for name in FILES:
    os.write(os.open(f"{mount}/{name.decode()}", os.O_WRONLY), DATA)
    report("program", name)
    found = nfs3(3, opaque(root) + opaque(name))
    handle = found[4 : 4 + found[3]]
    nfs3(7, opaque(handle) + struct.pack(">QII", 0, len(DATA), 0) + opaque(DATA))
    report("NFS server", name)
tell_kernel("sysrq-trigger", "o")  # Powers off.
PYTHON

cat >"$work/init" <<INIT
#!/bin/sh
export PATH='$PATH'
mount -t proc proc /proc
modprobe -a -d $work fuse nfsd
mount -t nfsd nfsd /proc/fs/nfsd
$(python3 -c 'import sys; print(sys.executable)') $work/guest.py $work/mnt
INIT
chmod +x "$work/init"
TMPDIR=/dev/shm setsid -w timeout -s KILL 60 "$work/usr/bin/linux.uml" mem=512M rootfstype=hostfs rw \
    "init=$work/init" "uml_dir=$work" quiet con=null con0=null,fd:1 </dev/null 2>&1 | cat >"$work/console" || true
tr -d '\r' <"$work/console" | sed -n 's/^result: //p' | tee "$work/output"
sed -n 's/^#     \([a-zA-Z]\)/\1/p' "$0" | diff - "$work/output" || { tail -n 30 "$work/console"; exit 1; }
