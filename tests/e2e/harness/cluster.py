"""A cluster of real nodes on loopback, isolated from the user's own configuration."""

import functools
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from . import tls as certificates
from . import wire
from .checks import until
from .node import TIMEOUT_SECONDS, Node

# Settings of the shared cluster.
S3_DOMAIN = "s3.test"
CORS_ORIGIN = "https://app.test"

# Turns automatic shard splits off.
NO_SPLITS = {"DFS_SPLIT_ENTRIES": "0", "DFS_SPLIT_RATE": "0"}

_bucket_numbers = itertools.count(1)


@functools.cache
def _session():
    """One session for all clients, because each session parses the description of the S3 API again."""
    import boto3

    return boto3.Session()


def is_healthy(status):
    """Returns whether the health is green. Ignores disk usage warnings, which add one reason per node."""
    full = [node for node in status["nodes"] if node["state"] in ("warning", "critical")]
    return len(status["reasons"]) == len(full)


@dataclass(frozen=True)
class Key:
    access_key: str
    secret_key: str

    @property
    def bearer(self):
        """The token for the HTTP API."""
        return f"{self.access_key}:{self.secret_key}"


class Cluster:
    """In all methods, `node` is an index into `nodes`, and `key` defaults to `admin_key`."""

    open = []  # The clusters that have not been closed.

    def __init__(self, binary, launcher=()):
        """`launcher` is a command that runs the clients, for example in a network namespace."""
        Cluster.open.append(self)
        self.binary = binary
        self.launcher = list(launcher)
        self.dir = Path(tempfile.mkdtemp(prefix="dfs-cluster-"))
        self.nodes = []
        self.scheme = "http"
        self.ca_file = self.tls_cert = self.tls_key = None
        self.admin_key = None
        self._clients = {}
        # An explicit, empty file keeps dfs from reading /etc/dfs/dfs.toml.
        settings = self.dir / "settings.toml"
        settings.touch()
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "DFS_CONFIG": str(settings)}

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def start(self, nodes=3, tls=False, args=(), env=None, gateways=True):
        """Starts the nodes with extra arguments and environment, and waits until they are healthy."""
        if tls:
            self.scheme = "https"
            self.ca_file = certificates.new_authority(self.dir)
            self.renew_certificate()
            args = [*args, "--tls-cert", self.tls_cert, "--tls-key", self.tls_key]
        for _ in range(nodes):
            self.add_node(args=args, env=env, gateways=gateways)
        if nodes >= 3:  # A smaller cluster is never green.
            self.wait_until_healthy()
        self.admin_key = self.key()

    def add_node(self, **options):
        """Starts a `Node` with these options, and returns it. It joins if it is not the first."""
        join = []
        if self.nodes:
            join = ["--join", self.running[0].listen, "--token", self.token()]
        node = Node(self, len(self.nodes), **options)
        self.nodes.append(node)
        node.start(*join)
        return node

    @property
    def running(self):
        """The nodes that have not been stopped."""
        return [node for node in self.nodes if node.process]

    def close(self):
        """Kills the nodes and removes their data. Fails if one has exited by itself."""
        Cluster.open.remove(self)
        crashed = [node.log()[-4000:] for node in self.running if node.process.poll() is not None]
        for node in self.running:
            node.kill()
        shutil.rmtree(self.dir)
        assert not crashed, "a node has exited:\n" + "\n".join(crashed)

    def renew_certificate(self):
        """Replaces the files of `--tls-cert` and `--tls-key` with a new pair from the same CA."""
        self.tls_cert, self.tls_key = certificates.new_server_certificate(self.dir)

    # --- The command line, as the administrator ---

    def command(self, *args, binary=None):
        """Returns the command line of `dfs ARGS`, which needs the environment `env`."""
        return [*self.launcher, binary or self.binary, *map(str, args)]

    def dfs(self, *args, input=b"", status=0, binary=None):
        """Runs `dfs ARGS` and checks its exit status, unless that is None. Output is bytes."""
        result = subprocess.run(
            self.command(*args, binary=binary),
            input=input,
            capture_output=True,
            env=self.env,
            timeout=5 * TIMEOUT_SECONDS,
        )
        assert status in (None, result.returncode), f"dfs {args}: {result.stderr.decode()}"
        return result

    def json(self, *args, input=b""):
        """Runs `dfs --json ARGS` and returns the parsed output."""
        return json.loads(self.dfs("--json", *args, input=input).stdout)

    def key(self, *args, user=None):
        """Runs `dfs key create ARGS`. Adds the user if it is missing."""
        if user:
            self.dfs("user", "add", user)
            args = [*args, "--user", user]
        created = self.json("key", "create", *args)
        return Key(created["access_key"], created["secret_key"])

    def token(self, *args):
        return self.dfs("token", "create", "-q", *args).stdout.decode().strip()

    def login(self, user):
        """Adds the user if it is missing, and returns the arguments that make a command run as it."""
        identity = ["--identity", self.dir / f"{user}.dfs"]
        self.dfs(*identity, "login", self.running[0].listen, "--token", self.token("--user", user))
        return identity

    def wait_for_status(self, condition, what, seconds=60):
        """Polls until `dfs status` responds and `condition` is true for its JSON."""

        def holds():
            output = self.dfs("--json", "status", status=None).stdout
            return output and condition(json.loads(output))

        until(holds, what, seconds)

    def wait_until_purged(self, seconds=60):
        def is_purged(status):
            return all(shard["deletions"] == 0 for shard in status["shards"])

        self.wait_for_status(is_purged, "the removed trees are purged", seconds)

    def wait_until_healthy(self, seconds=60):
        self.wait_for_status(is_healthy, "the cluster is healthy", seconds)

    def leader(self):
        """Returns the node that leads the shard of `/`."""

        def find():
            shards = self.json("shard", "ls")
            leader = next(shard["leader"] for shard in shards if shard["prefix"] == "/")
            return next((node for node in self.nodes if node.id == leader and node.process), None)

        return until(find, "the shard of / has a leader")

    # --- S3 ---

    def s3(self, node=0, key=None, **config):
        """Returns a boto3 client that does not retry. `config` overrides botocore's `Config`."""
        from botocore.config import Config

        key = key or self.admin_key
        name = (node, key, repr(config))
        if name not in self._clients:
            defaults = {
                "region_name": wire.REGION,
                "retries": {"total_max_attempts": 1},
                "s3": {"addressing_style": "path"},
                "max_pool_connections": 64,
                "proxies": {},
            }
            self._clients[name] = _session().client(
                "s3",
                endpoint_url=self.nodes[node].s3_url,
                aws_access_key_id=key.access_key,
                aws_secret_access_key=key.secret_key,
                verify=str(self.ca_file) if self.ca_file else False,
                config=Config(**(defaults | config)),
            )
        return self._clients[name]

    def bucket(self, key=None):
        """Creates a bucket with a new name, and returns the name."""
        name = f"bucket-{next(_bucket_numbers)}"
        self.s3(self.running[0].index, key).create_bucket(Bucket=name)
        return name

    def raw(self, method, target, body=b"", headers=None, **options):
        """Sends a signed S3 request and returns its `Response`. See `start_raw`."""
        return wire.exchange(self.start_raw(method, target, body, headers, **options), method, body)

    def start_raw(self, method, target, body=b"", headers=None, node=0, key=None, signed=True):
        """Sends only the head of an S3 request that is signed for `body`, and returns the socket.

        `target` is the path and query, already percent-encoded; it is sent unchanged. `headers`
        may override Host, Content-Length and x-amz-content-sha256, or omit the first two with None.
        """
        node = self.nodes[node]
        headers = wire.with_defaults(headers, node.s3_address, method, body)
        if signed:
            headers = wire.sign(key or self.admin_key, method, target, headers, body)
        connection = node.connect(node.s3_address)
        connection.sendall(wire.request_head(method, target, headers))
        return connection

    # --- The HTTP API ---

    def api(self, method, target, body=b"", headers=None, **options):
        """Sends a request to the HTTP API and returns its `Response`. A dict or list goes as JSON."""
        if isinstance(body, (dict, list)):
            body = json.dumps(body).encode()
            headers = {"content-type": "application/json"} | (headers or {})
        return wire.exchange(self.start_api(method, target, body, headers, **options), method, body)

    def start_api(self, method, target, body=b"", headers=None, node=0, key=None):
        """Like `start_raw`, with a bearer token. The header `Authorization: None` omits it."""
        node, key = self.nodes[node], key or self.admin_key
        bearer = {"authorization": f"Bearer {key.bearer}"}
        headers = wire.with_defaults(bearer | (headers or {}), node.http_address, method, body)
        connection = node.connect(node.http_address)
        connection.sendall(wire.request_head(method, target, headers))
        return connection
