"""A UDP relay on loopback that adds a round-trip time. It works on kernels without netem.

Usage: relay.py MILLISECONDS

Prints its own port, and a free port to which it forwards. Then runs until it is killed.
"""

import asyncio
import socket
import sys

HOST = "127.0.0.1"
# Holds a burst while the relay is not running. A lost datagram would cost round trips.
BUFFER_BYTES = 16 << 20
# Like SO_RCVBUF, but lets root exceed net.core.rmem_max. Python has no name for it.
SO_RCVBUFFORCE = 33


def bind():
    bound = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        bound.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    except PermissionError:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    bound.bind((HOST, 0))
    return bound


class Relay:
    def __init__(self, round_trip_seconds):
        self.loop = asyncio.new_event_loop()
        self.delay = round_trip_seconds / 2
        self.front = bind()
        with bind() as placeholder:
            self.target = placeholder.getsockname()
        # A socket for each sender, so that the target can tell them apart.
        self.proxies = {}
        self.loop.add_reader(self.front, self.pass_to_target)

    def pass_to_target(self):
        datagram, sender = self.front.recvfrom(1 << 16)
        if sender not in self.proxies:
            self.proxies[sender] = bind()
            self.loop.add_reader(self.proxies[sender], self.pass_to_sender, sender)
        self.loop.call_later(self.delay, self.proxies[sender].sendto, datagram, self.target)

    def pass_to_sender(self, sender):
        datagram = self.proxies[sender].recv(1 << 16)
        self.loop.call_later(self.delay, self.front.sendto, datagram, sender)


if __name__ == "__main__":
    relay = Relay(int(sys.argv[1]) / 1000)
    print(relay.front.getsockname()[1], relay.target[1], flush=True)
    relay.loop.run_forever()
