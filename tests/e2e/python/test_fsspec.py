"""Each behaviour that the file system must not inherit from fsspec. test_faults.py has those in an outage."""

import gc
import gzip
import itertools
import os
import pickle
from concurrent.futures import ThreadPoolExecutor

import dfs
import fsspec
import pytest

from e2e.harness import MIB, random_bytes, until

from .support import identity_of, served_bytes

OPENERS = {
    "binary": lambda fs, path: fs.open(path, "wb"),
    "text": lambda fs, path: fs.open(path, "w"),
    "binary gzip": lambda fs, path: fs.open(path, "wb", compression="gzip"),
    "text gzip": lambda fs, path: fs.open(path, "w", compression="gzip"),
    "binary URL": lambda fs, path: fsspec.open(f"dfs://{path}", "wb"),
    "text URL": lambda fs, path: fsspec.open(f"dfs://{path}", "w"),
    "text gzip URL": lambda fs, path: fsspec.open(f"dfs://{path}", "w", compression="gzip"),
}


def tree(fs, top):
    return {path.removeprefix(f"{top}/"): data for path, data in fs.cat(fs.find(top)).items()}


def test_a_directory_that_cannot_be_listed_is_never_taken_for_empty(fs, user, d, tmp_path):
    fs.pipe({f"{d}/a/f": b"", f"{d}/b/secret/f": b""})
    fs.client.chmod(f"{d}/b/secret", 0o700)
    other, hidden = fsspec.filesystem("dfs", **user), f"{d}/b/secret/f"
    for call in [
        lambda: other.exists(hidden),
        lambda: other.isfile(hidden),
        lambda: other.isdir(hidden),
        lambda: list(other.walk(d)),
        lambda: list(other.walk(d, on_error="raise")),
        lambda: other.find(d),
        lambda: other.glob(f"{d}/**/f"),
        lambda: other.du(d),
        lambda: other.cat([hidden], on_error="omit"),
        lambda: other.get(d, str(tmp_path), recursive=True),
    ]:
        with pytest.raises(PermissionError):
            call()
    failures = []
    assert len(list(other.walk(d, on_error=failures.append))) == 3 and len(failures) == 1
    assert not other.exists(f"{d}/a/f/below")
    assert other.find(f"{d}/none") == list(other.walk(f"{d}/none")) == []


def test_mv_is_a_rename_that_replaces(fs, d):
    fs.pipe({f"{d}/a/f": b"new", f"{d}/a/g": b"old", f"{d}/c/g": b"other"})
    inode = fs.info(f"{d}/a/f")["inode"]
    fs.mv(f"{d}/a/f", f"{d}/a/g")
    with pytest.raises(ValueError, match="into itself"):
        fs.mv(f"{d}/a", f"{d}/a/in/side", recursive=True)
    with pytest.raises(ValueError, match="both"):
        fs.mv(f"{d}/*/g", f"{d}/all/")
    fs.mv(f"{d}/a", f"{d}/new/b", recursive=True)
    fs.mv(f"{d}/c/*", f"{d}/new")
    assert tree(fs, d) == {"new/b/g": b"new", "new/g": b"other"}
    assert fs.info(f"{d}/new/b/g")["inode"] == inode


def test_an_existing_name_is_not_a_pattern(fs, d, tmp_path):
    fs.pipe({f"{d}/a[1]": b"literal", f"{d}/a1": b"match", f"{d}/d[1]/g": b"", f"{d}/d1/f": b""})
    assert fs.cat(f"{d}/a[1]") == b"literal"
    fs.get(f"{d}/a[1]", str(tmp_path / "l[1]"))
    fs.mv(f"{d}/a[1]", f"{d}/moved")
    fs.put(str(tmp_path / "l[1]"), f"{d}/a[1]")
    fs.copy(f"{d}/a[1]", f"{d}/copy")
    fs.rm(f"{d}/a[1]")
    with pytest.raises(FileNotFoundError):
        fs.rm(f"{d}/d[1]/f")
    fs.rm(f"{d}/d[1]/*")
    assert tree(fs, d) == {"a1": b"match", "moved": b"literal", "copy": b"literal", "d1/f": b""}
    assert fs.cat(f"{d}/a[1]") == {f"{d}/a1": b"match"}


