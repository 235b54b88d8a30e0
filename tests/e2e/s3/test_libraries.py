"""Data libraries that store tables and arrays in S3, configured as in docs/guide/use/s3.md.

Each test imports its library itself, because `scripts/clients.sh --quick` does not install them.
"""

import io
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, duckdb_with_httpfs, keys_of, random_bytes, until

pytestmark = pytest.mark.slow


def storage_options(cluster, node=0):
    """The options of the libraries that use Rust's `object_store`."""
    return {
        "aws_endpoint": cluster.nodes[node].s3_url,
        "aws_access_key_id": cluster.admin_key.access_key,
        "aws_secret_access_key": cluster.admin_key.secret_key,
        "aws_region": "us-east-1",
        "allow_http": "true",
    }


def arrow_file_system(cluster, node=0):
    from pyarrow.fs import S3FileSystem

    return S3FileSystem(
        endpoint_override=cluster.nodes[node].s3_url,
        access_key=cluster.admin_key.access_key,
        secret_key=cluster.admin_key.secret_key,
        region="us-east-1",
    )


def duckdb_connection(cluster, node):
    connection = duckdb_with_httpfs()
    connection.execute(f"""
        CREATE SECRET (TYPE s3, ENDPOINT '{cluster.nodes[node].s3_address}', URL_STYLE 'path',
            USE_SSL false, KEY_ID '{cluster.admin_key.access_key}',
            SECRET '{cluster.admin_key.secret_key}')""")
    return connection


def test_pyarrow_and_duckdb_query_each_others_partitioned_parquet(cluster, bucket):
    import pyarrow as pa
    import pyarrow.dataset as ds

    cities = ["Oslo", "New York", "São Paulo", "a+b"]
    table = pa.table({"n": range(40_000), "city": cities * 10_000})
    files = {"filesystem": arrow_file_system(cluster), "format": "parquet"}
    # The second write deletes the directories of the first.
    for _ in range(2):
        ds.write_dataset(
            table,
            f"{bucket}/arrow",
            partitioning=["city"],
            partitioning_flavor="hive",
            existing_data_behavior="delete_matching",
            **files,
        )

    duckdb = duckdb_connection(cluster, node=1)
    written = f"read_parquet('s3://{bucket}/arrow/*/*.parquet')"
    counts = duckdb.sql(f"SELECT city, count(*) FROM {written} GROUP BY city").fetchall()
    assert dict(counts) == dict.fromkeys(cities, 10_000)
    duckdb.sql(f"COPY (FROM {written}) TO 's3://{bucket}/duck' (FORMAT parquet, PARTITION_BY city)")

    files["filesystem"] = arrow_file_system(cluster, node=2)
    read = ds.dataset(f"{bucket}/duck", partitioning="hive", **files).to_table()
    assert read.sort_by("n").to_pydict() == table.to_pydict()


def test_pyarrow_creates_moves_and_deletes_directories(cluster, s3, bucket):
    from pyarrow.fs import FileSelector, FileType

    files, body = arrow_file_system(cluster), random_bytes(11 * MIB)
    files.create_dir(f"{bucket}/a/empty")
    with files.open_output_stream(f"{bucket}/a/b/file") as stream:
        stream.write(body)
    files.move(f"{bucket}/a/b/file", f"{bucket}/a/moved")

    found = files.get_file_info(FileSelector(f"{bucket}/a", recursive=True))
    assert {entry.base_name: entry.type for entry in found} == {
        "b": FileType.Directory,
        "empty": FileType.Directory,
        "moved": FileType.File,
    }
    assert files.open_input_file(f"{bucket}/a/moved").read_at(100, 10 * MIB) == body[10 * MIB :][:100]
    files.delete_dir(f"{bucket}/a")
    assert files.get_file_info(f"{bucket}/a").type == FileType.NotFound
    assert keys_of(s3, bucket) == []


def test_no_deltalake_commit_is_lost_when_the_leader_is_killed(new_cluster):
    import pyarrow as pa
    from deltalake import CommitProperties, DeltaTable, write_deltalake

    cluster = new_cluster()
    uri, leader = f"s3://{cluster.bucket()}/table", cluster.leader()
    survivor = (leader.index + 1) % 3
    ids, acknowledged, failed, done = itertools.count(), [], [], threading.Event()

    def append(node, row):
        write_deltalake(
            uri,
            pa.table({"id": [row]}),
            mode="append",
            storage_options=storage_options(cluster, node) | {"max_retries": "3"},
            commit_properties=CommitProperties(max_commit_retries=1000),
        )
        acknowledged.append(row)

    def write(node):
        while not done.is_set():
            row = next(ids)
            try:
                append(node, row)
            except Exception:
                # Only the killed node may fail a commit, which then has an unknown outcome.
                if node != leader.index:
                    raise
                failed.append(row)
                node = survivor

    append(0, next(ids))
    with ThreadPoolExecutor(8) as pool:
        writers = [pool.submit(write, index % 3) for index in range(8)]
        try:
            until(lambda: len(acknowledged) >= 20, "commits before the kill", 200)
            assert failed == []
            leader.kill()
            goal = len(acknowledged) + 30
            until(lambda: len(acknowledged) >= goal, "commits after the kill", 200)
        finally:
            done.set()
        for writer in writers:
            writer.result()

    table = DeltaTable(uri, storage_options=storage_options(cluster, survivor))
    rows = table.to_pyarrow_table(engine="datafusion")["id"].to_pylist()
    assert sorted(row for row in rows if row not in failed) == sorted(acknowledged)
    # A commit that its writer was told had failed would be repeated, as a version without a new row.
    assert table.version() + 1 == len(rows)


