"""An upload and a TCP flow with Cubic share a slow link, and neither starves the other.

The queue is on a router between the two hosts. Linux keeps a TCP flow from filling a queue of its own host.
"""

import contextlib
import os
import sys
from pathlib import Path

import pytest

from e2e.harness import MIB, Cluster, run, running, sh, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

RECEIVER = "10.0.2.2"
LINK_MBIT = 20
# About 3 s and 20 s of the link.
WARM_UP_BYTES = 8 * MIB
MEASURED_BYTES = 48 * MIB
SHARE_MIN = 0.1

TCP_SINK = """
import socket, sys
server = socket.create_server(("", 9000))
with open(sys.argv[1], "wb") as file:
    connection, _ = server.accept()
    while data := connection.recv(65536):
        file.write(data)
"""
TCP_SOURCE = """
import socket, sys
connection = socket.socket()
connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
connection.connect((sys.argv[1], 9000))
while True:
    connection.sendall(bytes(65536))
"""


@pytest.fixture(params=["5ms", "100ms"])
def hosts(request):
    """The launchers of a sender and a receiver. The parameter is the length of the router's queue."""
    sender, router, receiver = (f"dfs-fairness-{os.getpid()}-{number}" for number in range(3))
    with contextlib.ExitStack() as stack:
        for name in sender, router, receiver:
            if run("sh", "-c", f"tc -V && ip netns add {name}", status=None).returncode != 0:
                pytest.skip("no network namespaces, or no iproute2")
            stack.callback(run, "ip", "netns", "delete", name)
        for net, host in enumerate([sender, receiver], 1):
            sh(f"""
                ip -n {router} link add port{net} up type veth peer name eth0 netns {host}
                ip -n {router} address add 10.0.{net}.1/24 dev port{net}
                ip -n {host} address add 10.0.{net}.2/24 dev eth0
                ip -n {host} link set lo up
                ip -n {host} link set eth0 gso_max_segs 1 up
                ip -n {host} route add default via 10.0.{net}.1
            """)
        sh(f"""
            ip netns exec {router} sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
            tc -n {router} qdisc add dev port2 root tbf rate {LINK_MBIT}mbit burst 16k latency {request.param}
        """)
        yield [["ip", "netns", "exec", host] for host in (sender, receiver)]


def received_bytes(process):
    """Returns the bytes that have arrived in the network namespace of a process."""
    return int(Path(f"/proc/{process.pid}/net/dev").read_text().partition("eth0:")[2].split()[0])


@pytest.mark.parametrize("congestion", ["loss-tolerant", "cubic"])
def test_an_upload_shares_a_link_with_tcp(hosts, congestion, tmp_path):
    sender, receiver = hosts
    source = tmp_path / "source"
    source.write_bytes(os.urandom(2 * MEASURED_BYTES))
    sink = tmp_path / "sink"
    log = tmp_path / "log"
    with Cluster(os.environ["DFS"], launcher=sender) as cluster, contextlib.ExitStack() as stack:

        def start(*command):
            return stack.enter_context(running(*command, log=log, env=cluster.env))

        def tcp_share(of_bytes):
            """Waits until the link has carried that much, and returns the share of TCP's payload."""
            tcp_before = sink.stat().st_size
            before = received_bytes(node.process)
            until(lambda: received_bytes(node.process) - before >= of_bytes, "the link is busy", 120)
            return (sink.stat().st_size - tcp_before) / (received_bytes(node.process) - before)

        cluster.env["DFS_CONGESTION"] = congestion
        node = cluster.add_node(host=RECEIVER, launcher=receiver, gateways=False)
        start(*receiver, sys.executable, "-c", TCP_SINK, sink)
        until(sink.exists, "the sink listens")
        start(*sender, sys.executable, "-c", TCP_SOURCE, RECEIVER)
        upload = start(*cluster.command("put", source, "/file"))
        tcp_share(WARM_UP_BYTES)
        share = tcp_share(MEASURED_BYTES)
        assert upload.poll() is None, log.read_text()
    print(f"TCP has {share:.0%} of the link")
    assert SHARE_MIN < share < 1 - SHARE_MIN
