"""The file system. It overrides every method of fsspec that would hide a failure or split an atomic step."""

import contextlib
import hashlib
import os
import posixpath
import uuid
from datetime import UTC, datetime

from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.utils import isfilelike, stringify_path

from .. import errors
from .._batch import as_bytes
from .._channel import checked, remote_path
from .._client import Client
from .._discard import reject_failed_cache_file
from .._files import Reader, Upload, Writer, as_text, check_target, parse_mode, write_operation
from ..errors import ABSENT
from ._codec import Compressor
from ._mapper import Mapper
from ._paths import (
    LocalFiles,
    StrictPaths,
    ensure_distinct_targets,
    is_single,
    means_directory,
    plan_copy,
    topmost,
)
from ._transaction import Spool, Transaction, active_transaction, ensure_kept

_TYPES = {"file": "file", "dir": "directory"}
# The options that fsspec and its users give to every file system. Nothing is cached here.
_IGNORED_OPTIONS = {
    "asynchronous",
    "loop",
    "auto_mkdir",
    "use_listings_cache",
    "listings_expiry_time",
    "max_paths",
}


def _reject_unsupported(options):
    """Libraries pass unknown keywords, but ignoring one of these would silently do something else."""
    for name in ("version", "if_match", "mode"):
        if options.get(name) not in (None, "overwrite", "rb"):
            raise TypeError(f"this call takes no `{name}`; use `fs.client`")


