"""The fixtures of the Python package's tests. run.sh makes the package importable."""

import dfs
import fsspec
import pytest

from .support import identity_of


@pytest.fixture(autouse=True)
def default_identity(cluster, monkeypatch):
    """Makes `dfs:///` the shared cluster."""
    monkeypatch.setenv("DFS_IDENTITY", str(identity_of(cluster)))


@pytest.fixture
def client():
    return dfs.Client()


@pytest.fixture
def fs():
    return fsspec.filesystem("dfs")


@pytest.fixture
def d(directory):
    """A short name for the test's directory."""
    return directory


@pytest.fixture(scope="session")
def user(cluster):
    """The options of an ordinary user."""
    return {"identity": cluster.login("pythonista")[1]}