def test_deltalake_compacts_and_vacuums(cluster, s3, bucket):
    import pyarrow as pa
    from deltalake import DeltaTable, write_deltalake

    uri, options = f"s3://{bucket}/table", storage_options(cluster)
    for n in range(4):
        rows = pa.table({"n": [n, n], "part": ["a", "b"]})
        write_deltalake(uri, rows, mode="append", partition_by=["part"], storage_options=options)
    table = DeltaTable(uri, storage_options=options)
    table.delete("part = 'b'")
    table.optimize.compact()
    table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False, full=True)
    assert sorted(table.to_pyarrow_table(engine="datafusion")["n"].to_pylist()) == [0, 1, 2, 3]
    assert len(keys_of(s3, bucket, Prefix="table/part=")) == 1


def test_concurrent_lance_appends_all_commit(cluster, bucket):
    import lance
    import pyarrow as pa

    uri = f"s3://{bucket}/table.lance"

    def write(n, mode="append"):
        options = storage_options(cluster, n % 3)
        lance.write_dataset(pa.table({"n": [n]}), uri, mode=mode, storage_options=options)

    write(0, "create")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(1, 13)))
    dataset = lance.dataset(uri, storage_options=storage_options(cluster))
    assert dataset.version == 13
    assert sorted(dataset.to_table()["n"].to_pylist()) == list(range(13))


def test_icechunk_commits_and_detects_a_conflict(cluster, bucket):
    import icechunk
    import zarr

    def storage(node):
        return icechunk.s3_storage(
            bucket=bucket,
            prefix="repository",
            endpoint_url=cluster.nodes[node].s3_url,
            access_key_id=cluster.admin_key.access_key,
            secret_access_key=cluster.admin_key.secret_key,
            region="us-east-1",
            allow_http=True,
            force_path_style=True,
        )

    session = icechunk.Repository.create(storage(0)).writable_session("main")
    zarr.create_array(session.store, shape=2000, chunks=1000, dtype="i4", compressors=None)
    session.commit("create")

    first, second = (icechunk.Repository.open(storage(n)).writable_session("main") for n in (1, 2))
    zarr.open_array(first.store)[:1000] = 1
    zarr.open_array(second.store)[1000:] = 2
    first.commit("first half")
    with pytest.raises(icechunk.ConflictError):
        second.commit("second half")
    second.commit("second half", rebase_with=icechunk.ConflictDetector())

    latest = icechunk.Repository.open(storage(0)).readonly_session("main")
    assert list(zarr.open_array(latest.store, mode="r")[:]) == [1] * 1000 + [2] * 1000


def test_obstore_writes_conditionally(cluster, s3, bucket):
    from obstore.exceptions import AlreadyExistsError, PreconditionError
    from obstore.store import S3Store

    options = storage_options(cluster)
    store = S3Store(bucket, client_options={"allow_http": options.pop("allow_http")}, config=options)
    created = store.put("d/file", b"first", mode="create")
    with pytest.raises(AlreadyExistsError):
        store.put("d/file", b"second", mode="create")
    store.put("d/file", b"second", mode={"e_tag": created["e_tag"]})
    with pytest.raises(PreconditionError):
        store.put("d/file", b"third", mode={"e_tag": created["e_tag"]})

    store.rename("d/file", "d/renamed")
    store.delete("d")
    assert keys_of(s3, bucket) == ["d/renamed"]
    assert store.get("d/renamed").bytes() == b"second"


def test_minio_uploads_in_parts_and_lists(cluster, bucket):
    from minio import Minio

    key, body = cluster.admin_key, random_bytes(11 * MIB)
    client = Minio(cluster.nodes[0].s3_address, key.access_key, key.secret_key, secure=False)
    client.put_object(bucket, "a b/large", io.BytesIO(body), len(body))
    assert [entry.object_name for entry in client.list_objects(bucket)] == ["a b/"]
    assert client.get_object(bucket, "a b/large").data == body


def test_libraries_tell_a_plus_from_a_space_in_a_copy_source(cluster, s3, bucket):
    from minio import Minio
    from minio.commonconfig import CopySource
    from obstore.store import S3Store

    options, key = storage_options(cluster), cluster.admin_key
    store = S3Store(bucket, client_options={"allow_http": options.pop("allow_http")}, config=options)
    minio = Minio(cluster.nodes[0].s3_address, key.access_key, key.secret_key, secure=False)
    for name in ("a b", "a+b"):
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    for name in ("a b", "a+b"):
        arrow_file_system(cluster).copy_file(f"{bucket}/{name}", f"{bucket}/pyarrow")
        store.copy(name, "obstore")
        minio.copy_object(bucket, "minio", CopySource(bucket, name))
        for copy in ("pyarrow", "obstore", "minio"):
            assert s3.get_object(Bucket=bucket, Key=copy)["Body"].read() == name.encode(), copy
