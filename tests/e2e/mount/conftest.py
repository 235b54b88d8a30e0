"""Fixtures for the tests of `dfs mount`. Run the tests with `scripts/posix.sh`."""

import contextlib
import itertools
import os
import signal

import pytest

from harness import Cluster
from mounts import Mount, watchdog

_directory_numbers = itertools.count(1)

# A shell's background job ignores these signals, and so would every program that a test starts.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)


@contextlib.contextmanager
def _running(**options):
    with contextlib.closing(Cluster(os.environ["DFS"])) as cluster:
        cluster.start(**options)
        yield cluster


@pytest.fixture(scope="session")
def cluster():
    """Three nodes with both gateways. All tests share them, so no test may stop one."""
    with _running() as cluster:
        yield cluster


@pytest.fixture
def new_cluster():
    """A function that starts a cluster for this test alone. It takes `Cluster.start`'s arguments."""
    with contextlib.ExitStack() as stack:
        yield lambda nodes=3, **options: stack.enter_context(_running(nodes=nodes, **options))


@pytest.fixture
def remote(cluster):
    """The path of a new, empty directory in the shared cluster."""
    path = f"/directory-{next(_directory_numbers)}"
    assert cluster.api("PUT", f"/v1/dirs{path}").status == 201
    return path


@pytest.fixture(scope="session")
def _shared_mounts(cluster):
    with contextlib.closing(Mount(cluster)) as first, contextlib.closing(Mount(cluster)) as second:
        yield first, second


def _lend(mount):
    """Starts a shared mount, or starts it again if it ended during an earlier test."""
    if mount.process is None:
        mount.restart()
    yield mount
    mount.check()


@pytest.fixture
def mount_a(_shared_mounts):
    """A mount of `/` with the default options. All tests share it, so no test may stop it."""
    yield from _lend(_shared_mounts[0])


@pytest.fixture
def mount_b(_shared_mounts):
    """Like `mount_a`, but another process, as on another machine."""
    yield from _lend(_shared_mounts[1])


@pytest.fixture
def a(mount_a, remote):
    """The directory `remote` as `mount_a` shows it."""
    return mount_a.path / remote[1:]


@pytest.fixture
def b(mount_b, remote):
    """The directory `remote` as `mount_b` shows it."""
    return mount_b.path / remote[1:]


@pytest.fixture
def new_mount(request):
    """A function that makes a `Mount` for this test alone, from flags and `Mount`'s options.

    It mounts the directory `remote` of the shared cluster, or `/` of the given `cluster`.
    """
    with contextlib.ExitStack() as stack:

        def new_mount(*flags, cluster=None, remote=None, start=True, **options):
            if cluster is None:
                cluster = request.getfixturevalue("cluster")
                remote = remote or request.getfixturevalue("remote")
            mount = Mount(cluster, remote or "/", flags, **options)
            stack.callback(mount.close)
            if start:
                mount.start()
            return mount

        yield new_mount


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Limits the time of each test."""
    marker, is_slow = item.get_closest_marker("seconds"), item.get_closest_marker("slow")
    with watchdog.limit(marker.args[0] if marker else 600 if is_slow else 60):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each mount's and node's log to the report of a failed test."""
    report = yield
    if report.failed and call.when == "call":
        nodes = [node for cluster in Cluster.open for node in cluster.nodes]
        for source in [*Mount.open, *nodes]:
            if lines := source.log().splitlines()[-10:]:
                report.sections.append((f"log of {source.log_file}", "\n".join(lines)))
    return report
