"""Writes the files of one round of scripts/rack_figures.sh, and prints what they are.

Usage: files.py WORK ROUND SHRINK DIRECTORY

The sizes depend only on the round, so all systems get the same ones. The content is random, so no
system gains from compression or deduplication.
"""

import os
import random
import sys
from pathlib import Path

MIB = 1 << 20
# The sizes of small files are log-normal with a median of 4 KiB, as in a source tree.
SMALL_MU, SMALL_SIGMA = 8.3, 1.5
SMALL_BYTES_MAX = 2 * MIB
# Each directory has 20 files, and ten such directories share a parent.
FILES_PER_DIRECTORY, FILES_PER_PARENT = 20, 200


def plan(work, round_number, shrink):
    """Returns the description of a work, and the size of each of its files."""
    if work == "big":
        mib = max(1024 // shrink, 1)
        return "1 GiB" if mib == 1024 else f"{mib} MiB", [mib * MIB]
    if work == "mid":
        count = max(300 // shrink, 1)
        return f"{count} × 1 MiB", [MIB] * count
    count, sizes = max(5000 // shrink, 1), random.Random(round_number)
    drawn = (int(sizes.lognormvariate(SMALL_MU, SMALL_SIGMA)) for _ in range(count))
    return f"{count:,} small files", [min(size, SMALL_BYTES_MAX) for size in drawn]


def write(path, size):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        while (left := size - file.tell()) > 0:
            file.write(os.urandom(min(left, MIB)))


def main(work, round_number, shrink, top):
    description, sizes = plan(work, int(round_number), int(shrink))
    for number, size in enumerate(sizes):
        parent, directory = number // FILES_PER_PARENT, number // FILES_PER_DIRECTORY
        write(Path(top, f"d{parent}", f"e{directory}", f"f{number}"), size)
    print(description)


if __name__ == "__main__":
    main(*sys.argv[1:])
