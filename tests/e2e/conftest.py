"""The fixtures and hooks that all suites share."""

import collections
import contextlib
import faulthandler
import itertools
import os
import signal

import pytest

from e2e.harness import CORS_ORIGIN, S3_DOMAIN, Cluster, Mount

# Added to a test's time limit, so that the watchdog of the mounts acts first.
_GRACE_SECONDS = 60
_STDERR = pytest.StashKey()
_directory_numbers = itertools.count(1)

# A shell's background job ignores these signals, and so would every program that a test starts.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)


@contextlib.contextmanager
def _running(**options):
    with Cluster(os.environ["DFS"]) as cluster:
        cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"  # Every start fills two segments with zeros.
        cluster.start(**options)
        yield cluster


@pytest.fixture(scope="session")
def cluster():
    """Three nodes that speak plain HTTP. All tests share them, so no test may stop one."""
    with _running(env={"DFS_S3_DOMAINS": S3_DOMAIN, "DFS_CORS_ORIGINS": CORS_ORIGIN}) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def tls_cluster():
    """One node that speaks HTTPS, shared by all tests."""
    with _running(nodes=1, tls=True) as cluster:
        yield cluster


@pytest.fixture
def new_cluster():
    """A function that starts a cluster for this test alone. It takes `Cluster.start`'s arguments."""
    with contextlib.ExitStack() as stack:
        yield lambda nodes=3, **options: stack.enter_context(_running(nodes=nodes, **options))


@pytest.fixture
def s3(cluster):
    """The administrator's boto3 client for the first node of the shared cluster."""
    return cluster.s3()


@pytest.fixture
def bucket(cluster):
    """The name of a new, empty bucket in the shared cluster."""
    return cluster.bucket()


@pytest.fixture
def directory(cluster):
    """The path of a new, empty directory in the shared cluster, outside all buckets."""
    path = f"/directory-{next(_directory_numbers)}"
    assert cluster.api("PUT", f"/v1/dirs{path}").status == 201
    return path


def pytest_configure(config):
    # While a test runs, descriptor 2 is captured.
    config.stash[_STDERR] = os.dup(2)


def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("root") and os.geteuid() != 0:
            item.add_marker(pytest.mark.skip(reason="not root"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Prints the stacks of all threads and ends the process if a test hangs."""
    marker = item.get_closest_marker("seconds")
    seconds = (marker.args[0] if marker else 600) + _GRACE_SECONDS
    faulthandler.dump_traceback_later(seconds, exit=True, file=item.config.stash[_STDERR])
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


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


def pytest_terminal_summary(terminalreporter, config):
    """Adds the skipped tests to the file that `report_skips` of scripts/lib.sh prints."""
    if "SKIPS_FILE" not in os.environ or hasattr(config, "workerinput"):
        return
    counts = collections.Counter(
        (report.nodeid.partition("/")[0], report.longrepr[2].removeprefix("Skipped: "))
        for report in terminalreporter.stats.get("skipped", [])
    )
    with open(os.environ["SKIPS_FILE"], "a") as file:
        for (suite, reason), count in counts.items():
            print(f"{count} of the tests in tests/e2e/{suite}: {reason}", file=file)
