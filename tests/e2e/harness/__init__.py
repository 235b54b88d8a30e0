"""Real dfs nodes with both gateways, and ways to send them requests. `conftest.py` has the fixtures."""

from .checks import MIB, error_of, keys_of, random_bytes, until
from .cluster import S3_DOMAIN, CORS_ORIGIN, Cluster, Key
from .tools import Shell, duckdb_with_httpfs
from .wire import Response, read_response

__all__ = [
    "CORS_ORIGIN",
    "MIB",
    "S3_DOMAIN",
    "Cluster",
    "Key",
    "Response",
    "Shell",
    "duckdb_with_httpfs",
    "error_of",
    "keys_of",
    "random_bytes",
    "read_response",
    "until",
]
