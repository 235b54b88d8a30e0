"""The kernel's NFS server and client in guests, configured with the files of packaging/nfs/."""

import os
import shlex
import signal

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
        self._mount_command = self._mount_pid = None

    def set_up(self):
        # The tests run as root.
        exports = (FILES / "dfs.exports").read_text().replace("(rw,", "(rw,no_root_squash,")
        self.sh(f"""
            {_START_RPC}
            mkdir {EXPORT}
            echo {shlex.quote(exports)} >/run/exports
            mount --bind /run/exports /etc/exports
            # Debian's settings make the server look up each user's groups, and it has no users.
            touch /run/nfs.conf
            mount --bind /run/nfs.conf /etc/nfs.conf
            sysctl --quiet --load {FILES}/60-dfs-export.conf
            mount -t nfsd nfsd /proc/fs/nfsd
            nfsdcld --pipefsdir /run/rpc_pipefs
            $(cat /proc/sys/kernel/modprobe) fuse
            # NFSv4.1 clients recover their state only from a server of the same name.
            hostname server
        """)

    def serve(self, cluster, remote):
        """Does all that a new machine needs to export that directory."""
        self.set_up()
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

    def start_mount(self):
        self.sh(self._mount_command)
        self._mount_pid = int(self.sh("pgrep -f -- ' --daemo[n] '"))

    def stop_mount(self, sig=signal.SIGTERM):
        """Sends the signal, and waits for the process to end."""
        self.call(os.kill, self._mount_pid, sig)
        until(lambda: not self.call(os.path.exists, f"/proc/{self._mount_pid}"), "the mount has ended", 90)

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

    def mount_log(self):
        return self.log_file_of_mount.read_text(errors="replace") if self.log_file_of_mount.exists() else ""

    def log(self):
        return super().log() + self.mount_log()


class Client(Guest):
    def set_up(self):
        self.sh(_START_RPC)

    def mount(self, server, version, path="/mnt", *options):
        # The default is to wait for a minute before a request is sent again.
        options = ",".join([f"vers={version}", "hard", "timeo=50", *options])
        self.sh(f"mkdir -p {path}; mount -t nfs -o {options} {server.service_address}:{EXPORT} {path}")
        return path
