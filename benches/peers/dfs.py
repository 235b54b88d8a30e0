"""dfs with its default settings, which sync every change."""

import contextlib

from bench import DFS
from e2e.harness import Mount

from .system import Rclone, System


class Dfs(System):
    title = DFS
    gateways = False

    def start(self):
        self.cluster = self.rack.cluster(gateways=self.gateways)
        self.servers = [node.process for node in self.cluster.nodes]

    def client(self):
        return CommandLine(self.cluster)

    @contextlib.contextmanager
    def mounted(self):
        with contextlib.closing(Mount(self.cluster)) as mount:
            mount.start()
            yield mount.path
            assert mount.stop() == 0, mount.log()


class DfsErasureCoded(Dfs):
    title = "dfs 2+1"

    def start(self):
        super().start()
        self.cluster.dfs("policy", "set", "/", "--ec", "2+1")


class DfsThroughS3(Dfs):
    title = "dfs through S3"
    gateways = True

    def client(self):
        key = self.cluster.key()
        return Rclone(self, self.cluster.nodes[0].s3_address, key.access_key, key.secret_key)


class CommandLine:
    def __init__(self, cluster):
        self.cluster = cluster

    def put(self, local, name):
        self.cluster.dfs("put", "-r", local, f"/{name}")

    def get(self, name, local):
        self.cluster.dfs("get", "-r", f"/{name}", local)

    def list(self, name):
        self.cluster.dfs("ls", "-lR", f"/{name}")

    def remove(self, name):
        self.cluster.dfs("rm", "-r", f"/{name}")
