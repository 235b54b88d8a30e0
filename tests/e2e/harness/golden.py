"""Compares lists of names with the files in testdata/golden/."""

import os
import re

from .tools import REPOSITORY

DIRECTORY = REPOSITORY / "testdata/golden"


def read(name):
    return (DIRECTORY / name).read_text().splitlines()


def compare(name, lines):
    """Asserts that the file has just these lines. DFS_BLESS=1 adds the new ones, and removes none."""
    if os.environ.get("DFS_BLESS"):
        (DIRECTORY / name).write_text("".join(f"{line}\n" for line in sorted({*read(name), *lines})))
    recorded = set(read(name))
    assert sorted(recorded - set(lines)) == [], f"users rely on these lines of {name}"
    assert sorted(set(lines) - recorded) == [], f"DFS_BLESS=1 adds these lines to {name}"


def metric_lines(text):
    """Returns a line for each metric that `text` exports: its name, and the names of its labels."""
    histograms = set(re.findall(r"(?m)^# TYPE (\w+) histogram$", text))
    found = {}
    for name, labels in re.findall(r"(?m)^(\w+)(\{.*\})? ", text):
        family = name.rpartition("_")[0]
        names = re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', labels)
        found.setdefault(family if family in histograms else name, set()).update(set(names) - {"le"})
    return [" ".join([name, *sorted(labels)]) for name, labels in found.items()]
