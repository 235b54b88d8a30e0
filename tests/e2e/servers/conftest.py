"""Fixtures for the tests of Samba and the NFS server. All their processes run in one `Lan`."""

import contextlib
import itertools
import os
import platform

import pytest

from e2e.harness import Mount, why_no_fuse

from .guest import Guest
from .lan import Lan

_directory_numbers = itertools.count(1)


@pytest.fixture(scope="package")
def lan():
    if reason := why_no_fuse():
        pytest.skip(reason)
    with Lan() as lan:
        yield lan


@pytest.fixture(scope="package")
def cluster(lan):
    """Three nodes without gateways. A test that stops one must start it again."""
    with lan.cluster(os.environ["DFS"]) as cluster:
        yield cluster


@pytest.fixture
def remote(cluster):
    """The path of a new directory in which every user may create files."""
    path = f"/directory-{next(_directory_numbers)}"
    cluster.dfs("mkdir", path)
    cluster.dfs("chmod", "777", path)
    return path


@pytest.fixture(scope="package")
def _other_mount(cluster):
    with contextlib.closing(Mount(cluster, flags=["--allow-other", "--strict"])) as mount:
        mount.start()
        yield mount


@pytest.fixture
def elsewhere(_other_mount, remote):
    """The directory `remote` as a mount on another machine shows it."""
    return _other_mount.path / remote[1:]


@pytest.fixture(scope="package")
def new_guest(lan):
    """A function that boots a `Guest` or one of its subclasses. The caller closes it."""
    if platform.machine() != "x86_64" or not os.path.exists("/dev/net/tun"):
        pytest.skip("user-mode Linux needs x86-64 and /dev/net/tun")
    return lambda kind=Guest, *args: contextlib.closing(kind(lan, *args))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each guest's log to the report of a failed test."""
    report = yield
    if report.failed:
        for guest in Guest.open:
            report.sections.append((f"log of {guest.address}", "\n".join(guest.log().splitlines()[-15:])))
    return report
