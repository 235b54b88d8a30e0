"""pandas, pyarrow, DuckDB, xarray, zarr and Dask on `dfs:///`."""

from datetime import UTC, datetime

import dfs
import fsspec
import pytest

from e2e.harness import REPOSITORY

from .support import identity_of, program, served_bytes

pytestmark = pytest.mark.slow


@pytest.fixture
def frame():
    import pandas

    return pandas.DataFrame({"part": ["a"] * 5 + ["b"] * 5, "n": range(10)})


def duckdb_on(fs):
    import duckdb

    connection = duckdb.connect()
    connection.register_filesystem(fs)
    return connection


def test_pandas_reads_what_it_writes_and_leaves_no_partial_file(fs, frame, d):
    import pandas

    class Unprintable:
        def __str__(self):
            raise KeyError

    with fs.transaction:
        frame.to_parquet(f"dfs://{d}/new/f.parquet")
        assert fs.ls(d) == []
    assert pandas.read_parquet(f"dfs://{d}/new/f.parquet").equals(frame)
    for url in (f"dfs://{d}/f.csv", f"dfs://{d}/f.csv.gz"):
        frame.to_csv(url, index=False, mode="x")
        with pytest.raises(FileExistsError):
            frame.to_csv(url, mode="x")
        with pytest.raises(KeyError):
            pandas.DataFrame({"n": [1, 2, Unprintable()]}).to_csv(url, chunksize=1)
        assert pandas.read_csv(url).equals(frame)


def test_no_library_drops_the_rows_of_a_partition_that_cannot_be_listed(client, frame, user, d):
    import dask.dataframe
    import pandas
    import pyarrow.dataset

    frame.to_parquet(f"dfs://{d}/t", partition_cols=["part"])
    fs = fsspec.filesystem("dfs", **user)
    readers = [
        lambda: pandas.read_parquet(f"dfs://{d}/t", storage_options=user),
        lambda: pyarrow.dataset.dataset(f"{d}/t", filesystem=fs).to_table(),
        lambda: dask.dataframe.read_parquet(f"dfs://{d}/t", storage_options=user).compute(),
        lambda: duckdb_on(fs).sql(f"FROM 'dfs://{d}/t/*/*.parquet'").fetchall(),
    ]
    assert [len(read()) for read in readers] == [10] * 4
    client.chmod(f"{d}/t/part=b", 0o700)
    for read in readers:
        with pytest.raises(Exception, match="permission"):
            read()


def test_pyarrow_acts_on_literal_names(fs, d):
    import pyarrow.fs

    arrow, top = pyarrow.fs.FileSystem.from_uri(f"fsspec+dfs://{d}")
    fs.pipe({f"{d}/{name}": name.encode() for name in ["a1", "a[1]", "b1", "b[1]"]})
    arrow.delete_file(f"{top}/a[1]")
    arrow.move(f"{top}/b[1]", f"{top}/c")
    assert list(fs.cat(f"{d}/*").values()) == [b"a1", b"b1", b"b[1]"]
    assert abs(arrow.get_file_info(f"{top}/c").mtime - fs.modified(f"{d}/c")).total_seconds() < 0.001


def test_one_column_of_a_parquet_file_costs_little_more_than_its_size(fs, cluster, d):
    import numpy
    import pyarrow.parquet

    rng = numpy.random.default_rng(1)
    table = pyarrow.table({f"c{number}": rng.random(400_000) for number in range(10)})
    pyarrow.parquet.write_table(table, f"{d}/f.parquet", filesystem=fs)
    size = (
        pyarrow.parquet.read_metadata(f"{d}/f.parquet", filesystem=fs)
        .row_group(0)
        .column(3)
        .total_compressed_size
    )
    for read in [
        lambda: pyarrow.parquet.read_table(f"{d}/f.parquet", columns=["c3"], filesystem=fs)["c3"],
        lambda: duckdb_on(fs).sql(f"SELECT c3 FROM 'dfs://{d}/f.parquet'").fetchnumpy()["c3"],
    ]:
        before = served_bytes(cluster)
        assert numpy.array_equal(read(), table["c3"])
        assert 1 <= (served_bytes(cluster) - before) / size <= 1.1


@pytest.mark.parametrize("name", ["f.parquet", "f.csv"])
def test_duckdb_replaces_a_file_only_if_its_query_succeeds(fs, d, name):
    database, url = duckdb_on(fs), f"dfs://{d}/{name}"
    for count in (5, 7):
        database.sql(f"COPY (FROM range({count})) TO '{url}'")
    with pytest.raises(Exception, match="broken"):
        database.sql(
            f"COPY (SELECT if(range < 300000, range, error('broken')) FROM range(400000)) TO '{url}'"
        )
    assert database.sql(f"SELECT count(*) FROM '{url}'").fetchall() == [(7,)]
    assert fs.find(d) == [f"{d}/{name}"]


@pytest.mark.filterwarnings("ignore:Consolidated metadata")
def test_xarray_and_zarr(client, d):
    import numpy
    import xarray
    import zarr

    data = xarray.Dataset({"t": (("x", "y"), numpy.arange(400.0).reshape(20, 20))})
    for _ in range(2):
        data.chunk(5).to_zarr(f"dfs://{d}/x.zarr", mode="w")
    xarray.testing.assert_equal(xarray.open_zarr(f"dfs://{d}/x.zarr").load(), data)

    array = zarr.create_array(
        f"dfs://{d}/z", shape=(40,), chunks=(5,), shards=(20,), dtype="i4", fill_value=-1
    )
    array[:3] = 7
    frozen = zarr.open_array(f"dfs://{client.create_snapshot(d, 's').snapshot_path}/z", mode="r")
    array[:] = -1
    assert (frozen[2], frozen[3], frozen[30], array[2]) == (7, -1, -1, -1)
    client.remove_snapshot(d, "s")
    with pytest.raises(dfs.NoSnapshotError):
        frozen[2]


def test_the_dask_example_reads_a_snapshot_and_publishes_atomically_while_a_node_dies(new_cluster):
    import pandas

    cluster = new_cluster()
    fs = fsspec.filesystem("dfs", identity=identity_of(cluster))
    sales = pandas.DataFrame({"price": range(50_000), "quantity": 2}).to_parquet()
    fs.pipe({f"/sales/{number}.parquet": sales for number in range(48)} | {"/reports/out/old": b""})
    leader = cluster.leader()
    job = program(cluster, REPOSITORY / "examples/python/dask_job.py", "/sales", "/reports/out")
    with fs.client.watch("/reports", recursive=True) as watch, job as process:
        while not (first := watch.poll(300)).path.endswith(".parquet"):
            pass
        leader.kill()
        killed = datetime.now(UTC)
        fs.rm("/sales/*.parquet")
        assert process.wait(300) == 0
        events = [first]
        while events[-1].kind != "remove":
            events.append(watch.poll(60))
    [published] = [it for it in events if it.path.startswith("/reports/out")]
    assert published.exchange
    assert any(it.time > killed for it in events if it.path.endswith(".parquet"))
    assert pandas.read_parquet("/reports/out", filesystem=fs)["revenue"].sum() == 48 * 2 * sum(range(50_000))
    assert fs.ls("/reports", detail=False) == ["/reports/out"] and fs.client.snapshots("/sales") == []
