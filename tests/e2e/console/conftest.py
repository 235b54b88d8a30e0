"""Fixtures for the tests of the web console."""

import http.server
import os
import shutil
import threading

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
def other_origin(tmp_path):
    """The URL of a page on another port."""

    class Handler(http.server.SimpleHTTPRequestHandler):
        def __init__(self, *args):
            super().__init__(*args, directory=tmp_path)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture
def console(cluster, open_console):
    """The administrator's console of the shared cluster."""
    return open_console(cluster.nodes[0], cluster.admin_key)
