"""`dfs.Client`: files, conditions, batches, locks, watches, versions and snapshots."""

import array
import errno
import io
import os
import pickle
import random
import sys
from concurrent.futures import ThreadPoolExecutor

import dfs
import pytest

from e2e.harness import MIB, random_bytes, until

from .support import environment


def test_a_write_replaces_only_what_it_was_told_to(client, cluster, d):
    first = client.write(f"{d}/f", b"one", mode=0o600)
    with pytest.raises(FileExistsError, match="overwrite=True"):
        client.write(f"{d}/f", b"two")
    second = client.write(f"{d}/f", b"two", if_match=first)
    with pytest.raises(dfs.ConflictError) as raised:
        client.write(f"{d}/f", b"three", if_match=first)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.current_etag, error.filename) == ("conflict", second, f"{d}/f")
    assert cluster.dfs("cat", f"{d}/f").stdout == b"two"
    entry = client.stat(f"{d}/f")
    assert (entry.size, entry.etag, entry.mode, entry.version) == (3, second, 0o600, 2)
    client.remove(f"{d}/f")
    with pytest.raises(dfs.ConflictError):
        client.write(f"{d}/f", b"three", if_match=second)


def test_concurrent_overwrites_and_appends_all_succeed(client, d):
    def work(number):
        client.write(f"{d}/f", bytes([number]), overwrite=True)
        client.append(f"{d}/log", bytes([number]))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(24)))
    assert client.stat(f"{d}/f").version == 24
    assert sorted(client.read(f"{d}/log")) == list(range(24))


def test_errors_have_the_classes_of_local_ones(client, user, d):
    client.write(f"{d}/f", b"", mode=0o600)
    for call, expected, number in [
        (lambda: client.read(f"{d}/missing"), FileNotFoundError, errno.ENOENT),
        (lambda: client.open(f"{d}/missing/f", "wb"), FileNotFoundError, errno.ENOENT),
        (lambda: client.read(d), IsADirectoryError, errno.EISDIR),
        (lambda: client.write(d, b"", overwrite=True), IsADirectoryError, errno.EISDIR),
        (lambda: client.ls(f"{d}/f"), NotADirectoryError, errno.ENOTDIR),
        (lambda: client.remove(d), dfs.NotEmptyError, errno.ENOTEMPTY),
        (lambda: dfs.Client(**user).read(f"{d}/f"), PermissionError, errno.EACCES),
        (lambda: client.stat("relative"), ValueError, errno.EINVAL),
        (lambda: client.write(f"{d}/f", b"", if_match=""), ValueError, errno.EINVAL),
        (lambda: client.lock(f"{d}/f", ttl=-1), ValueError, errno.EINVAL),
    ]:
        with pytest.raises(expected) as raised:
            call()
        assert isinstance(raised.value, dfs.Error) and raised.value.errno == number
    for data in ["text", 5, None]:
        with pytest.raises(TypeError):
            client.write(f"{d}/g", data)


def test_a_reader_behaves_like_a_local_file_and_keeps_its_version(client, d):
    data = random_bytes(3 * MIB + 5)
    with client.open(f"{d}/new/f", "xb", parents=True) as writer:
        writer.write(data[:7])
        writer.write(data[7:])
        assert not client.exists(f"{d}/new/f")
    assert client.read(f"{d}/new/f", 3, -3) == data[3:-3]
    model, rng = io.BytesIO(data), random.Random(1)
    with client.open(f"{d}/new/f") as file:
        assert file.etag == writer.etag
        client.write(f"{d}/new/f", b"other", overwrite=True)
        for _ in range(150):
            if rng.random() < 0.3:
                offset = rng.choice([rng.randrange(len(data) + 99), max(0, model.tell() - 9), len(data) - 2])
                assert file.seek(offset) == model.seek(offset)
            size = rng.choice([0, 1, 5000, 65536, 70_000, 300_000])
            own, expected = array.array("H", [0]) * size, array.array("H", [0]) * size
            match rng.randrange(3):
                case 0:
                    assert file.read(size) == model.read(size)
                case 1:
                    assert (file.readinto(own), own) == (model.readinto(expected), expected)
                case 2:
                    assert file.readline() == model.readline()
        file.seek(0)
        with pytest.raises(TypeError):
            file.readinto(bytes(MIB))


