"""The connections of this process. A forked child starts without any."""

import ctypes
import dataclasses
import importlib.machinery
import importlib.util
import json
import os
import shutil
import threading
from types import ModuleType

from . import _native, errors

# The oldest further connection is closed once no object uses it.
_CONNECTIONS_MAX = 16
# From <linux/memfd.h>.
_MFD_CLOEXEC = 1
# The variables that can select another cluster or user, or change what its calls do.
_VARIABLES = (
    "HOME",
    "XDG_CONFIG_HOME",
    "DFS_CONFIG",
    "DFS_CLUSTER",
    "DFS_IDENTITY",
    "DFS_TIMEOUT",
    "DFS_LOCK_TOKEN",
)


@dataclasses.dataclass(frozen=True)
class Settings:
    """How to connect. It is pickled, so it must hold no secret."""

    cluster: str | None
    identity: str | None
    config: str | None
    timeout: float | None
    wait_for_quorum: bool


class Process:
    def __init__(self, generation: int) -> None:
        self._generation = generation
        self._lock = threading.RLock()
        self._module: ModuleType | None = None if generation else _native
        self._connections: dict[object, _native.Connection] = {}

    def connect(self, settings: Settings, reuse: bool) -> _native.Connection:
        key = (settings, *map(os.environ.get, _VARIABLES))
        with self._lock:
            if reuse and key in self._connections:
                return self._connections[key]
            self._module = self._module or _load_copy(self._generation)
        # Without the lock, so that a cluster that is down delays no other.
        fields = dataclasses.asdict(settings) | {"lock_token": os.environ.get("DFS_LOCK_TOKEN") or None}
        connection: _native.Connection = self._module.Connection(json.dumps(fields))
        with self._lock:
            if not reuse:
                self._connections.pop(key, None)
            connection = self._connections.setdefault(key, connection)
            if len(self._connections) > _CONNECTIONS_MAX:
                del self._connections[next(iter(self._connections))]
        return connection


# This process and those of its ancestors that have connected, by process ID.
_processes: dict[int, Process] = {}


def current() -> Process:
    pid = os.getpid()
    return _processes.get(pid) or _processes.setdefault(pid, Process(len(_processes)))


def _memfd_create() -> int:
    # conda-forge builds Python for an old glibc, so it has no `os.memfd_create`.
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"dfs", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _load_copy(generation: int) -> ModuleType:
    """Loads the extension again, with new global variables.

    Those that a child inherits refer to threads that it lacks, and may be locked by them forever.
    """
    try:
        with open(_native.__file__, "rb") as library, open(_memfd_create(), "wb") as copy:
            shutil.copyfileobj(library, copy)
            copy.flush()
            # The dynamic linker would return an ancestor's copy for a path that it has seen.
            path = f"/proc/self/fd/{'./' * generation}{copy.fileno()}"
            loader = importlib.machinery.ExtensionFileLoader(f"dfs._fork{generation}._native", path)
            spec = importlib.machinery.ModuleSpec(loader.name, loader, origin=path)
            module = importlib.util.module_from_spec(spec)
            loader.exec_module(module)
        if module.VERSION != _native.VERSION:
            raise ImportError("the package was upgraded meanwhile")
    except (OSError, ImportError) as cause:
        text = f"cannot load the client after a fork ({cause}); start processes with `spawn` or `forkserver`"
        raise errors._new("failed", text, None) from cause
    return module
