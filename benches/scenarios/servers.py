"""Samba and NFS

One client writes a large file and reads it back, through a server on a mount of three nodes. The same
server on ext4, and `dd` directly on the mount, are there for comparison. Each file is read through a new
mount, or after the caches were dropped.

The NFS server with its mount, and the NFS client, run in two guests of user-mode Linux. Those are much slower
than the host, so compare only the figures of one row.
"""

import contextlib

from bench import seconds_of
from e2e.harness import MIB, Mount, provide, run, write_random
from e2e.servers.lan import Lan
from e2e.servers.nfs import EXPORT, Client, Server
from e2e.servers.samba import Samba

SIZE_MIB = 256
ON_DFS, ON_EXT4, DIRECT = "on dfs", "on ext4", "directly on the mount"


def start_cluster(bench):
    lan = bench.enter_context(Lan())
    cluster = bench.enter_context(lan.cluster(bench.binary))
    cluster.dfs("mkdir", "/share")
    cluster.dfs("chmod", "777", "/share")
    return lan, cluster


def samba(bench):
    lan, cluster = start_cluster(bench)
    mib = bench.scaled(SIZE_MIB)
    mount = bench.enter_context(contextlib.closing(Mount(cluster, "/share", ["--allow-other", "--strict"])))
    bench.disk.chmod(0o777)
    copy = bench.memory / "copy"

    def dd(source, target):
        return seconds_of(run, "dd", f"if={source}", f"of={target}", "bs=1M")

    def smbclient(share, command):
        with Samba(lan, dfs=mount.path, local=bench.disk) as server:
            return seconds_of(server.run, "smbclient", share, "--command", command)

    for column, share in (DIRECT, None), (ON_DFS, "dfs"), (ON_EXT4, "local"):
        # New content each time, because the cluster stores equal chunks once.
        source = write_random(bench.memory / "source", mib * MIB)
        mount.restart()
        seconds = smbclient(share, f"put {source} file") if share else dd(source, mount.path / "direct")
        bench.record(f"Samba: write {mib} MiB", seconds, "s", column)
        mount.restart()
        seconds = smbclient(share, f"get file {copy}") if share else dd(mount.path / "direct", copy)
        bench.record(f"Samba: read {mib} MiB", seconds, "s", column)
        run("cmp", source, copy)
        copy.unlink()


def nfs(bench):
    lan, cluster = start_cluster(bench)
    mib = bench.scaled(SIZE_MIB)
    provide("need", "mkfs.ext4", "e2fsprogs")
    run("mkfs.ext4", "-q", bench.disk / "ext4", f"{2 * mib + 64}M")
    server = bench.enter_context(contextlib.closing(Server(lan, "192.0.2.2", disk=bench.disk / "ext4")))
    client = bench.enter_context(contextlib.closing(Client(lan)))
    server.serve(cluster, "/share")
    client.set_up()

    def measure(column, guest, directory, empty_server_caches):
        guest.sh(f"head -c {mib}M /dev/urandom >/run/source")
        guest.sh("seq 100000 >first", directory)  # The mount's first commit is slow.
        seconds = seconds_of(guest.sh, f"dd if=/run/source of={guest.port} bs=1M conv=fsync", directory)
        bench.record(f"NFS: write {mib} MiB", seconds, "s", column)
        guest.sh("rm /run/source")
        empty_server_caches()
        guest.sh(f"head -c 1 first; stat {guest.port}", directory)  # Waits for the server's grace period.
        guest.drop_caches()
        seconds = seconds_of(guest.sh, f"dd if={guest.port} of=/dev/null bs=1M", directory)
        bench.record(f"NFS: read {mib} MiB", seconds, "s", column)

    measure(DIRECT, server, EXPORT, server.restart)
    measure(ON_DFS, client, client.mount(server, "4.2"), server.restart)
    client.sh("umount /mnt")
    server.stop_nfsd()
    server.stop_mount()
    server.sh(f"mount /dev/ubda {EXPORT}")
    server.start_nfsd()
    measure(ON_EXT4, client, client.mount(server, "4.2"), server.drop_caches)


PARTS = [samba, nfs]