@pytest.mark.slow
def test_a_file_of_many_chunks_is_written_appended_to_and_read(client, d):
    data = random_bytes(40 * MIB + 1)
    client.write(f"{d}/f", data)
    with pytest.raises(FileExistsError):
        client.write(f"{d}/f", data)
    assert client.read(f"{d}/f") == data
    with client.open(f"{d}/f", "ab") as file:
        file.write(data[: 2 * MIB])
    with client.open(f"{d}/f") as file:
        assert b"".join(iter(lambda: file.read(999_999), b"")) == data + data[: 2 * MIB]


def test_a_writer_whose_failure_was_ignored_commits_nothing(client, d):
    stale = client.write(f"{d}/f", b"one")
    client.write(f"{d}/f", b"two", overwrite=True)
    file = client.open(f"{d}/f", "wb", if_match=stale)
    with pytest.raises(dfs.ConflictError):
        file.write(bytes(16 * MIB))
    with pytest.raises(dfs.ConflictError):
        file.close()
    assert client.read(f"{d}/f") == b"two"


def test_trees_are_uploaded_copied_walked_and_downloaded(client, d, tmp_path):
    (tmp_path / "in/sub").mkdir(parents=True)
    (tmp_path / "in/sub/f").write_text("content")
    client.upload_tree(tmp_path / "in", f"{d}/a")
    client.upload(tmp_path / "in/sub/f", f"{d}/a/g")
    client.copy_tree(f"{d}/a", f"{d}/b")
    with pytest.raises(FileExistsError, match="failed entries: 2"):
        client.copy_tree(f"{d}/a", f"{d}/b")
    assert [it.name for it in client.walk(f"{d}/b")] == ["g", "sub", "f"]
    client.download(f"{d}/b", tmp_path / "out")
    client.download(f"{d}/b/g", tmp_path / "g")
    assert (tmp_path / "out/sub/f").read_text() == (tmp_path / "g").read_text() == "content"


def test_reads_follow_links_and_changes_do_not(client, fs, d):
    client.write(f"{d}/run/f", b"data", parents=True)
    client.symlink("run", f"{d}/latest")
    client.symlink("loop", f"{d}/loop")
    assert client.read(f"{d}/latest/f") == client.open(f"{d}/latest/f").read() == b"data"
    assert client.stat(f"{d}/latest", follow_symlinks=False).target == "run"
    assert fs.find(f"{d}/latest") == [f"{d}/latest/f"]
    assert [it["type"] for it in fs.ls(d)] == ["directory", "other", "directory"]
    with pytest.raises(dfs.SymlinkError):
        client.write(f"{d}/latest/g", b"")
    fs.rm(f"{d}/latest", recursive=True)
    assert client.exists(f"{d}/run/f")


def test_a_batch_applies_all_or_nothing_and_once(client, d):
    client.write(f"{d}/old", b"old")
    with pytest.raises(FileExistsError) as raised, client.batch() as batch:
        batch.write(f"{d}/new", b"new")
        batch.check(f"{d}/old", if_absent=True)
    assert raised.value.operation == 1
    with pytest.raises(KeyError), client.batch() as batch:
        batch.remove(f"{d}/old")
        raise KeyError
    assert [it.name for it in client.ls(d)] == ["old"]
    for _ in range(2):
        with client.batch(op_id=f"job{d[1:]}") as batch:
            batch.append(f"{d}/log", b"once")
            batch.rename(f"{d}/old", f"{d}/moved")
            batch.write(f"{d}/large", random_bytes(MIB))
    assert client.read_many(f"{d}/{it}" for it in ["log", "moved", "large"]) == [
        b"once",
        b"old",
        random_bytes(MIB),
    ]
    assert batch.etags[2] == client.stat(f"{d}/large").etag


