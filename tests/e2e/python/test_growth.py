"""Every long-lived client keeps working while one node grows to seven, and the first three leave.

The test is in this suite because one of the clients is the Python package.
"""

import contextlib
import itertools
import shutil

import dfs
import pytest

from e2e.harness import Mount, random_bytes, running, until, why_no_fuse

from .support import identity_of

# Too large to travel inside a request, so the client must find the owners of its chunk.
FILE_BYTES = 300_000
# With seven nodes, a given node is very unlikely to own the chunks of all these files.
FILES = 8
_seeds = itertools.count()


def new_files():
    return {f"file-{seed}": random_bytes(FILE_BYTES, seed) for seed in itertools.islice(_seeds, FILES)}


def check_gateways(cluster, bucket):
    """Each gateway reads what the other has written."""
    for node in (node.index for node in cluster.running):
        s3 = cluster.s3(node)
        for name, data in new_files().items():
            s3.put_object(Bucket=bucket, Key=name, Body=data)
            assert cluster.api("GET", f"/v1/files/s3/{bucket}/{name}", node=node).body == data
        for name, data in new_files().items():
            assert cluster.api("PUT", f"/v1/files/s3/{bucket}/{name}", data, node=node).status == 201
            assert s3.get_object(Bucket=bucket, Key=name)["Body"].read() == data


class Clients:
    """A mount, a Python client with open files, a mirror and a watch, all of one directory."""

    def __init__(self, stack, cluster, home):
        self.cluster = cluster
        self.dir = f"/{home.name}"
        cluster.dfs("mkdir", self.dir)
        home.mkdir()
        # Clients with the same identity file would share their connections.
        identity = shutil.copy(identity_of(cluster), home)
        self.python = dfs.Client(identity=identity)
        self.opened = []
        self.mount = stack.enter_context(contextlib.closing(Mount(cluster, self.dir)))
        self.mount.start()

        def start(*args):
            log = home / f"{args[0]}.log"
            stack.enter_context(running(*cluster.command(*args), log=log, env=cluster.env))
            return log

        start("mirror", "--every", "2s", "--to", identity, self.dir, f"{self.dir}-mirror")
        self.events = start("watch", self.dir)
        until(lambda: "watching" in self.events.read_text(), "the watch has started")

    def check(self):
        while self.opened:
            file, data = self.opened.pop()
            with file:
                assert file.read() == data
        of_python = new_files()
        for name, data in of_python.items():
            self.python.write(f"{self.dir}/{name}", data)
            assert (self.mount.path / name).read_bytes() == data
        of_mount = new_files()
        for name, data in of_mount.items():
            (self.mount.path / name).write_bytes(data)
            assert self.python.read(f"{self.dir}/{name}") == data
            # The next check reads it, when its chunk may have moved.
            self.opened.append((self.python.open(f"{self.dir}/{name}"), data))
        for name, data in (of_python | of_mount).items():
            self.await_mirror_and_watch(name, data)

    def await_mirror_and_watch(self, name, data):
        copy = f"/v1/files{self.dir}-mirror/{name}"
        until(lambda: self.cluster.api("GET", copy, node=-1).body == data, f"{name} is mirrored")
        until(lambda: f"{self.dir}/{name}\n" in self.events.read_text(), f"the watch shows {name}")


def remove(cluster, node):
    cluster.dfs("node", "drain", "--wait", node.id)
    cluster.dfs("node", "remove", "--yes", node.id)
    node.wait()


@pytest.mark.slow
@pytest.mark.seconds(1200)
def test_long_lived_clients_survive_growth_and_the_replacement_of_their_nodes(new_cluster, tmp_path):
    if reason := why_no_fuse():
        pytest.skip(reason)
    cluster = new_cluster(nodes=1)
    bucket = cluster.bucket()
    with contextlib.ExitStack() as stack:
        busy = Clients(stack, cluster, tmp_path / "busy")
        idle = Clients(stack, cluster, tmp_path / "idle")
        idle.check()
        busy.check()
        check_gateways(cluster, bucket)
        for _ in range(6):
            cluster.add_node()
        cluster.wait_until_healthy(300)
        check_gateways(cluster, bucket)
        busy.check()
        # The first node leaves last, so that its gateways see the others go.
        for node in reversed(cluster.nodes[:3]):
            remove(cluster, node)
            check_gateways(cluster, bucket)
            busy.check()
        idle.check()
