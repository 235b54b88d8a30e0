"""Fixtures for the tests of the web console."""

import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from e2e.harness import Cluster

from .console import TIMEOUT_MS, Console

expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="package")
def cluster():
    """One node without the other suites' users and keys. No test may stop it."""
    with Cluster(os.environ["DFS"]) as cluster:
        cluster.start(nodes=1)
        yield cluster


@pytest.fixture(scope="package", autouse=True)
def browser():
    program = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    if not program:
        pytest.skip("no browser (install chromium, or name one in CHROMIUM)")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program)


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
