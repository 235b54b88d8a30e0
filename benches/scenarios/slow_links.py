"""Slow links

The client's link to [the rack](#on-a-rack) has a limited rate and a queue of 200 ms. At an MTU of 1,500,
headers limit a transfer to 0.95 of that rate.
"""

import re

from bench import once, seconds_of
from e2e.harness import run, write_random
from network import CLIENT, SWITCH, Rack

# The machine and the device that send the payload of each verb.
SENDERS = {"put": (CLIENT, "eth0"), "get": (SWITCH, f"port{CLIENT}")}


def sent_bytes(rack, verb):
    machine, device = SENDERS[verb]
    return int(re.search(r"Sent (\d+)", rack.run(machine, f"tc -s qdisc show dev {device}").stdout)[1])


@once
def transfers(bench):
    rack = Rack(bench)
    cluster = rack.cluster()
    ideal_seconds = bench.scaled(5)
    for mbits in [1, 8, 100]:
        # The burst passes at once, so it must be small against the file.
        limit = f"rate {mbits}mbit burst {bench.mtu + 500 * mbits} latency 200ms"
        for machine, device in SENDERS.values():
            rack.run(machine, f"tc qdisc replace dev {device} root tbf {limit}")
        size = mbits * ideal_seconds * 125_000
        file = write_random(bench.memory / str(mbits), size)
        for verb, *paths in [("put", file, f"/{mbits}"), ("get", f"/{mbits}", f"{file}.copy")]:
            row = f"{verb} {size / 1e6:g} MB at {mbits} Mbit/s"
            before = sent_bytes(rack, verb)
            bench.record(
                row, ideal_seconds / seconds_of(cluster.dfs, verb, *paths), column="share of the rate"
            )
            bench.record(row, (sent_bytes(rack, verb) - before) / size, column="bytes sent per payload byte")
        run("cmp", file, f"{file}.copy")


PARTS = [transfers]
