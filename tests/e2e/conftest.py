"""Fixtures for the tests of the gateways. Run the tests with `scripts/clients.sh`."""

import contextlib
import itertools
import os

import pytest

from harness import CORS_ORIGIN, S3_DOMAIN, Cluster

_directory_numbers = itertools.count(1)


@contextlib.contextmanager
def _running(**options):
    with contextlib.closing(Cluster(os.environ["DFS"])) as cluster:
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
    cluster.dfs("mkdir", path)
    return path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each node's log to the report of a failed test."""
    report = yield
    if report.failed and call.when == "call":
        for cluster in Cluster.open:
            for node in cluster.nodes:
                if lines := node.log().splitlines()[-10:]:
                    report.sections.append((f"log of {node.log_file}", "\n".join(lines)))
    return report
