"""Programs that share files through two mounts, and a mount beside the other interfaces."""

import contextlib
import os
import sqlite3
import sys

import pytest

from e2e.harness import background, opened, run

# Each transaction depends on the one before, so a stale read or a lost write shows in the rows.
TRANSACTIONS = """
import sqlite3, sys
path, writer, count = sys.argv[1:]
database = sqlite3.connect(path, timeout=600, isolation_level=None)
for _ in range(int(count)):
    database.execute("BEGIN IMMEDIATE")
    [[number]] = database.execute("UPDATE counter SET n = n + 1 RETURNING n")
    database.execute("INSERT INTO rows VALUES (?, ?, randomblob(500))", (number, writer))
    database.execute("COMMIT")
"""


@pytest.mark.parametrize("count", [4, pytest.param(500, marks=pytest.mark.slow)])
def test_sqlite_keeps_the_transactions_of_two_mounts(a, b, count):
    with contextlib.closing(sqlite3.connect(a / "db")) as database:
        database.executescript("""
            BEGIN;
            CREATE TABLE counter AS SELECT 0 AS n;
            CREATE TABLE rows (number INTEGER PRIMARY KEY, writer, padding);
            CREATE INDEX by_writer ON rows (writer);
            COMMIT;
        """)
    writers = [
        background(run, sys.executable, "-c", TRANSACTIONS, directory / "db", name, count)
        for name, directory in [("a", a), ("b", b)]
    ]
    for writer in writers:
        writer.result()

    for directory in (a, b):
        with contextlib.closing(sqlite3.connect(directory / "db")) as database:
            assert database.execute("PRAGMA journal_mode").fetchall() == [("delete",)]
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert database.execute("SELECT n FROM counter").fetchall() == [(2 * count,)]
            rows = database.execute("SELECT writer, count(*) FROM rows GROUP BY 1").fetchall()
            assert rows == [("a", count), ("b", count)]
    assert os.listdir(b) == ["db"]


def append_and_close(path, records):
    for record in records:
        with opened(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
            os.write(fd, record)


def append_and_sync(path, records):
    with opened(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
        for record in records:
            os.write(fd, record)
            os.fsync(fd)


@pytest.mark.parametrize("count", [10, pytest.param(200, marks=pytest.mark.slow)])
@pytest.mark.parametrize("append", [append_and_close, append_and_sync])
def test_appends_of_two_mounts_are_all_kept_in_order(a, b, append, count):
    records = {
        name: [b"%s %d %s\n" % (name, n, name * (n * 7 % 300)) for n in range(count)] for name in (b"a", b"b")
    }
    writers = [background(append, d / "log", records[n]) for n, d in [(b"a", a), (b"b", b)]]
    for writer in writers:
        writer.result()

    for directory in (a, b):
        lines = (directory / "log").read_bytes().splitlines(keepends=True)
        assert len(lines) == 2 * count
        for name in records:
            assert [line for line in lines if line.startswith(name)] == records[name]
    assert os.listdir(a) == ["log"]


def test_what_one_interface_has_written_every_other_reads_at_once(cluster, mount_a, mount_b):
    s3, bucket = cluster.s3(), cluster.bucket()
    path = f"/s3/{bucket}/f"
    a, b = mount_a.path / path[1:], mount_b.path / path[1:]
    url = f"/v1/files{path}"

    def put_by_http(data):
        etag = cluster.api("HEAD", url).headers["etag"]
        assert cluster.api("PUT", url, data, {"if-match": etag}).status == 200

    writers = [
        lambda data: s3.put_object(Bucket=bucket, Key="f", Body=data),
        a.write_bytes,
        put_by_http,
        b.write_bytes,
        lambda data: cluster.dfs("put", "--overwrite", "-", path, input=data),
    ]
    assert not a.exists() and os.listdir(b.parent) == []
    # The sizes grow, shrink and stay, so that neither a cached size nor a cached page goes unseen.
    for number, (write, size) in enumerate(zip(writers, [10, 70_000, 5, 5, 9])):
        data = bytes([number + 1]) * size
        write(data)
        assert os.listdir(b.parent) == ["f"]
        assert a.read_bytes() == data and b.read_bytes() == data
        assert s3.get_object(Bucket=bucket, Key="f")["Body"].read() == data
    s3.delete_object(Bucket=bucket, Key="f")
    with pytest.raises(FileNotFoundError):
        a.read_bytes()
    assert os.listdir(b.parent) == []


@pytest.mark.parametrize("first_call", ["open", "stat"])
@pytest.mark.parametrize("flags", [0, os.O_TRUNC], ids=["edit", "replacement"])
def test_a_version_that_s3_has_deleted_is_not_served(cluster, new_mount, flags, first_call):
    s3, bucket = cluster.s3(), cluster.bucket()
    options = ["--strict"] if first_call == "stat" else []
    path = new_mount(*options, remote=f"/s3/{bucket}").path / "f"
    s3.put_object(Bucket=bucket, Key="f", Body=b"good")
    with opened(path, os.O_RDWR | flags) as fd:
        os.write(fd, b"withdrawn")
        os.fsync(fd)
        version = cluster.json("stat", f"/s3/{bucket}/f")["etag"]
        s3.delete_object(Bucket=bucket, Key="f", VersionId=version)
        if first_call == "stat":
            assert path.stat().st_size == 4
        assert path.read_bytes() == b"good"
