"""Fixtures for the tests of the web console. Run the tests with `scripts/console.sh`."""

import contextlib
import itertools
import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from console import TIMEOUT_MS, Console
from harness import Cluster

expect.set_options(timeout=TIMEOUT_MS)

_directory_numbers = itertools.count(1)


@contextlib.contextmanager
def _running(**options):
    with contextlib.closing(Cluster(os.environ["DFS"])) as cluster:
        cluster.start(**options)
        yield cluster


@pytest.fixture(scope="session")
def cluster():
    """One node. All tests share it, so no test may stop it."""
    with _running(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def new_cluster():
    """A function that starts a cluster for this test alone. It takes `Cluster.start`'s arguments."""
    with contextlib.ExitStack() as stack:
        yield lambda **options: stack.enter_context(_running(**options))


@pytest.fixture
def directory(cluster):
    """The path of a new, empty directory in the shared cluster."""
    path = f"/directory-{next(_directory_numbers)}"
    cluster.dfs("mkdir", path)
    return path


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"))


@pytest.fixture
def open_console(browser):
    """A function that opens a node's console in a new profile, and signs in if it gets a key."""
    consoles = []

    def open_console(node, key=None, **context_options):
        console = Console(browser.new_context(**context_options).new_page(), node.http_url)
        consoles.append(console)
        console.page.goto(node.http_url)
        if key:
            console.sign_in(key)
        return console

    yield open_console
    for console in consoles:
        console.page.context.close()
    for console in consoles:
        console.check()


@pytest.fixture
def console(cluster, open_console):
    """The administrator's console of the shared cluster."""
    return open_console(cluster.nodes[0], cluster.admin_key)