def test_a_lock_excludes_others_and_fences_its_holder(client, cluster, d):
    with client.lock(f"{d}/f") as first:
        with pytest.raises(dfs.LockedError):
            client.lock(f"{d}/f", wait=0)
        with pytest.raises(dfs.LockedError, match="lock.client"):
            client.write(f"{d}/f", b"other")
        with first.client.lock(f"{d}/g") as both:
            both.client.write_many({f"{d}/f": b"own", f"{d}/g": b"own"})
        assert first.remaining() > 0
    with pytest.raises(dfs.LockLostError), client.lock(f"{d}/f", wait=0) as second:
        assert second.fence > first.fence
        cluster.dfs("unlock", f"{d}/f", "--token", second.token)
        with pytest.raises(dfs.LockLostError):
            second.client.write(f"{d}/f", b"late", overwrite=True)
    assert client.read(f"{d}/f") == b"own"


def test_a_program_works_under_the_lock_of_the_command_line(client, cluster, d):
    path = f"PYTHONPATH={environment(cluster)['PYTHONPATH']}"
    code = f"import dfs; dfs.connect().write('{d}/f', b'own')"
    cluster.dfs("lock", f"{d}/f", "--", "env", path, sys.executable, "-c", code)
    assert client.read(f"{d}/f") == b"own"


def test_a_watch_delivers_each_change_once_and_resumes(client, d):
    with client.watch(d, recursive=True) as watch:
        assert watch.poll(0) is None
        client.write(f"{d}/a", b"")
        client.rename(f"{d}/a", f"{d}/b")
        created = next(watch)
        assert (created.kind, created.path) == ("create", f"{d}/a")
        for resumed in [pickle.loads(pickle.dumps(watch)), client.watch(d, revision=created.revision), watch]:
            event = resumed.poll(60)
            assert (event.kind, event.source, event.path) == ("rename", f"{d}/a", f"{d}/b")
        client.remove(d, recursive=True)
        with pytest.raises(FileNotFoundError):
            list(watch)
    assert list(watch) == []


def test_versions_and_the_trash(client, d):
    client.write(f"{d}/f", b"one")
    client.write(f"{d}/f", b"second", overwrite=True)
    assert [(it.version, it.size) for it in client.versions(f"{d}/f")] == [(2, 6), (1, 3)]
    assert client.read(f"{d}/f", 1, version=1) == b"ne"
    client.restore(f"{d}/f", 1)
    client.remove(f"{d}/f")
    client.undelete(f"{d}/f")
    assert client.read(f"{d}/f") == b"one"


def test_snapshots_are_read_compared_and_rolled_back(client, d):
    client.write(f"{d}/f", b"one")
    snapshot = client.create_snapshot(d, "before")
    client.write(f"{d}/f", b"two", overwrite=True)
    assert client.snapshots(d) == [snapshot]
    assert client.read(f"{snapshot.snapshot_path}/f") == b"one"
    assert not client.exists(f"{snapshot.snapshot_path}/missing")
    assert [
        (it.change, os.path.basename(it.path)) for it in client.diff(d, "before") if it.kind == "file"
    ] == [("update", "f")]
    saved = client.rollback(d, "before")
    assert client.read_many([f"{d}/f", f"{d}/.snap/{saved}/f"]) == [b"one", b"two"]
    client.remove_snapshot(d, "before")
    assert not client.exists(snapshot.snapshot_path)
    # Its files are unknown, not absent.
    with pytest.raises(dfs.NoSnapshotError):
        client.read(f"{snapshot.snapshot_path}/f")


@pytest.mark.slow
def test_a_versioned_tree_and_a_quota(client, fs, cluster, d):
    fs.pipe({f"{d}/v/f": b"one", f"{d}/outside": b"two"})
    cluster.dfs("policy", "set", f"{d}/v", "--versioning", "enabled")
    fs.mv(f"{d}/outside", f"{d}/v/f")
    fs.rm(f"{d}/v/f")
    assert [it.kind for it in client.versions(f"{d}/v/f")] == ["delete_marker", "file"] * 2
    assert fs.find(d) == [] and not fs.exists(f"{d}/v/f")
    with pytest.raises(FileNotFoundError):
        fs.cat(f"{d}/v/f")
    fs.pipe(f"{d}/v/f", b"three", mode="create")
    cluster.dfs("quota", "set", d, "--entries=4")
    with pytest.raises(dfs.QuotaError):
        until(lambda: fs.touch(f"{d}/{os.urandom(8).hex()}"), "the quota is full")
