"""Fixtures that run the plugins of `dfs csi` as plain processes, and fixtures that run Kubernetes."""

import contextlib
import itertools
import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest

from e2e.harness import run, why_no_fuse

from . import dns, host, images
from .csi import Plugin
from .kube import Kubernetes, provide_kubernetes

_root_numbers = itertools.count(1)


def _kill_mounts(directory):
    """Kills the processes whose arguments name a path below `directory`, and detaches its mounts."""
    for arguments in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if f"{directory}/".encode() in arguments.read_bytes():
                os.kill(int(arguments.parent.name), signal.SIGKILL)
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    for point in reversed(points):
        if point.startswith(f"{directory}/"):
            run("umount", "--lazy", "--no-canonicalize", point, status=None)


@contextlib.contextmanager
def _plugin(cluster, role, args, env):
    # Not pytest's directory: a socket's path has at most 107 bytes, and other users must reach the mounts.
    directory = Path(tempfile.mkdtemp(prefix=f"{role}-"))
    directory.chmod(0o755)
    plugin = Plugin(cluster, directory, role, args, env)
    try:
        plugin.start()
        yield plugin
    finally:
        print(f"log of the {role} plugin:\n{plugin.log()[-4000:]}")  # pytest shows it after a failure.
        if plugin.process:
            plugin.kill()
        _kill_mounts(directory)
        shutil.rmtree(directory)


@pytest.fixture
def new_plugin(request):
    """A function that starts a `Plugin` from its role and flags, by default for the shared cluster.

    Put staging and target paths below a node plugin's `dir`, so that their mounts end with the test.
    """
    with contextlib.ExitStack() as stack:

        def new_plugin(role, *args, cluster=None, env=None):
            if role == "node" and (reason := why_no_fuse() if os.geteuid() == 0 else "not root"):
                pytest.skip(reason)
            cluster = cluster or request.getfixturevalue("cluster")
            return stack.enter_context(_plugin(cluster, role, args, env))

        yield new_plugin


@pytest.fixture
def root():
    """The `--root` of `controller`: a path that does not exist yet."""
    return f"/volumes-{next(_root_numbers)}"


@pytest.fixture
def controller(new_plugin, root, directory):
    """A controller for the shared cluster. Static volumes may be at or below `directory`."""
    return new_plugin("controller", "--root", root, "--static", directory)


@pytest.fixture
def node(new_plugin):
    """A node plugin. It needs root and FUSE."""
    return new_plugin("node")


@pytest.fixture(scope="module")
def api_server():
    """A `Kubernetes` that stores and validates objects, but runs nothing."""
    if reason := host.why_no_host():
        pytest.skip(reason)
    provide_kubernetes()
    with tempfile.TemporaryDirectory(prefix="kube-") as directory, host.booted(Path(directory)) as machine:
        kube = Kubernetes(machine)
        kube.start_api_server()
        yield kube


@pytest.fixture(scope="module")
def kube(api_server):
    """A `Kubernetes` that runs pods, with the images of `images`."""
    api_server.start_controllers()
    api_server.start_containerd()
    images.build_all(api_server.host, os.environ["DFS"])
    api_server.start_kubelet()
    with dns.serving(api_server):
        yield api_server


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the state of Kubernetes to the report of a failed test."""
    report = yield
    if report.failed and (kube := item.funcargs.get("api_server")):
        report.sections.append(("Kubernetes", kube.report()))
    return report
