"""Runs programs and functions: in the background, or as another user."""

import contextlib
import os
import pickle
import signal
import subprocess
import tempfile
import threading
from concurrent.futures import Future
from pathlib import Path


def memory_mib(pid):
    """Returns the anonymous resident memory (RssAnon) of a process."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) / 1024


def _environment(added):
    return {"PATH": os.environ["PATH"], "HOME": tempfile.gettempdir(), "LANG": "C.UTF-8"} | (added or {})


def credentials(uid):
    """Returns the arguments of `Popen` for a user whose only group has the same number."""
    return {} if uid is None else {"user": uid, "group": uid, "extra_groups": []}


def run(*command, cwd=None, uid=None, env=None, input="", status=0):
    """Runs a program and checks its exit status, unless that is None. Output is text.

    `env` is added to a minimal environment.
    """
    result = subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=_environment(env),
        input=input,
        capture_output=True,
        text=True,
        errors="replace",
        **credentials(uid),
    )
    output = result.stdout[-2000:] + result.stderr[-4000:]
    assert status in (None, result.returncode), f"{command}: status {result.returncode}\n{output}"
    return result


@contextlib.contextmanager
def running(*command, log, cwd=None, env=None, stop=signal.SIGKILL):
    """Yields a process whose output goes to the file `log`. Ends it with the signal `stop`."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            [str(word) for word in command],
            cwd=cwd,
            env=_environment(env),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        yield process
    finally:
        process.send_signal(stop)
        process.wait()


def sh(script, cwd=None, **options):
    """Runs a bash script that ends at its first error, and returns its standard output."""
    return run("bash", "-euo", "pipefail", "-c", script, cwd=cwd, **options).stdout


def background(function, *args, **kwargs):
    """Calls the function in a new thread, and returns the `Future` of its result."""
    future = Future()

    def call():
        try:
            future.set_result(function(*args, **kwargs))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future


class Repeater:
    """Calls a function again and again in a thread, for the length of a `with` block.

    The first error ends the calls, and is raised by `count` and at the end of the block.
    """

    def __init__(self, function, pause_seconds=0):
        self.results = []
        self._function = function
        self._pause_seconds = pause_seconds
        self._stop = threading.Event()

    def __enter__(self):
        self._future = background(self._repeat)
        return self

    def __exit__(self, *exception):
        self._stop.set()
        self._future.result()

    def count(self):
        """Returns the number of completed calls."""
        if self._future.done():
            self._future.result()
        return len(self.results)

    def _repeat(self):
        while True:
            self.results.append(self._function())
            if self._stop.wait(self._pause_seconds):
                return


def as_user(uid, function, *args, gid=None, groups=()):
    """Calls the function in a child process of that user. Returns its result or raises its error."""
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            try:
                os.setgroups(groups)
                os.setgid(uid if gid is None else gid)
                os.setuid(uid)
                outcome = function(*args), None
            except Exception as error:
                outcome = None, error
            with open(writer, "wb") as pipe:
                pickle.dump(outcome, pipe)
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, "rb") as pipe:
        output = pipe.read()
    os.waitpid(pid, 0)
    result, error = pickle.loads(output)
    if error:
        raise error
    return result
