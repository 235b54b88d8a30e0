"""Command-line S3 clients, configured as in docs/guide/use/s3.md."""

import contextlib
import json
import os
import sqlite3

import pytest

from e2e.harness import MIB, Shell, keys_of, random_bytes, until

pytestmark = pytest.mark.slow

# Names whose order differs between a directory tree and S3, and names that need escaping.
NAMES = ["a-b", "a.txt", "a/x", "a/y/z", "a0", "with space/a+b&c=d%20.txt", "ünïcode/日本語"]


@pytest.fixture
def shell(cluster, tmp_path):
    return Shell(cluster, tmp_path)


def write_tree(root, large_size):
    """Writes small files, an empty one and a large one, with times before that of any upload."""
    files = {name: name.encode() for name in NAMES}
    files |= {f"many/{n % 7}/{n}": random_bytes(n * 500, n) for n in range(60)}
    files["large"] = random_bytes(large_size)
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
        os.utime(root / name, (1_600_000_000, 1_600_000_000))
    return root


def read_tree(root):
    files = (path for path in root.rglob("*") if path.is_file())
    return {str(path.relative_to(root)): hash(path.read_bytes()) for path in files}


def change_tree(root):
    """Removes a file, moves the only file of a directory, and changes a third."""
    (root / "a0").unlink()
    (root / "a/y/z").rename(root / "a/z")
    (root / "a.txt").write_bytes(b"other content")
    os.utime(root / "a.txt", (1_700_000_000, 1_700_000_000))


@pytest.mark.parametrize("fixture", ["cluster", "tls_cluster"])
def test_aws_sync_both_ways_transfers_nothing_the_second_time(request, fixture, tmp_path):
    cluster = request.getfixturevalue(fixture)
    shell, remote = Shell(cluster, tmp_path), f"s3://{cluster.bucket()}/tree"
    source = write_tree(tmp_path / "source", 17 * MIB)

    def sync(*args):
        return shell("aws", "s3", "sync", "--delete", "--no-progress", *args).splitlines()

    def sync_both_ways(transfers):
        # Small pages put page boundaries between the names whose order is difficult.
        for direction in (["source", remote], [remote, "copy", "--exact-timestamps"]):
            assert len(sync(*direction)) == transfers
            assert sync(*direction, "--page-size", "2") == []
        assert read_tree(tmp_path / "copy") == read_tree(source)

    sync_both_ways(len(read_tree(source)))
    change_tree(source)
    sync_both_ways(4)


def test_aws_moves_a_large_object_and_respects_no_overwrite(shell, s3, bucket):
    body = random_bytes(17 * MIB)
    s3.put_object(Bucket=bucket, Key="large", Body=body)
    s3.put_object(Bucket=bucket, Key="small", Body=b"small")
    shell("aws", "s3", "mv", f"s3://{bucket}/large", f"s3://{bucket}/moved/large")
    shell("aws", "s3", "mv", "--no-overwrite", f"s3://{bucket}/small", f"s3://{bucket}/moved/large")
    assert keys_of(s3, bucket) == ["moved/large", "small"]
    assert s3.get_object(Bucket=bucket, Key="moved/large")["Body"].read() == body

    shell("aws", "s3", "rb", "--force", f"s3://{bucket}")
    assert bucket not in [entry["Name"] for entry in s3.list_buckets()["Buckets"]]


def test_rclone_syncs_checks_and_purges(shell, s3, tmp_path):
    source, remote = write_tree(tmp_path / "source", 11 * MIB), "dfs:made-by-rclone"
    shell.env["RCLONE_S3_UPLOAD_CUTOFF"] = "5M"

    def sync():
        shell("rclone", "sync", "source", remote)
        shell("rclone", "check", "source", remote)
        report = shell("rclone", "sync", "--dry-run", "--combined", "-", "source", remote)
        assert sorted(report.splitlines()) == sorted(f"= {name}" for name in read_tree(source))

    sync()
    change_tree(source)
    # rclone stores a new time by copying the object onto itself.
    os.utime(source / "large", (1_500_000_000, 1_500_000_000))
    sync()
    shell("rclone", "sync", remote, "copy")
    assert read_tree(tmp_path / "copy") == read_tree(source)
    assert (tmp_path / "copy/large").stat().st_mtime == 1_500_000_000

    shell("rclone", "purge", remote)
    assert "made-by-rclone" not in [entry["Name"] for entry in s3.list_buckets()["Buckets"]]


