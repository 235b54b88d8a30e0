"""Ends a test that is stuck in a system call on a mount.

Only the end of the mount's process frees such a call. The watchdog is a process rather than a
thread, because a page fault in a mapped file blocks the whole interpreter.
"""

import contextlib
import subprocess
import tempfile

# Waits for a line. After a timeout, or if the tests have died, kills the processes listed in a file.
_SCRIPT = 'read -r -t "$1" || { kill -KILL $(<"$2") 2>/dev/null; exit 1; }'

_pids = set()
_pid_file = tempfile.NamedTemporaryFile("w", prefix="dfs-mounts-")


def _save():
    _pid_file.seek(0)
    _pid_file.truncate()
    print(*_pids, file=_pid_file, flush=True)


def watch(pid):
    _pids.add(pid)
    _save()


def forget(pid):
    _pids.discard(pid)
    _save()


@contextlib.contextmanager
def limit(seconds):
    """Kills the watched processes, and fails, if the block has not ended after `seconds`."""
    command = ["bash", "-c", _SCRIPT, "watchdog", str(seconds), _pid_file.name]
    process = subprocess.Popen(command, stdin=subprocess.PIPE)
    try:
        yield
    finally:
        process.communicate(b"\n")
        assert process.returncode == 0, f"the test took more than {seconds} s, so its mounts were killed"
