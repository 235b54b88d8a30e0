"""Slow links

The client's link to [the rack](#on-a-rack) has a limited rate and a queue of 200 ms. At an MTU of 1,500,
headers limit a transfer to 0.95 of that rate.
"""

from bench import once, seconds_of
from e2e.harness import run, write_random
from network import CLIENT, SWITCH, Rack

# The machine and the device that send the payload of each verb.
SENDERS = {"put": (CLIENT, "eth0"), "get": (SWITCH, f"port{CLIENT}")}


@once
def transfers(bench):
    rack = Rack(bench)
    cluster = rack.cluster()
    ideal_seconds = bench.scaled(5)
    for mbits in [1, 8, 100]:
        # The burst passes at once, so it must be small against the file.
        burst_bytes = bench.mtu + 500 * mbits
        for machine, device in SENDERS.values():
            rack.limit(machine, device, mbits, burst_bytes, queue_ms=200)
        size = mbits * ideal_seconds * 125_000
        file = write_random(bench.memory / str(mbits), size)
        for verb, *paths in [("put", file, f"/{mbits}"), ("get", f"/{mbits}", f"{file}.copy")]:
            row = f"{verb} {size / 1e6:g} MB at {mbits} Mbit/s"
            before = rack.sent_bytes(*SENDERS[verb])
            bench.record(
                row, ideal_seconds / seconds_of(cluster.dfs, verb, *paths), column="share of the rate"
            )
            sent = rack.sent_bytes(*SENDERS[verb]) - before
            bench.record(row, sent / size, column="bytes sent per payload byte")
        run("cmp", file, f"{file}.copy")


PARTS = [transfers]
