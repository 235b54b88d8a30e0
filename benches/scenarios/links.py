"""Full links

Every link of [the rack](#on-a-rack) carries 200 Mbit/s in each direction. A port of the switch has a queue
of 5 ms, and a machine's own device one of 50 ms. Shaping splits every send into single packets, so a put of
three copies also keeps two cores more than half busy, and its times vary.

- A time is a multiple of the ideal, which is the payload at the rate of the client's link. At an MTU of
  1,500, headers make 1.05 the least. The small files have a median size of 13 KiB.
- In parentheses is what all four machines sent, as a multiple of the payload. It includes the copies that
  follow the acknowledgement. The least is 3.15 for a put of three copies, and 1.05 for a get.
- The TCP flow uses Cubic. It runs between the client and the third host, in the direction of a large
  file's transfer, and starts first. Its figure is the share of the link that it keeps.
- Elections are the new Raft terms during all rounds. No node fails, so there should be none.
"""

import contextlib
import re
import sys
import time

from bench import once, seconds_of, source_tree_sizes, write_tree
from e2e.harness import MIB, REPOSITORY, run, running, until
from network import CLIENT, HOSTS, SWITCH, address
from peers.dfs import Dfs, DfsErasureCoded
from peers.minio import MinioWithTls

MACHINES = [CLIENT, *HOSTS]
MBITS = 200
BYTES_PER_SECOND = MBITS * 125_000
# What passes at once: a millisecond of the rate, which is small against the queues.
BURST_BYTES = BYTES_PER_SECOND // 1000
PORT_QUEUE_MS = 5
# A machine makes its senders wait, where a switch drops their packets.
DEVICE_QUEUE_MS = 50
# Eight seconds at the rate, so that the start of a client counts little.
PAYLOAD_MIB = 192
# These sizes have a median of 13 KiB and a mean of 40 KiB.
SMALL_LOG_MEDIAN = 9.5
SMALL_FILES_PER_MIB = 25
# The links are idle if they carry less in a second. Heartbeats stay far below it.
IDLE_BYTES = BYTES_PER_SECOND // 50
FLOW_PORT = 5001


def sent_bytes(rack):
    return sum(rack.sent_bytes(machine, "eth0") for machine in MACHINES)


def wait_until_idle(rack):
    def is_idle():
        before = sent_bytes(rack)
        time.sleep(1)
        return sent_bytes(rack) - before < IDLE_BYTES

    until(is_idle, "the links are idle", 300)


@contextlib.contextmanager
def tcp_flow(system, sender, receiver):
    """Yields a function that returns how many bytes have arrived, once the flow has left its slow start."""

    def start(role, machine):
        program = [sys.executable, REPOSITORY / "benches/tcp_flow.py", role, address(receiver), FLOW_PORT]
        return running(*system.rack.launcher(machine), *program, log=system.dir / "flow.log")

    def sockets(state):
        return system.run(receiver, f"ss -Htin state {state} sport = :{FLOW_PORT}").stdout

    def received_bytes():
        return sum(map(int, re.findall(r"bytes_received:(\d+)", sockets("established"))))

    with start("receive", receiver):
        until(lambda: sockets("listening"), "the receiver listens")
        with start("send", sender):
            until(lambda: received_bytes() > BYTES_PER_SECOND, "the flow has run for a second")
            yield received_bytes


def round_trip(bench, client, name, sizes):
    """Yields the verb and the function of a put and then of a get. Compares the files afterwards."""
    source = write_tree(bench.memory / "source", sizes, per_directory=50)
    copy = bench.memory / "copy"
    yield "put", lambda: client.put(source, name)
    yield "get", lambda: client.get(name, copy)
    run("diff", "-rq", source, copy)
    run("rm", "-r", source, copy)


def measure_alone(system, row, transfer, payload_bytes):
    before = sent_bytes(system.rack)
    seconds = seconds_of(transfer)
    wait_until_idle(system.rack)
    system.bench.record(row, seconds * BYTES_PER_SECOND / payload_bytes, "×", "time over the ideal")
    system.bench.record(row, (sent_bytes(system.rack) - before) / payload_bytes, "×", "sent over the payload")


def measure_beside_flow(system, verb, transfer):
    ends = (CLIENT, HOSTS[-1]) if verb == "put" else (HOSTS[-1], CLIENT)
    with tcp_flow(system, *ends) as received_bytes:
        before = received_bytes()
        start = time.monotonic()
        transfer()
        rate = (received_bytes() - before) / (time.monotonic() - start)
    wait_until_idle(system.rack)
    system.bench.record(f"one TCP flow beside a {verb}", 100 * rate / BYTES_PER_SECOND, "%", "share")


@contextlib.contextmanager
def counting_elections(system):
    def terms():
        return {shard["shard"]: shard["term"] for shard in system.cluster.json("status")["shards"]}

    before = terms()
    yield
    after = terms()
    system.bench.record("elections", sum(after[shard] - term for shard, term in before.items()))


@once
def transfers(bench):
    system = (bench.peer or Dfs)(bench)
    client = system.client()
    for machine in MACHINES:
        system.rack.limit(machine, "eth0", MBITS, BURST_BYTES, DEVICE_QUEUE_MS)
        system.rack.limit(SWITCH, f"port{machine}", MBITS, BURST_BYTES, PORT_QUEUE_MS)
    wait_until_idle(system.rack)
    mib = bench.scaled(PAYLOAD_MIB)
    small_files = mib * SMALL_FILES_PER_MIB
    with counting_elections(system) if isinstance(system, Dfs) else contextlib.nullcontext():
        for number in range(bench.rounds):
            small_sizes = source_tree_sizes(small_files, number, SMALL_LOG_MEDIAN)
            for label, name, sizes in [
                (f"{mib:,} MiB", "large", [mib * MIB]),
                (f"{mib:,} × 1 MiB", "medium", [MIB] * mib),
                (f"{small_files:,} small files", "small", small_sizes),
            ]:
                for verb, transfer in round_trip(bench, client, f"{name}{number}", sizes):
                    measure_alone(system, f"{verb} {label}", transfer, sum(sizes))
            for verb, transfer in round_trip(bench, client, f"shared{number}", [mib * MIB]):
                measure_beside_flow(system, verb, transfer)


PARTS = [transfers]
PEERS = [DfsErasureCoded, MinioWithTls]
