"""Fixtures for the tests of `dfs mount`."""

import contextlib
import os

import pytest

from e2e.harness import Mount, watchdog, why_no_fuse

pytest.register_assert_rewrite("e2e.mount.model")


@pytest.fixture(scope="session", autouse=True)
def _fuse():
    if reason := why_no_fuse():
        pytest.skip(reason)


@pytest.fixture
def remote(directory):
    """The path of a new, empty directory in the shared cluster."""
    return directory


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


def pytest_runtest_setup(item):
    if item.get_closest_marker("pid") and os.environ.get("MOUNT_PID_NAMESPACE") == "1":
        pytest.skip("the mount does not learn the caller's pid")
