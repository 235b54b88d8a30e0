"""No failure looks like a missing file, for which zarr would return fill values."""

import os

import dfs
import fsspec
import pytest

from e2e.harness import MIB, until

from .support import identity_of, lose_chunk


def assert_all_reads_raise(fs, expected):
    for call in [
        lambda: fs.exists("/d/f"),
        lambda: fs.isfile("/d/f"),
        lambda: fs.isdir("/d"),
        lambda: fs.cat_file("/d/f"),
        lambda: fs.open("/d/f"),
        lambda: fs.find("/d"),
        lambda: fs.glob("/d/*"),
        lambda: list(fs.walk("/d")),
        lambda: fs.get_mapper("/d").getitems(["f"], on_error="omit"),
        lambda: fs.get_mapper("/d").__delitem__("f"),
        lambda: fs.get_mapper("/d").clear(),
        # `fsspec.get_mapper` returns this class.
        lambda: fsspec.FSMap("/d", fs).__delitem__("f"),
        lambda: fsspec.FSMap("/d", fs).clear(),
    ]:
        with pytest.raises(expected) as raised:
            call()
        assert not isinstance(raised.value, FileNotFoundError | NotADirectoryError | IsADirectoryError)


def test_without_an_identity_the_error_says_how_to_get_one(monkeypatch, tmp_path):
    monkeypatch.delenv("DFS_IDENTITY")
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(PermissionError, match="dfs login.*identity=FILE"):
        dfs.connect()
    assert_all_reads_raise(fsspec.filesystem("dfs"), dfs.DeniedError)
    (tmp_path / "bad").write_text("not an identity")
    for path in [tmp_path / "missing", tmp_path / "bad", tmp_path / "bad/below", tmp_path]:
        assert_all_reads_raise(fsspec.filesystem("dfs", identity=path), dfs.Error)
        assert_all_reads_raise(fsspec.filesystem("dfs", config=path), dfs.Error)


@pytest.mark.slow
def test_without_a_quorum_calls_raise_until_it_is_back(new_cluster):
    cluster = new_cluster()
    fs = fsspec.filesystem("dfs", identity=identity_of(cluster), timeout=3)
    patient = dfs.connect(identity=identity_of(cluster), timeout=120, wait_for_quorum=True)
    patient.write("/d/f", b"data", parents=True)
    file = fs.open("/d/g", "wb")
    for node in cluster.nodes[1:]:
        node.kill()
    with pytest.raises(ConnectionError):
        file.close()
    assert_all_reads_raise(fs, dfs.UnavailableError)
    cluster.nodes[1].start(wait=False)
    assert patient.read("/d/f") == b"data"


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["corrupt", "missing"])
def test_a_lost_chunk_is_corrupt_also_for_zarr(new_cluster, tmp_path, fault):
    import numpy
    import zarr

    cluster = new_cluster(1)
    options = {"identity": identity_of(cluster)}
    fs, data = fsspec.filesystem("dfs", **options), os.urandom(3 * MIB)
    values = numpy.frombuffer(data, "u1")
    array = zarr.create_array(
        "dfs:///z", data=values, chunks=values.shape, compressors=None, storage_options=options
    )
    for path in lose_chunk(cluster, data[:64]):
        if fault == "missing":
            cluster.nodes[0].stop()
            path.unlink()
            cluster.nodes[0].start()
    for call in [
        lambda: array[:],
        lambda: fs.cat_file("/z/c/0", 0, 10),
        lambda: fs.open("/z/c/0").read(),
        lambda: fs.get("/z/c/0", str(tmp_path / "f")),
    ]:
        with pytest.raises(dfs.CorruptError):
            call()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_an_idle_client_survives_a_rotation_of_the_ca(new_cluster):
    cluster = new_cluster(1)
    identity = cluster.login("reader")[1]
    client = dfs.connect(identity=identity)
    cluster.dfs("put", "-", "/f", input=b"data")
    before = identity.read_bytes()
    cluster.dfs("ca", "rotate", "--yes")
    until(lambda: identity.read_bytes() != before, "the client has renewed its certificate", 180)
    cluster.dfs("ca", "rotate", "--finish", "--yes")
    cluster.nodes[0].stop()
    cluster.nodes[0].start()
    assert client.read("/f") == b"data"
