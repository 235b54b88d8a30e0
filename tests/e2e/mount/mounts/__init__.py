"""Real mounts, and ways to use them. `conftest.py` has the fixtures.

A child process closes the descriptors that it inherits, and each such close sends FLUSH, which
commits the file. A test that holds uncommitted writes must therefore start no program. It can look
at the cluster through another mount, `Cluster.api` or `versions`.
"""

from harness import MIB, random_bytes, until

from .calls import RENAME_EXCHANGE, RENAME_NOREPLACE, errno_of, fallocate, opened, renameat2
from .mount import Mount, versions
from .processes import as_user, background, needs_root, run, sh

__all__ = [
    "MIB",
    "RENAME_EXCHANGE",
    "RENAME_NOREPLACE",
    "Mount",
    "as_user",
    "background",
    "errno_of",
    "fallocate",
    "needs_root",
    "opened",
    "random_bytes",
    "renameat2",
    "run",
    "sh",
    "until",
    "versions",
]