class DfsFileSystem(StrictPaths):
    """A dfs cluster as an fsspec file system. Writes create the directories that they need.

    Args:
        client: The `dfs.Client` to use, such as that of a lock.
        **options: Otherwise, the arguments of a new `dfs.Client`.

    Attributes:
        client: The client, for what fsspec lacks. It is never part of a transaction.
    """

    protocol = "dfs"
    root_marker = "/"
    transaction_type = Transaction
    # Instances are cheap because they share connections, and a cached one would keep its lock held.
    cachable = False

    def __init__(self, *, client: Client | None = None, **options) -> None:
        super().__init__()
        options = {name: value for name, value in options.items() if name not in _IGNORED_OPTIONS}
        if client and options:
            raise TypeError("give either a client or its options")
        self.client: Client = client or Client(**options)
        self._channel = self.client._channel

    @classmethod
    def _strip_protocol(cls, path):
        if isinstance(path, list):
            return [cls._strip_protocol(it) for it in path]
        path = stringify_path(path)
        path = "/" if path == "dfs://" else remote_path(path)
        return "/" + "/".join(name for name in path.split("/") if name not in ("", "."))

    def unstrip_protocol(self, name):
        return f"dfs://{self._strip_protocol(name)}"

    def get_mapper(self, root="", check=False, create=False, missing_exceptions=None):
        return Mapper(root, self, check, create, missing_exceptions)

    # --- Transactions ---

    @property
    def transaction(self):
        """A context in which this thread's changes are one atomic batch. Reads do not see them before."""
        return active_transaction(self._channel) or Transaction(self)

    def start_transaction(self):
        return self.transaction.__enter__()

    def _change(self, operation, data=None, parents=False):
        if transaction := active_transaction(self._channel):
            transaction.add(operation, data)
        else:
            self.client._apply(ensure_kept(self._channel, operation), data, parents)

    def _change_many(self, changes, parents=False, callback=DEFAULT_CALLBACK, ignored=()):
        if transaction := active_transaction(self._channel):
            results = (transaction.add(operation, *contents) for operation, contents in changes)
        else:
            kept = ((ensure_kept(self._channel, operation), contents) for operation, contents in changes)
            results = self._channel.change_many(kept, parents)
        for result in results:
            if not isinstance(result, ignored):
                checked(result)
            callback.relative_update(1)

    def _planned_type(self, path):
        transaction = active_transaction(self._channel)
        return transaction.planned_type(self._strip_protocol(path)) if transaction else self._type(path)

    def _is_name(self, path):
        return self.lexists(path) or (active_transaction(self._channel) and self._planned_type(path))

    def _is_target_dir(self, path):
        return self._planned_type(path) == "directory"

    # --- Metadata ---

    def info(self, path, **kwargs):
        """Returns `name`, `type`, `size`, `mtime` and `islink`, and the other fields of `dfs --json stat`."""
        path = self._strip_protocol(path)
        entry = self._channel.lstat(path)
        if isinstance(entry, errors.SymlinkError):
            parent, name = posixpath.split(path)
            real = posixpath.join(self._channel.stat(parent)["path"], name)
            entry = checked(self._channel.lstat(real)) | {"path": path}
        return self._details(checked(entry), is_listed=False)

    def _details(self, entry, is_listed=True):
        name = entry["path"]
        is_link = entry["kind"] == "symlink"
        if is_link:
            try:
                entry = self._channel.stat(name)
            except errors.UnavailableError:
                raise
            except errors.DeniedError:
                if not is_listed:
                    raise
                entry = entry | {"kind": "file"}  # pyarrow would skip the type "other" without an error.
            except errors.Error:
                pass  # A broken link is listed with the type "other". Reading it raises the reason.
        details = entry | {"name": name, "type": _TYPES.get(entry["kind"], "other"), "islink": is_link}
        details.setdefault("size", 0 if entry["kind"] == "dir" else None)
        if "mode" in entry:
            details["mode"] = int(entry["mode"], 8)
            details["mtime"] = entry["modified_ns"] / 1e9
        return details

    def _type(self, path):
        try:
            return self.info(path)["type"]
        except ABSENT:
            return None

    def exists(self, path, **kwargs):
        """Returns whether the path exists. Like `isfile` and `isdir`, it raises if it cannot tell."""
        return self._type(path) is not None

    def isfile(self, path):
        return self._type(path) == "file"

    def isdir(self, path):
        return self._type(path) == "directory"

    def _are_dirs(self, paths):
        for path, entry in zip(paths, self._channel.lstat_many(paths)):
            if isinstance(entry, errors.SymlinkError):
                yield self.isdir(path)
            else:
                yield not isinstance(entry, ABSENT) and self._details(checked(entry))["type"] == "directory"

    def ls(self, path, detail=True, **kwargs):
        path = self._strip_protocol(path)
        try:
            entries = [self._details(it) for it in self._channel.walk(path, 1)]
        except NotADirectoryError:
            entries = [self.info(path)]
        return entries if detail else [it["name"] for it in entries]

    def walk(self, path, *args, **kwargs):
        """Like `StrictPaths.walk`, without entering the symbolic links that it finds."""
        if "_on_error" in kwargs:  # Only the calls for subdirectories have it.
            with contextlib.suppress(*ABSENT, PermissionError):  # The listing reports them.
                if self.info(path)["islink"]:
                    return iter(())
        return super().walk(path, *args, **kwargs)

    def find(self, path, maxdepth=None, withdirs=False, detail=False, **kwargs):
        """Lists a tree, without entering the symbolic links in it. Raises if a part cannot be listed."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        try:
            entries = [self.info(path)]
        except ABSENT:
            entries = []
        if entries and entries[0]["type"] == "directory":
            entries += map(self._details, self._channel.walk(entries[0]["name"], maxdepth))
        entries.sort(key=lambda it: it["name"])
        found = {it["name"]: it for it in entries if withdirs or it["type"] != "directory"}
        return found if detail else list(found)

    def du(self, path, total=True, maxdepth=None, withdirs=False, **kwargs):
        sizes = {name: it["size"] for name, it in self.find(path, maxdepth, withdirs, detail=True).items()}
        return sum(sizes.values()) if total else sizes

    def created(self, path):
        return datetime.fromisoformat(self.info(path)["created"])

    def modified(self, path):
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path):
        """Returns a file's ETag, which changes with every write."""
        info = self.info(path)
        return info.get("etag") or f"{info.get('dir_version')}-{info['inode']}"

    def checksum(self, path):
        return int.from_bytes(hashlib.sha256(self.ukey(path).encode()).digest()[:16])

    # --- Names ---

    def mkdir(self, path, create_parents=True, **kwargs):
        _reject_unsupported(kwargs)
        self._change({"op": "mkdir", "path": self._strip_protocol(path)}, parents=create_parents)

    def makedirs(self, path, exist_ok=False):
        if not exist_ok:
            self.mkdir(path)
        elif active_transaction(self._channel) or not self.isdir(path):
            self._make_dirs([self._strip_protocol(path)])

    def _make_dirs(self, paths):
        self._change_many(({"op": "mkdir", "path": it, "parents": True}, ()) for it in paths)

    def rmdir(self, path):
        self._change({"op": "rmdir", "path": self._strip_protocol(path)})

    def rm_file(self, path):
        self._change({"op": "rm", "path": self._strip_protocol(path)})

    def rm(self, path, recursive=False, maxdepth=None, assume_literal=False):
        """Moves files, empty directories or, with `recursive`, trees to the trash."""
        paths = self.expand_path(path, maxdepth=maxdepth, assume_literal=assume_literal)
        if recursive and maxdepth is not None:
            # Removing a tree would reach deeper.
            paths = self.expand_path(path, recursive=True, maxdepth=maxdepth, assume_literal=assume_literal)
            paths = [it for it, is_dir in zip(paths, self._are_dirs(paths)) if not is_dir]
            recursive = False
        if recursive:
            paths = topmost(paths)
        for depth in sorted({it.count("/") for it in paths}, reverse=True):
            level = (it for it in paths if it.count("/") == depth)
            self._change_many(({"op": "rm", "path": it, "recursive": bool(recursive)}, ()) for it in level)

    def mv(self, path1, path2, recursive=False, maxdepth=None, **kwargs):
        """Renames each file or tree atomically, like mv(1): it replaces a file, or moves into a directory."""
        _reject_unsupported(kwargs)
        if maxdepth is not None:
            raise ValueError("a rename moves a whole tree, and takes no maxdepth")
        if is_single(path2):
            target = self._strip_protocol(path2)
            sources = topmost(self.expand_path(path1))
            is_literal = is_single(path1) and sources == [self._strip_protocol(path1)]
            if is_literal and (sources == [target] or not means_directory(self, path2)):
                pairs = [(sources[0], target)]
            else:
                pairs = [(it, posixpath.join(target, posixpath.basename(it))) for it in sources]
        else:
            sources = self.expand_path(path1) if is_single(path1) else self._strip_protocol(list(path1))
            pairs = list(zip(sources, self._strip_protocol(list(path2)), strict=True))
        ensure_distinct_targets(pairs)
        waiting = {source for source, _ in pairs}
        for source, target in pairs:
            waiting.discard(source)
            if target in waiting:
                raise errors._new("usage", "it would be replaced before it is moved", target)
            if target.startswith(f"{source}/"):
                raise errors._new("usage", f"cannot move it into itself ({target})", source)
        for source, target in pairs:
            if source != target:
                self._change({"op": "mv", "from": source, "to": target, "overwrite": True}, parents=True)

    def cp_file(self, path1, path2, **kwargs):
        self.copy([path1], [path2], **kwargs)

    def copy(self, path1, path2, recursive=False, maxdepth=None, on_error=None, **kwargs):
        """Copies files without moving their data."""
        _reject_unsupported(kwargs)
        if recursive and (transaction := active_transaction(self._channel)):
            for source in filter(transaction.writes_below, self.expand_path(path1)):
                raise errors._new("usage", "the transaction writes below it; copy each file", source)
        dirs, files = plan_copy(self, path1, self, path2, recursive, maxdepth)
        self._make_dirs(dirs)
        changes = (({"op": "cp", "from": path, "to": to, "overwrite": True}, ()) for path, to in files)
        self._change_many(changes, parents=True, ignored=ABSENT if on_error == "ignore" else ())

    # --- Reading ---

    def cat_file(self, path, start=None, end=None, version=None, **kwargs):
        """Returns the slice `[start:end]` of a file."""
        return self.client.read(self._strip_protocol(path), start, end, version=version)

    def cat(self, path, recursive=False, on_error="raise", start=None, end=None, **kwargs):
        """Reads a file, or many into a dict. `on_error` concerns only the paths that are no files."""
        paths = self.expand_path(path, recursive=recursive)
        if is_single(path) and paths == [self._strip_protocol(path)]:
            return self.cat_file(path, start, end, **kwargs)
        _reject_unsupported(kwargs)
        contents = {}
        for name, result in zip(paths, self._channel.read_many([(it, start, end) for it in paths])):
            if recursive and isinstance(result, IsADirectoryError):
                continue
            if on_error == "raise" or not isinstance(result, (*ABSENT, IsADirectoryError)):
                contents[name] = checked(result)
            elif on_error == "return":
                contents[name] = result
        return contents

    def cat_ranges(self, paths, starts, ends, max_gap=None, on_error="return", **kwargs):
        _reject_unsupported(kwargs)
        if is_single(paths):
            raise TypeError("paths must be a list")
        bounds = [it if isinstance(it, list | tuple) else [it] * len(paths) for it in (starts, ends)]
        results = self._channel.read_many(list(zip(map(self._strip_protocol, paths), *bounds, strict=True)))
        return list(results if on_error == "return" else map(checked, results))

    def get_file(self, rpath, lpath=None, callback=DEFAULT_CALLBACK, outfile=None, **kwargs):
        _reject_unsupported(kwargs)
        [content] = self._channel.fetch_many([(self._strip_protocol(rpath), None, None)])
        if outfile is not None or isfilelike(lpath):
            self._copy_out(checked(content), lpath if outfile is None else outfile, callback)
        elif isinstance(content, IsADirectoryError):
            os.makedirs(LocalFiles._strip_protocol(lpath), exist_ok=True)
        else:
            self._save(checked(content), LocalFiles._strip_protocol(lpath), callback)

    def get(self, rpath, lpath, recursive=False, callback=DEFAULT_CALLBACK, maxdepth=None, **kwargs):
        """Downloads files. Each appears only when it is complete."""
        _reject_unsupported(kwargs)
        dirs, files = plan_copy(self, rpath, LocalFiles(), lpath, recursive, maxdepth)
        for local in dirs:
            os.makedirs(local, exist_ok=True)
        callback.set_size(len(files))
        contents = self._channel.fetch_many((path, None, None) for path, _ in files)
        for (path, local), content in zip(files, contents):
            with callback.branched(path, local) as child:
                self._save(checked(content), local, child)
            callback.relative_update(1)

    def _save(self, content, local, callback):
        if os.path.exists(local) and not os.path.isfile(local):
            with open(local, "wb") as device:
                return self._copy_out(content, device, callback)
        directory = os.path.dirname(os.path.abspath(local))
        os.makedirs(directory, exist_ok=True)
        part = os.path.join(directory, f".dfs-{uuid.uuid4().hex}.part")
        try:
            with open(part, "xb") as file:
                with contextlib.suppress(FileNotFoundError):
                    os.fchmod(file.fileno(), os.stat(local).st_mode & 0o777)
                self._copy_out(content, file, callback)
            os.replace(part, local)
        except BaseException:
            with contextlib.suppress(OSError):
                os.remove(part)
            raise

    def _copy_out(self, content, file, callback):
        size = len(content) if isinstance(content, bytes) else content.size
        callback.set_size(size)
        for start in range(0, size, self.blocksize):
            count = min(self.blocksize, size - start)
            is_fetched = isinstance(content, bytes)
            file.write(content[start : start + count] if is_fetched else content.read(b"", start, count))
            callback.relative_update(count)

    # --- Writing ---

    def _put_operation(self, path, mode, if_match=None, local=None):
        if mode not in ("overwrite", "create"):
            raise ValueError(f"invalid mode {mode!r}: use overwrite or create")
        operation = write_operation(self._strip_protocol(path), "x" if mode == "create" else "w", if_match)
        if local is not None:
            del operation["data"]
            operation["from"] = os.path.abspath(local)
        return operation

    def pipe_file(self, path, value, mode="overwrite", if_match=None, **kwargs):
        """Writes a file atomically. The commit checks `mode="create"`, or the ETag `if_match`."""
        self._change(self._put_operation(path, mode, if_match), value, parents=True)

    def pipe(self, path, value=None, mode="overwrite", if_match=None, **kwargs):
        """Writes a file, or a dict of many. Small files share requests."""
        if is_single(path):
            return self.pipe_file(path, value, mode, if_match)
        changes = ((self._put_operation(it, mode, if_match), [as_bytes(data)]) for it, data in path.items())
        self._change_many(changes, parents=True)

    def put_file(self, lpath, rpath, callback=DEFAULT_CALLBACK, mode="overwrite", if_match=None, **kwargs):
        lpath = LocalFiles._strip_protocol(lpath)
        if os.path.isdir(lpath):
            return self.makedirs(rpath, exist_ok=True)
        size = os.path.getsize(lpath)
        callback.set_size(size)
        self._change(self._put_operation(rpath, mode, if_match, lpath), parents=True)
        callback.relative_update(size)

    def put(
        self,
        lpath,
        rpath,
        recursive=False,
        callback=DEFAULT_CALLBACK,
        maxdepth=None,
        mode="overwrite",
        if_match=None,
        **kwargs,
    ):
        """Uploads files with their modes and modification times. Small files share requests."""
        reject_failed_cache_file()
        dirs, files = plan_copy(LocalFiles(), lpath, self, rpath, recursive, maxdepth)
        self._make_dirs(dirs)
        callback.set_size(len(files))
        changes = ((self._put_operation(path, mode, if_match, local), ()) for local, path in files)
        self._change_many(changes, parents=True, callback=callback)

    def touch(self, path, truncate=True, **kwargs):
        """Creates an empty file. Without `truncate`, it leaves an existing one as it is."""
        if truncate:
            self.pipe_file(path, b"")
        elif not self._planned_type(path):
            with contextlib.suppress(FileExistsError):
                self.pipe_file(path, b"", mode="create")

    # --- Open files ---

    def open(self, path, mode="rb", block_size=None, cache_options=None, compression=None, **kwargs):
        """Like `dfs.Client.open`, with its `version` and `if_match`. Options for caching are ignored."""
        path = self._strip_protocol(path)
        access, is_text = parse_mode(mode)
        compression = get_compression(path, compression)
        if access == "r":
            file = compr[compression](Reader(self._channel, path, kwargs.get("version")), mode="r")
        else:
            operation = write_operation(path, access, kwargs.get("if_match"))
            transaction = active_transaction(self._channel)
            if not transaction and not kwargs.get("autocommit", True):
                raise ValueError("autocommit=False needs `with fs.transaction`")
            if not transaction:
                ensure_kept(self._channel, operation)
            is_free = transaction and transaction.frees(path)
            position = 0 if is_free else check_target(self._channel, path, access, parents=True)
            sink = Spool(transaction, operation) if transaction else Upload(self._channel, operation, True)
            file = Writer(Compressor(sink, compr[compression]) if compression else sink, path, position)
        if is_text:
            return as_text(file, kwargs.get("encoding"), kwargs.get("errors"), kwargs.get("newline"))
        return file

    def _open(self, path, mode="rb", **kwargs):
        return self.open(path, mode, **kwargs)
