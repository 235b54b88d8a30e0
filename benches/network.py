"""A simulated rack: three hosts and a client in network namespaces on one bridge. Needs root."""

import os
import re

from e2e.harness import Cluster, provide, run

CLIENT = 0
HOSTS = [1, 2, 3]
SWITCH = "switch"
JUMBO_MTU = 9000


def address(machine):
    return f"10.77.0.{10 + machine}"


class Rack:
    """Machine N has the device `eth0`, whose other end is `portN` on the switch."""

    def __init__(self, bench, mtu=None):
        assert os.geteuid() == 0, "network namespaces need root"
        provide("need", "ip", "iproute2")
        self._bench = bench
        mtu = mtu or bench.mtu
        for machine in [SWITCH, CLIENT, *HOSTS]:
            run("ip", "netns", "add", self._namespace(machine))
            bench.callback(run, "ip", "netns", "delete", self._namespace(machine))
        self.run(SWITCH, f"ip link add name bridge0 mtu {mtu} up type bridge")
        for machine in [CLIENT, *HOSTS]:
            peer = f"peer name eth0 mtu {mtu} netns {self._namespace(machine)}"
            self.run(SWITCH, f"ip link add name port{machine} mtu {mtu} master bridge0 up type veth {peer}")
            self.run(machine, f"ip address add {address(machine)}/24 dev eth0")
            self.run(machine, "ip link set eth0 up")
            self.run(machine, "ip link set lo up")

    def launcher(self, machine):
        """Returns a command that executes its arguments on the machine, under the same process ID."""
        return ["nsenter", f"--net=/run/netns/{self._namespace(machine)}"]

    def run(self, machine, command, **options):
        """Runs a command whose words are separated by spaces. Takes the options of `run`."""
        return run(*self.launcher(machine), *command.split(), **options)

    def limit(self, machine, device, mbits, burst_bytes, queue_ms):
        """Limits the rate at which a device sends. It drops packets that would wait longer than the queue."""
        bucket = f"rate {mbits}mbit burst {burst_bytes} latency {queue_ms}ms"
        self.run(machine, f"tc qdisc replace dev {device} root tbf {bucket}")

    def sent_bytes(self, machine, device):
        """Returns what a limited device has sent, with the headers."""
        return int(re.search(r"Sent (\d+)", self.run(machine, f"tc -s qdisc show dev {device}").stdout)[1])

    def cluster(self, env=None, gateways=False):
        """Starts a dfs node on each host."""
        cluster = self._bench.enter_context(Cluster(self._bench.binary, self.launcher(CLIENT)))
        for host in HOSTS:
            cluster.add_node(env=env, gateways=gateways, host=address(host), launcher=self.launcher(host))
        cluster.wait_until_healthy()
        return cluster

    @staticmethod
    def _namespace(machine):
        return f"dfs-rack-{os.getpid()}-{machine}"
