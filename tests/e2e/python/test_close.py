"""A file is stored, or the program learns that it is not."""

import contextlib
import gc
import gzip
import io
import queue
import sys

import dfs
import fsspec
import pytest

OWN = {
    "binary": lambda fs, path: fs.client.open(path, "wb"),
    "text": lambda fs, path: fs.client.open(path, "w"),
    "text gzip": lambda fs, path: fs.open(path, "w", compression="gzip"),
}
# These pass on only `close`.
WRAPPED = {
    "TextIOWrapper": lambda fs, path: io.TextIOWrapper(fs.open(path, "wb")),
    "BufferedWriter": lambda fs, path: io.BufferedWriter(fs.open(path, "wb")),
    "gzip URL": lambda fs, path: fsspec.open(f"dfs://{path}", "w", compression="gzip"),
}
own_files = pytest.mark.parametrize("opener", OWN.values(), ids=OWN)
all_files = pytest.mark.parametrize("opener", (OWN | WRAPPED).values(), ids=OWN | WRAPPED)


@pytest.fixture
def path(fs, d):
    fs.pipe(f"{d}/f", b"old")
    return f"{d}/f"


def write(file):
    file.write("new" if isinstance(file, io.TextIOBase) else b"new")


def content(fs, path):
    data = fs.cat(path)
    return gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data


@all_files
def test_a_close_during_a_new_exception_discards_and_raises(fs, path, opener):
    files = [opener(fs, path), opener(fs, path)]
    try:
        write(files[0].__enter__())
        raise queue.Empty
    except queue.Empty:
        with pytest.raises(dfs.DiscardedError, match="during Empty.*commit"):
            files[0].close()
    with pytest.raises(dfs.DiscardedError) as raised:
        try:
            write(files[1].__enter__())
            raise KeyError
        finally:
            files[1].close()
    assert isinstance(raised.value.__cause__, KeyError)
    assert content(fs, path) == b"old"


@all_files
def test_a_close_during_an_exception_from_before_the_open_stores(fs, path, opener):
    try:
        raise KeyError
    except KeyError:
        try:
            raise ValueError
        except ValueError:
            file = opener(fs, path)
            write(file.__enter__())
        with contextlib.nullcontext():
            file.close()
    assert content(fs, path) == b"new"


@all_files
def test_an_exception_from_before_the_open_discards_if_it_is_raised_again(fs, path, opener):
    def fail_in_another_frame():
        with opener(fs, path) as file:
            write(file)
            raise

    try:
        raise KeyError
    except KeyError:
        file = opener(fs, path)
        with pytest.raises(dfs.DiscardedError):
            try:
                write(file.__enter__())
                raise
            finally:
                file.close()
        with pytest.raises((KeyError, dfs.DiscardedError)):
            fail_in_another_frame()
    assert content(fs, path) == b"old"


@own_files
def test_commit_stores_during_any_exception(fs, path, opener):
    file = opener(fs, path)
    try:
        write(file)
        raise queue.Empty
    except queue.Empty:
        file.commit()
        file.close()
    assert content(fs, path) == b"new"


@all_files
def test_a_failed_with_block_stores_nothing_and_keeps_its_exception(fs, path, opener):
    with pytest.raises(KeyboardInterrupt), contextlib.ExitStack() as stack:
        write(stack.enter_context(opener(fs, path)))
        raise KeyboardInterrupt
    try:
        raise KeyError
    except KeyError as earlier:
        with pytest.raises(KeyError), opener(fs, path) as file:
            write(file)
            raise earlier
        with pytest.raises(KeyError), opener(fs, path) as file:
            write(file)
            raise
    assert content(fs, path) == b"old"


@all_files
def test_a_file_that_is_written_by_the_exit_of_a_failed_block_is_stored(fs, path, opener):
    def write_report():
        with opener(fs, path) as file:
            write(file)

    with pytest.raises(KeyError), contextlib.ExitStack() as stack:
        stack.callback(write_report)
        raise KeyError
    assert content(fs, path) == b"new"


def suspended_in(block, change=write):
    def generate():
        with block as entered:
            change(entered)
            yield

    generator = generate()
    next(generator)
    return generator


@own_files
def test_a_with_block_that_a_handler_resumes_to_its_end_stores(fs, path, opener):
    generator = suspended_in(opener(fs, path))
    try:
        raise queue.Empty
    except queue.Empty:
        next(generator, None)
    assert content(fs, path) == b"new"


@all_files
def test_an_exception_that_passes_for_a_success_hides_no_discard(fs, path, opener):
    with pytest.raises(dfs.DiscardedError, match="GeneratorExit"):
        suspended_in(opener(fs, path)).close()
    with pytest.raises(dfs.DiscardedError, match="SystemExit"), opener(fs, path) as file:
        write(file)
        sys.exit(0)
    assert content(fs, path) == b"old"


def test_a_closed_generator_hides_no_discarded_batch_or_transaction(fs, path):
    with pytest.raises(dfs.DiscardedError):
        suspended_in(fs.client.batch(), lambda batch: batch.remove(path)).close()
    with pytest.raises(dfs.DiscardedError):
        suspended_in(fs.transaction, lambda _: fs.rm(path)).close()
    assert content(fs, path) == b"old"


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_a_transaction_does_not_commit_without_a_file_that_it_has_lost(fs, path, compression):
    with pytest.raises(dfs.UsageError, match="still open"), fs.transaction:
        fs.rm(path)
        write(fs.open(f"{path}.new", "w", compression=compression))
        gc.collect()
    with pytest.raises(dfs.DiscardedError), fs.transaction:
        fs.rm(path)
        file = fs.open(f"{path}.new", "w", compression=compression)
        try:
            raise queue.Empty
        except queue.Empty:
            file.close()
    assert content(fs, path) == b"old"


def test_a_transaction_fails_although_the_error_of_a_close_is_ignored(fs, path):
    with pytest.raises(dfs.UsageError, match="lost"), fs.transaction:
        fs.rm(path)
        file = fs.open(f"{path}.new", "wb")
        try:
            raise queue.Empty
        except queue.Empty:
            with contextlib.suppress(OSError):
                file.close()
    assert content(fs, path) == b"old"


@pytest.mark.parametrize("exception", [KeyboardInterrupt(), SystemExit(3)])
def test_a_close_does_not_turn_an_interrupt_into_an_error(fs, path, exception):
    file = fs.open(path, "wb")
    with pytest.raises(type(exception)):
        try:
            raise exception
        finally:
            file.close()
    assert content(fs, path) == b"old"


@pytest.mark.parametrize("cache", ["simplecache", "filecache"])
@pytest.mark.parametrize("mode", ["wb", "w"])
def test_a_failed_block_stores_nothing_through_a_cache(fs, path, cache, mode):
    url = f"{cache}::dfs://{path}"
    try:
        with fsspec.open(url, mode) as file:
            write(file)
            raise KeyError
    except KeyError:
        assert content(fs, path) == b"old"
        with fsspec.open(url, mode) as file:
            write(file)
    assert content(fs, path) == b"new"
