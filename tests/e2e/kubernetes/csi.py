"""A CSI client, and the two plugins of `dfs csi` as plain processes."""

import select
import signal
import subprocess

import grpc

from e2e.harness.node import TIMEOUT_SECONDS

from .messages import MESSAGES

DRIVER = "csi.dfs.io"

_IDENTITY_CALLS = {"GetPluginInfo", "GetPluginCapabilities", "Probe"}


def capability(mode="MULTI_NODE_MULTI_WRITER", flags=()):
    """Returns the `VolumeCapability` of a file system with these mount options."""
    return {"mount": {"mount_flags": list(flags)}, "access_mode": {"mode": mode}}


def code_of(call, *args, **fields):
    """Makes a call that must fail, and returns the name of its status code, such as NOT_FOUND."""
    try:
        result = call(*args, **fields)
    except grpc.RpcError as error:
        return error.code().name
    raise AssertionError(f"the call succeeded: {result}")


class Client:
    """Has a method for each call, as in `client.DeleteVolume(volume_id="/volumes/a")`.

    A method takes the request's fields and optionally `seconds`, and returns the response.
    """

    def __init__(self, socket):
        self.socket = socket

    def __getattr__(self, name):
        if f"{name}Request" not in MESSAGES:
            raise AttributeError(name)
        service = (
            "Identity" if name in _IDENTITY_CALLS else "Node" if name.startswith("Node") else "Controller"
        )

        def call(seconds=TIMEOUT_SECONDS, **fields):
            request = MESSAGES[f"{name}Request"](**fields).SerializeToString()
            # A channel for each call has no back-off after a restart. kubelet sends this authority too.
            options = [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
            with grpc.insecure_channel(f"unix://{self.socket}", options) as channel:
                response = channel.unary_unary(f"/csi.v1.{service}/{name}")(request, timeout=seconds)
            return MESSAGES[f"{name}Response"].FromString(response)

        return call


class Plugin(Client):
    """One `dfs csi` process. It keeps its directory and its socket across restarts."""

    def __init__(self, cluster, directory, role, args=(), env=None):
        """`role` is `controller`, which acts as the administrator, or `node`, which has no identity."""
        super().__init__(directory / "csi.sock")
        self.dir, self.log_file = directory, directory / "plugin.log"
        self.state_dir = directory / "state"
        self.process = None
        self.env = cluster.env | (env or {})
        if role == "node":
            self.env["HOME"] = str(directory)
            args = ["--state-dir", self.state_dir, "--node-name", directory.name, *args]
        self.command = cluster.command("csi", role, "--endpoint", f"unix://{self.socket}", *args)

    def start(self):
        """Starts the process and waits for its `ready` line."""
        assert self.process is None, f"{self.socket} is served"
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, stderr=log, env=self.env)
        readable, _, _ = select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)
        line = self.process.stdout.readline().decode() if readable else ""
        if not line.startswith("ready endpoint="):
            self.kill()
            raise AssertionError(f"the plugin is not ready: {line!r}\n{self.log()}")

    def stop(self, signal_number=signal.SIGTERM):
        """Sends the signal, waits for the process to end and returns its exit status."""
        self.process.send_signal(signal_number)
        status = self.process.wait(TIMEOUT_SECONDS)
        self.process.stdout.close()
        self.process = None
        return status

    def kill(self):
        self.stop(signal.SIGKILL)

    def log(self):
        return self.log_file.read_text(errors="replace")
