"""A directory as a mapping from names to bytes."""

import contextlib

from fsspec import FSMap


class Mapper(FSMap):
    """Unlike its base class, it takes no key for a pattern, and never removes its directory."""

    def __reduce__(self):
        return Mapper, super().__reduce__()[1]

    def __getitem__(self, key, default=None):
        try:
            return self.fs.cat_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            if default is None:
                raise KeyError(key) from error
            return default

    def getitems(self, keys, on_error="raise"):
        keys = list(keys)
        found = {}
        for key, result in zip(keys, self.fs.cat_ranges(list(map(self._key_to_str, keys)), None, None)):
            if isinstance(result, bytes):
                found[key] = result
            elif not isinstance(result, self.missing_exceptions):
                raise result
            elif on_error == "raise":
                raise KeyError(key) from result
            elif on_error == "return":
                found[key] = KeyError(key)
        return found

    def __delitem__(self, key):
        try:
            self.fs.rm_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            raise KeyError(key) from error

    def delitems(self, keys):
        self.fs.rm(list(map(self._key_to_str, keys)), assume_literal=True)

    def clear(self):
        """Keeps the directory itself, with its mode, quota and snapshots."""
        names = []
        with contextlib.suppress(FileNotFoundError):
            names = self.fs.ls(self.root, detail=False)
        self.fs.rm(names, recursive=True, assume_literal=True)
