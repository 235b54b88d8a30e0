"""Expands patterns and trees, in the cluster and on the local disk, without hiding a failure."""

import glob
import os
import posixpath

from fsspec import AbstractFileSystem
from fsspec.implementations.local import LocalFileSystem
from fsspec.utils import other_paths

from .. import _native
from ..errors import ABSENT


def is_single(paths):
    return isinstance(paths, str | os.PathLike)


def _raise_unless_absent(error):
    if not isinstance(error, ABSENT):
        raise error


class StrictPaths(AbstractFileSystem):
    def walk(self, path, maxdepth=None, topdown=True, on_error="omit", **kwargs):
        """Like `os.walk`, but raises if a directory exists and cannot be listed, or calls `on_error`."""
        # fsspec passes unknown keywords on to the subdirectories, but not `on_error`.
        handler = kwargs.pop("_on_error", _raise_unless_absent if on_error == "omit" else on_error)
        return super().walk(path, maxdepth, topdown, on_error=handler, _on_error=handler, **kwargs)

    def _pattern_of(self, path):
        """Returns the glob pattern that a path is, or None. The part of it that exists is literal."""
        prefix = path
        while glob.has_magic(prefix) and not self._is_name(prefix):
            prefix = posixpath.dirname(prefix)
        rest = path[len(prefix) :]
        return glob.escape(prefix) + rest if glob.has_magic(rest) else None

    def expand_path(self, path, recursive=False, maxdepth=None, assume_literal=False, **kwargs):
        """Expands patterns, and with `recursive` directories. A name that exists is never a pattern."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        found = set()
        for one in map(self._strip_protocol, [path] if is_single(path) else path):
            pattern = None if assume_literal else self._pattern_of(one)
            tops = self.glob(pattern, maxdepth=maxdepth) if pattern else [one]
            found.update(tops)
            depth = maxdepth - 1 if pattern and maxdepth else maxdepth
            if recursive and depth != 0:
                for top in tops:
                    below = self.find(top, maxdepth=depth, withdirs=True)
                    if not below and not pattern:
                        self.info(top)
                    found.update(below)
        if not found and is_single(path):
            raise FileNotFoundError(f"nothing matches {path}")
        return sorted(found)

    def _is_name(self, path):
        return self.lexists(path)

    def _is_target_dir(self, path):
        return self.isdir(path)

    def _are_dirs(self, paths):
        return map(self.isdir, paths)


class LocalFiles(StrictPaths, LocalFileSystem):
    @classmethod
    def _strip_protocol(cls, path):
        """Rejects every URL but fsspec's own for the local disk."""
        path = os.fsdecode(path)
        if not path.startswith(("file:", "local:")):
            _native.ensure_local(path)
        return super()._strip_protocol(path)


def plan_copy(source_fs, source, target_fs, target, recursive, maxdepth):
    """Returns the directories to create and the pairs of files to copy, by fsspec's rules for targets."""
    if is_single(source) or is_single(target):
        sources = source_fs.expand_path(source, recursive=recursive, maxdepth=maxdepth)
    else:
        sources = [source_fs._strip_protocol(it) for it in source]
    is_dir = dict(zip(sources, source_fs._are_dirs(sources)))
    if is_single(source) and (not recursive or maxdepth is not None):
        sources = [it for it in sources if not is_dir[it]]
    if not sources:
        return [], []
    if not is_single(target):
        targets = [target_fs._strip_protocol(it) for it in target]
    elif not is_single(source):
        targets = other_paths(sources, target_fs._strip_protocol(target), flatten=True)
    else:
        if source_fs._pattern_of(source_fs._strip_protocol(source)):
            keeps_name = len(sources) == 1
        else:
            keeps_name = not os.fspath(source).endswith("/") and means_directory(target_fs, target)
        targets = other_paths(sources, target_fs._strip_protocol(target), exists=keeps_name)
    pairs = list(zip(sources, targets, strict=True))
    files = [pair for pair in pairs if not is_dir[pair[0]]]
    ensure_distinct_targets(files)
    return [to or "/" for path, to in pairs if is_dir[path]], files


def means_directory(fs, target):
    return os.fspath(target).endswith("/") or fs._is_target_dir(target)


def ensure_distinct_targets(pairs):
    sources = {}
    for source, target in pairs:
        if sources.setdefault(target, source) != source:
            raise ValueError(f"{target}: both {sources[target]} and {source} would get this name")


def ancestors(path):
    """Yields the directories above a path, nearest first, without the root."""
    while (path := posixpath.dirname(path)) != "/":
        yield path


def topmost(paths):
    """Leaves out the paths that are below another."""
    known = set(paths)
    return [path for path in paths if known.isdisjoint(ancestors(path))]