@pytest.mark.parametrize("how", OPENERS)
def test_an_exception_or_a_dropped_file_commits_nothing(fs, d, how, caplog):
    data = "new" if "text" in how else b"new"
    fs.pipe(f"{d}/f", b"old")
    with pytest.raises(KeyError), OPENERS[how](fs, f"{d}/f") as file:
        file.write(data)
        raise KeyError
    OPENERS[how](fs, f"{d}/f").__enter__().write(data)
    gc.collect()
    assert fs.cat(f"{d}/f") == b"old"
    assert "never closed" in caplog.text
    try:
        raise KeyError
    except KeyError:
        with OPENERS[how](fs, f"{d}/f") as file:
            file.write(data)
    assert (gzip.decompress if "gzip" in how else bytes)(fs.cat(f"{d}/f")) == b"new"


def test_an_exception_aborts_a_running_upload(fs, cluster, d):
    is_listed = lambda: f"{d}/f".encode() in cluster.dfs("upload", "ls").stdout
    with pytest.raises(KeyError), fs.open(f"{d}/f", "wb") as file:
        file.write(random_bytes(2 * MIB))
        until(is_listed, "the upload has started")
        raise KeyError
    until(lambda: not is_listed(), "the upload is aborted")
    assert not fs.exists(f"{d}/f")


@pytest.mark.parametrize("compression", [None, "gzip", "bz2", "zip"])
def test_exclusive_creation_is_checked_at_open_and_by_close(fs, d, compression, caplog):
    files = [fs.open(f"{d}/f", "x", compression=compression) for _ in range(2)]
    files[0].write("first")
    files[0].close()
    with pytest.raises(FileExistsError):
        files[1].close()
    assert "a commit has failed" in caplog.text
    with pytest.raises(FileExistsError):
        fs.open(f"{d}/f", "xb")
    assert fs.read_text(f"{d}/f", compression=compression) == "first"


def test_exactly_one_of_concurrent_creations_succeeds(fs, d, tmp_path):
    (tmp_path / "f").touch()
    with ThreadPoolExecutor(8) as pool:
        piped = [pool.submit(fs.pipe_file, f"{d}/f", b"", mode="create") for _ in range(8)]
        put = [pool.submit(fs.put_file, tmp_path / "f", f"{d}/g", mode="create") for _ in range(8)]
    for calls in (piped, put):
        assert sorted(type(it.exception()).__name__ for it in calls) == ["ExistsError"] * 7 + ["NoneType"]


def test_a_transaction_is_one_batch_of_one_thread(fs, d):
    fs.pipe(f"{d}/old", b"old")
    with pytest.raises(FileExistsError), fs.transaction, ThreadPoolExecutor() as pool:
        with fsspec.open(f"dfs://{d}/new/first", "w") as file:
            file.write("first")
        fs.rm(f"{d}/old")
        fs.pipe(f"{d}/taken", b"own", mode="create")
        pool.submit(fs.pipe, f"{d}/taken", b"other").result()
    with pytest.raises(KeyError), fs.transaction:
        fs.mv(f"{d}/old", f"{d}/moved")
        raise KeyError
    with pytest.raises(ValueError, match="still open"), fs.transaction:
        fs.rm(f"{d}/old")
        file = fs.open(f"{d}/unfinished", "wb")
    with pytest.raises(ValueError, match="has ended"):
        file.close()
    assert tree(fs, d) == {"old": b"old", "taken": b"other"}
    assert not fs.exists(f"{d}/new")


