"""Starts real nodes and mounts, and sends them requests. The tests and the benchmarks both use it.

It needs only the standard library, except that S3 requests import boto3.
"""

from .calls import RENAME_EXCHANGE, RENAME_NOREPLACE, copy_file_range, errno_of, fallocate, opened, renameat2
from .checks import MIB, error_of, keys_of, random_bytes, until, write_random
from .cluster import CORS_ORIGIN, NO_SPLITS, S3_DOMAIN, Cluster, Key
from .mount import Mount, versions, why_no_fuse
from .processes import Repeater, as_user, background, memory_mib, run, running, sh
from .tools import REPOSITORY, Shell, build, duckdb_with_httpfs, provide
from .wire import Response, read_response

__all__ = [
    "CORS_ORIGIN",
    "MIB",
    "NO_SPLITS",
    "RENAME_EXCHANGE",
    "RENAME_NOREPLACE",
    "REPOSITORY",
    "S3_DOMAIN",
    "Cluster",
    "Key",
    "Mount",
    "Repeater",
    "Response",
    "Shell",
    "as_user",
    "background",
    "build",
    "duckdb_with_httpfs",
    "copy_file_range",
    "errno_of",
    "error_of",
    "fallocate",
    "keys_of",
    "memory_mib",
    "opened",
    "provide",
    "random_bytes",
    "read_response",
    "renameat2",
    "run",
    "running",
    "sh",
    "until",
    "versions",
    "why_no_fuse",
    "write_random",
]
