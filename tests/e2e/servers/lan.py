"""A network namespace with a bridge, in which nodes, mounts, Samba and guests reach each other."""

import contextlib
import ctypes
import itertools
import os
import socket
import subprocess

from e2e.harness import Cluster, background, run

NETWORK = "192.0.2.0/24"
HOST = "192.0.2.1"
_CLONE_NEWNET = 0x4000_0000


class Lan(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        # The namespace lasts as long as this process, which ends when its input is closed.
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        # In its own session it survives Ctrl-C, after which the clean-up still needs it.
        holder = self.enter_context(subprocess.Popen(command, start_new_session=True, **pipes))
        assert holder.stdout.readline(), "cannot create a network namespace"
        self._namespace = f"/proc/{holder.pid}/ns/net"
        self._numbers = itertools.count(10)
        self.launcher = ["nsenter", f"--net={self._namespace}"]
        self.ip("link set lo up")
        # A bridge without an address of its own would take that of a port, and change it with the ports.
        self.ip("link add lan address 02:00:00:00:00:01 up type bridge")
        self.ip(f"address add {HOST}/24 dev lan")

    def ip(self, arguments):
        run(*self.launcher, "ip", *arguments.split())

    def new_port(self):
        """Returns the name of a new tap device on the bridge, and an address for the machine behind it."""
        number = next(self._numbers)
        self.ip(f"tuntap add tap{number} mode tap")
        self.ip(f"link set tap{number} master lan up")
        return f"tap{number}", f"192.0.2.{number}"

    def socket(self):
        """Returns a TCP socket in the namespace. Only the thread that creates it enters the namespace."""

        def create():
            with open(self._namespace) as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET) != 0:
                    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            return socket.socket()

        return background(create).result()

    @contextlib.contextmanager
    def cluster(self, binary, nodes=3):
        with Cluster(binary, self.launcher) as cluster:
            cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"  # Every start fills two segments with zeros.
            for _ in range(nodes):
                cluster.add_node(host=HOST, launcher=self.launcher, gateways=False)
            # The health stays yellow, because the nodes share a host.
            is_replicated = lambda status: all(len(it["replicas"]) == nodes for it in status["shards"])
            cluster.wait_for_status(is_replicated, "each shard is on all nodes")
            yield cluster