def test_a_transaction_replaces_a_tree_across_shards(fs, cluster, d, tmp_path):
    before = {"out/kept/f": b"old", "out/kept/stale": b"", "out/stale/f": b"", "log": b"1"}
    fs.pipe({f"{d}/{name}": data for name, data in before.items()})
    cluster.dfs("shard", "split", f"{d}/out/kept")
    large = random_bytes(MIB + 1)
    (tmp_path / "f").write_text("local")
    with fs.transaction:
        fs.rm(f"{d}/out", recursive=True)
        fs.pipe(f"{d}/out/kept/f", b"first")
        fs.pipe(f"{d}/out/kept/f", b"last")
        fs.copy(f"{d}/out/kept/f", f"{d}/copy")
        with pytest.raises(ValueError, match="changed it already"):
            fs.rm(f"{d}/out/kept/f")
        with fs.open(f"{d}/temporary", "wb") as file:
            file.write(large)
        fs.mv(f"{d}/temporary", f"{d}/out/new/large")
        fs.put(str(tmp_path / "f"), f"{d}/out/a/b/f")
        (tmp_path / "f").unlink()
        with fs.open(f"{d}/log", "a") as file:
            file.write("2")
        assert tree(fs, d) == before
    after = {
        "out/kept/f": b"last",
        "copy": b"last",
        "out/new/large": large,
        "out/a/b/f": b"local",
        "log": b"12",
    }
    assert tree(fs, d) == after
    assert fs.info(f"{d}/out/new/large")["mode"] == 0o644


def test_ranges_follow_the_rules_of_slices(fs, d):
    data = b"0123456789"
    fs.pipe(f"{d}/f", data)
    assert fs.cat_file(f"{d}/f", 6, 2) == b""
    starts, ends = zip(*itertools.product([None, -20, -3, 0, 4, 10, 20], repeat=2))
    assert fs.cat_ranges([f"{d}/f"] * len(starts), starts, ends) == [data[a:b] for a, b in zip(starts, ends)]


def test_a_pickled_reader_reads_its_version_or_fails(fs, d):
    fs.pipe(f"{d}/f", b"first")
    with fs.open(f"{d}/f") as file:
        file.read(1)
        pickled = pickle.dumps(file)
    fs.pipe(f"{d}/f", b"the second")
    assert pickle.loads(pickled).read() == b"irst"
    fs.rm(f"{d}/f")
    fs.pipe(f"{d}/f", b"another file")
    with pytest.raises(dfs.ConflictError):
        pickle.loads(pickled).read()


def test_only_sequential_reads_fetch_ahead(new_cluster):
    cluster = new_cluster(1)
    fs = fsspec.filesystem("dfs", identity=identity_of(cluster))
    fs.pipe("/f", random_bytes(8 * MIB))
    with fs.open("/f") as file:
        for offset in (4 * MIB, 0, 2 * MIB):
            file.seek(offset)
            file.read(MIB // 4)
        until(lambda: served_bytes(cluster) >= 0.75 * MIB, "the reads are counted")
        assert served_bytes(cluster) < 0.8 * MIB
        for _ in range(2):
            file.read(MIB)
        until(lambda: served_bytes(cluster) > 3 * MIB, "more is fetched than was read")


def test_many_small_files_share_requests(fs, d, tmp_path):
    files = {f"{d}/a/{number % 3}/{number}": b"%d" % number for number in range(300)}
    requests = lambda: sum(fs.client.request_counts().values())
    for step in [
        lambda: fs.pipe(files),
        lambda: fs.cat(list(files)),
        lambda: fs.get(f"{d}/a", str(tmp_path / "a"), recursive=True),
        lambda: fs.rm(list(files)),
        lambda: fs.put(str(tmp_path / "a"), d, recursive=True),
    ]:
        before = requests()
        step()
        assert requests() - before < len(files) / 2
    assert fs.cat(d, recursive=True) == files


def test_caches_notice_a_new_version_of_equal_size_and_time(fs, d, tmp_path):
    cached = fsspec.filesystem("filecache", fs=fs, check_files=True, cache_storage=str(tmp_path / "cache"))
    checksums = set()
    for data in (b"one", b"two"):
        (tmp_path / "f").write_bytes(data)
        os.utime(tmp_path / "f", (1000, 1000))
        fs.put_file(tmp_path / "f", f"{d}/f")
        assert fs.modified(f"{d}/f").timestamp() == 1000
        with cached.open(f"{d}/f") as file:
            assert file.read() == data
        checksums.add(fs.checksum(f"{d}/f"))
    assert len(checksums) == 2


def test_a_host_or_an_unknown_option_is_rejected(fs):
    with pytest.raises(ValueError, match="dfs:///PATH"):
        fs.ls("dfs://other/")
    with pytest.raises(TypeError):
        fsspec.filesystem("dfs", clutser="other")
