#!/usr/bin/env python3
"""Checks the golden parity vectors against ISA-L, an independent implementation of the code.

Needs the Debian packages libisal2 and b3sum. With --print, writes the vectors to stdout instead.
A line has a code, a chunk length, and the BLAKE3 hash of the concatenated parity fragments. The
chunk is the extended output of BLAKE3 for the empty input.
"""

import ctypes
import subprocess
import sys
from pathlib import Path

GOLDEN = Path(__file__).resolve().parent.parent / "testdata/golden/parity.txt"
CODES = [(2, 1), (4, 2), (6, 3), (10, 4), (14, 2)]
GROUP = 64 << 10


def b3sum(data, *options):
    command = ["b3sum", "--raw", *options]
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


def data_fragments(chunk, k):
    """Cuts a chunk between groups, the longer fragments first."""
    each, longer = divmod(-(-len(chunk) // GROUP), k)
    starts = [(index * each + min(index, longer)) * GROUP for index in range(k + 1)]
    return [chunk[starts[index] : starts[index + 1]] for index in range(k)]


def pointers(buffers):
    return (ctypes.c_void_p * len(buffers))(*map(ctypes.addressof, buffers))


def parity(chunk, k, m):
    isal = ctypes.CDLL("libisal.so.2")
    matrix = ctypes.create_string_buffer((k + m) * k)
    isal.gf_gen_cauchy1_matrix(matrix, k + m, k)
    tables = ctypes.create_string_buffer(32 * k * m)
    isal.ec_init_tables(k, m, ctypes.byref(matrix, k * k), tables)
    fragments = data_fragments(chunk, k)
    length = len(fragments[0])
    inputs = [ctypes.create_string_buffer(fragment, length) for fragment in fragments]
    outputs = [ctypes.create_string_buffer(length) for _ in range(m)]
    isal.ec_encode_data(length, k, m, tables, pointers(inputs), pointers(outputs))
    return b"".join(output.raw for output in outputs)


def vectors():
    for k, m in CODES:
        smallest = 8 * k * GROUP
        for length in [(k - 1) * GROUP + 77, smallest, smallest + 1, 16 << 20]:
            chunk = b3sum(b"", "--length", str(length))
            yield f"{k}+{m} {length} {b3sum(parity(chunk, k, m)).hex()}\n"


if __name__ == "__main__":
    expected = "".join(vectors())
    if sys.argv[1:] == ["--print"]:
        print(expected, end="")
    elif GOLDEN.read_text() == expected:
        print("all parity vectors equal ISA-L's")
    else:
        sys.exit(f"{GOLDEN} differs from ISA-L's parity; compare it with the output of --print")
