"""What the tests of the Python package share."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import traceback

from e2e.harness import until


def environment(cluster):
    """Returns the variables with which a program finds the package, and connects as the administrator."""
    return cluster.env | {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}


def identity_of(cluster):
    return cluster.dir / ".config/dfs/identity.dfs"


@contextlib.contextmanager
def program(cluster, *args, **options):
    """Yields a Python process with pipes, and kills it at the end."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, *args], env=environment(cluster), **pipes, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def in_fork(function):
    """Calls the function in a forked child, and fails if it raises or hangs."""
    if (pid := os.fork()) == 0:
        try:
            function()
            os._exit(0)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)
    try:
        ended = until(lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG), "the child exits")
    except AssertionError:
        os.kill(pid, signal.SIGKILL)
        raise
    assert ended.si_status == 0, ended


def served_bytes(cluster):
    """Returns how much file content the nodes have sent to clients."""
    pages = (cluster.api("GET", "/metrics", node=node.index).body for node in cluster.nodes)
    return sum(int(re.search(rb"(?m)^dfs_read_bytes_total (\d+)", page)[1]) for page in pages)


def lose_chunk(cluster, content):
    """Overwrites these bytes in every chunk file and pack that has them, and returns those."""
    found = []
    for path in cluster.dir.rglob("*"):
        if {"chunks", "packs"} & set(path.parts) and path.is_file():
            if (offset := path.read_bytes().find(content)) >= 0:
                with path.open("r+b") as file:
                    file.seek(offset)
                    file.write(bytes(len(content)))
                found.append(path)
    assert found
    return found