def test_rclone_and_dfs_see_the_same_tree(cluster, shell, bucket, tmp_path):
    source = write_tree(tmp_path / "source", MIB)
    cluster.dfs("put", "-r", source, f"/s3/{bucket}/native")
    shell("rclone", "check", "--download", "source", f"dfs:{bucket}/native")
    shell("rclone", "copy", f"dfs:{bucket}/native", f"dfs:{bucket}/copied")
    cluster.dfs("mv", f"/s3/{bucket}/copied", f"/s3/{bucket}/moved")
    shell("rclone", "check", "source", f"dfs:{bucket}/moved")
    cluster.dfs("get", "-r", f"/s3/{bucket}/moved", tmp_path / "copy")
    assert read_tree(tmp_path / "copy") == read_tree(source)


def test_s5cmd_copies_both_ways_and_removes(shell, s3, bucket, tmp_path):
    source = write_tree(tmp_path / "source", 11 * MIB)
    s5cmd = ["s5cmd", "--retry-count", "0"]
    shell(*s5cmd, "cp", "--part-size", "5", "source/", f"s3://{bucket}/")
    assert shell(*s5cmd, "sync", "source/", f"s3://{bucket}/") == ""
    shell(*s5cmd, "cp", f"s3://{bucket}/*", "copy/")
    assert read_tree(tmp_path / "copy") == read_tree(source)
    shell(*s5cmd, "rm", f"s3://{bucket}/*")
    assert keys_of(s3, bucket) == []


@pytest.mark.parametrize("victim", ["the leader", "restic's node"])
def test_restic_backs_up_while_a_node_is_killed(new_cluster, tmp_path, victim):
    cluster = new_cluster(tls=victim == "restic's node")
    leader, bucket = cluster.leader(), cluster.bucket()
    gateway, third = (node for node in cluster.nodes if node is not leader)
    shell = Shell(cluster, tmp_path, gateway.index)
    restic = ["restic", "--no-cache", "--repo", f"s3:{shell.url}/{bucket}/repository"]
    source = write_tree(tmp_path / "source", 64 * MIB)
    shell(*restic, "init")

    # The limit, in KiB/s, keeps the backup running until the node has been killed.
    slowly = ["--pack-size", "4", "--limit-upload", "8192"]
    with shell.background(*restic, "backup", "--quiet", *slowly, "source") as backup:
        watcher = cluster.s3(third.index)
        until(lambda: keys_of(watcher, bucket, Prefix="repository/data/"), "a pack is stored")
        assert backup.poll() is None
        if victim == "the leader":
            leader.kill()
        else:
            gateway.kill()
            gateway.start()
        assert backup.wait(300) == 0

    shell(*restic, "check", "--read-data")
    shell(*restic, "restore", "latest", "--target", "restored")
    assert read_tree(tmp_path / "restored/source") == read_tree(source)
    [snapshot] = json.loads(shell(*restic, "snapshots", "--json"))
    shell(*restic, "forget", "--prune", snapshot["id"])
    assert keys_of(watcher, bucket, Prefix="repository/data/") == []


def test_litestream_replicates_and_restores_a_database(shell, s3, bucket, tmp_path):
    replica = f"s3://{bucket}/app?endpoint={shell.url}"
    with contextlib.closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE numbers (n)")
        database.executemany("INSERT INTO numbers VALUES (?)", [(n,) for n in range(100)])
        with shell.background("litestream", "replicate", "app.db", replica):
            until(lambda: keys_of(s3, bucket), "the database is replicated")
    shell("litestream", "restore", "-o", "restored.db", replica)
    with contextlib.closing(sqlite3.connect(tmp_path / "restored.db")) as database:
        assert database.execute("SELECT sum(n) FROM numbers").fetchone() == (4950,)
