"""`dfs:///path` for fsspec, which finds this module by itself once the package is installed."""

from ._filesystem import DfsFileSystem

__all__ = ["DfsFileSystem"]
