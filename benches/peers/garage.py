"""Garage with three copies, told to sync contents and names."""

import re
import secrets

from e2e.harness import stores
from network import HOSTS, address

from .system import Rclone, System

SETTINGS = """\
replication_factor = 3
db_engine = "lmdb"
metadata_dir = "{directory}/metadata"
metadata_fsync = true
data_dir = "{directory}/data"
data_fsync = true
rpc_secret = "{secret}"
rpc_bind_addr = "{address}:3901"
rpc_public_addr = "{address}:3901"

[s3_api]
s3_region = "us-east-1"
api_bind_addr = "{address}:3900"
"""


class Garage(System):
    title = "Garage"
    conda_package = stores.GARAGE

    def start(self):
        secret = secrets.token_hex(32)
        for host in HOSTS:
            settings = SETTINGS.format(directory=self.dir / str(host), secret=secret, address=address(host))
            (self.dir / f"{host}.toml").write_text(settings)
            self.serve(host, host, f"garage --config {host}.toml server")
        for host in HOSTS:
            self._garage("status", host)
            node = self._garage("node id --quiet", host)
            if host != 1:
                self._garage(f"node connect {node}")
            self._garage(f"layout assign --zone rack --capacity 50G {node.partition('@')[0]}")
        self._garage("layout apply --version 1")

    def client(self):
        key = dict(re.findall(r"(Key ID|Secret key):\s+(\S+)", self._garage("key create bench")))
        self._garage("key allow --create-bucket bench")
        return Rclone(self, f"{address(1)}:3900", key["Key ID"], key["Secret key"])

    def _garage(self, command, host=1):
        return self.eventually(host, f"garage --config {host}.toml {command}")
