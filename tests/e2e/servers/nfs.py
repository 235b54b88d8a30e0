"""The kernel's NFS server and client in guests, configured with the files of packaging/nfs/."""

import shlex

from e2e.harness import REPOSITORY, until

from .guest import Guest

FILES = REPOSITORY / "packaging/nfs"
# As in those files.
EXPORT = "/srv/projects"
# The shortest that the kernel allows. After a restart, NFSv4 clients wait for up to that long.
GRACE_SECONDS = 10

_START_RPC = """
    mkdir -p /var/lib/nfs/{sm,sm.bak,nfsdcld} /run/rpc_pipefs /run/rpcbind
    touch /var/lib/nfs/{etab,rmtab}
    mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
    rpcbind
    rpc.statd --no-notify
"""


class Server(Guest):
    """Serves EXPORT at `service_address`, which another server can take over."""

    def __init__(self, lan, service_address, **options):
        super().__init__(lan, **options)
        self.service_address = service_address
        self.log_file_of_mount = self.dir / "mount.log"
        self._mount_command = None

    def set_up(self, squash_root=False):
        exports = (FILES / "dfs.exports").read_text()
        if not squash_root:
            exports = exports.replace("(rw,", "(rw,no_root_squash,")
        self.sh(f"""
            {_START_RPC}
            mkdir {EXPORT}
            echo {shlex.quote(exports)} >/run/exports
            mount --bind /run/exports /etc/exports
            sysctl --quiet --load {FILES}/60-dfs-export.conf
            mount -t nfsd nfsd /proc/fs/nfsd
            nfsdcld --pipefsdir /run/rpc_pipefs
            $(cat /proc/sys/kernel/modprobe) fuse
            # NFSv4.1 clients recover their state only from a server of the same name.
            hostname server
        """)

    def serve(self, cluster, remote, **options):
        """Does all that a new machine needs to export that directory."""
        self.set_up(**options)
        self.use(cluster, remote)
        self.start_mount()
        self.start_nfsd()
        self.take_address()

    def use(self, cluster, remote):
        """Takes the mount's command from the systemd unit."""
        unit = (FILES / "dfs-export.service").read_text()
        command = unit.partition("\nExecStart=")[2].partition("\n")[0]
        for example, actual in {
            "/usr/local/bin/dfs": cluster.binary,
            "/etc/dfs/mount.dfs": cluster.dir / ".config/dfs/identity.dfs",
            "/var/lib/dfs-conflicts": "/run/conflicts",
            " /projects ": f" --log-file {self.log_file_of_mount} {remote} ",
        }.items():
            assert example in command
            command = command.replace(example, str(actual))
        self._mount_command = f"DFS_CONFIG={cluster.env['DFS_CONFIG']} {command}"

    def start_mount(self, *flags):
        self.sh(f"{self._mount_command} {' '.join(flags)}")

    def stop_mount(self, signal="TERM"):
        """Sends the signal, and waits for the process to end."""
        # The guest has no other process with that argument.
        pid = self.sh("pgrep -f -- ' --expor[t] '").strip()
        self.sh(f"kill -{signal} {pid}")
        until(lambda: not self.sh(f"ls -d /proc/{pid} 2>/dev/null", status=None), "the mount has ended", 90)

    def start_nfsd(self):
        times = f"--grace-time {GRACE_SECONDS} --lease-time {GRACE_SECONDS}"
        self.sh(f"exportfs -r; pgrep -x rpc.mountd || rpc.mountd; rpc.nfsd {times} 8")

    def stop_nfsd(self):
        """Does what nfs-server.service does when it stops."""
        self.sh("rpc.nfsd 0; exportfs -au; exportfs -f")

    def restart(self):
        """Restarts the mount and the NFS server, in the order of the systemd units."""
        self.stop_nfsd()
        self.stop_mount()
        self.start_mount()
        self.start_nfsd()

    def take_address(self):
        """Adds the service's address, and announces it to the other machines."""
        self.sh(f"""
            ip address add {self.service_address}/24 dev vec0
            echo 1 >/proc/sys/net/ipv4/conf/vec0/arp_notify
            ip link set vec0 down; ip link set vec0 up
        """)

    def release_address(self):
        self.sh(f"ip address delete {self.service_address}/24 dev vec0")

    def mount_log(self):
        return self.log_file_of_mount.read_text(errors="replace") if self.log_file_of_mount.exists() else ""

    def log(self):
        return super().log() + self.mount_log()


class Client(Guest):
    def set_up(self):
        self.sh(_START_RPC)

    def mount(self, server, version, path="/mnt"):
        # The default is to wait for a minute before a request is sent again.
        options = f"vers={version},hard,timeo=50"
        self.sh(f"mkdir -p {path}; mount -t nfs -o {options} {server.service_address}:{EXPORT} {path}")
        return path

    def start_writeback(self, descriptor):
        """Sends a file's dirty pages to the server, without a commit."""
        sync_file_range_write = 2
        call = f"sync_file_range({descriptor}, 0, 0, {sync_file_range_write})"
        assert self.call(eval, f"__import__('ctypes').CDLL(None).{call}") == 0
