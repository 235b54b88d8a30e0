"""GlusterFS with three replicas and its default settings."""

from e2e.harness import until
from network import HOSTS, address

from .system import System

# glusterd has fixed directories and starts daemons, so each host gets its own mounts and processes.
ISOLATE = "unshare --mount --pid --fork --kill-child --mount-proc"
START_SCRIPT = """\
for directory in /run /var/lib/glusterd /var/log/glusterfs; do
    mount --mkdir -t tmpfs none $directory
done
exec glusterd --no-daemon --log-file=- --xlator-option "management.glusterd-sockfile=$1"
"""


class GlusterFs(System):
    title = "GlusterFS"
    debian_packages = {"glusterd": "glusterfs-server", "gluster": "glusterfs-cli"}

    def start(self):
        (self.dir / "start").write_text(START_SCRIPT)
        for host in HOSTS:
            self.serve(host, host, f"{ISOLATE} sh -e start {self.dir}/{host}.sock")
        for host in HOSTS[1:]:
            self._gluster(f"peer probe {address(host)}")
        bricks = " ".join(f"{address(host)}:{self.dir}/brick{host}" for host in HOSTS)
        self._gluster(f"volume create bench replica 3 {bricks} force")
        self._gluster("volume start bench")
        status = "volume status bench detail --xml"
        until(lambda: self._gluster(status).count("<status>1<") == 3, "all bricks are online", interval=0.5)

    def mount_command(self, path):
        return f"glusterfs --no-daemon --log-file=- --volfile-server={address(1)} --volfile-id=bench {path}"

    def _gluster(self, command):
        flags = f"--mode=script --log-file=cli.log --glusterd-sock={self.dir}/1.sock"
        return self.eventually(1, f"gluster {flags} {command}")
