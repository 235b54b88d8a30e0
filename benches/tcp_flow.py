"""One end of a TCP Cubic flow that runs until it is killed: `tcp_flow.py send|receive ADDRESS PORT`."""

import socket
import sys

BLOCK_BYTES = 256 * 1024


def send(endpoint):
    with socket.socket() as connection:
        # The machine's default may be another algorithm.
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
        connection.connect(endpoint)
        block = bytes(BLOCK_BYTES)
        while True:
            connection.sendall(block)


def receive(endpoint):
    with socket.create_server(endpoint) as listener, listener.accept()[0] as connection:
        block = bytearray(BLOCK_BYTES)
        while connection.recv_into(block):
            pass


if __name__ == "__main__":
    role, address, port = sys.argv[1:]
    {"send": send, "receive": receive}[role]((address, int(port)))
