"""Runs programs and functions: in the background, or as another user."""

import os
import pickle
import subprocess
import tempfile
import threading
from concurrent.futures import Future

import pytest

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def credentials(uid):
    """Returns the arguments of `Popen` for a user whose only group has the same number."""
    return {} if uid is None else {"user": uid, "group": uid, "extra_groups": []}


def run(*command, cwd=None, uid=None, env=None, input="", status=0):
    """Runs a program and checks its exit status, unless that is None. Output is text.

    `env` is added to a minimal environment.
    """
    base = {"PATH": os.environ["PATH"], "HOME": tempfile.gettempdir(), "LANG": "C.UTF-8"}
    result = subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=base | (env or {}),
        input=input,
        capture_output=True,
        text=True,
        errors="replace",
        **credentials(uid),
    )
    output = result.stdout[-2000:] + result.stderr[-4000:]
    assert status in (None, result.returncode), f"{command}: status {result.returncode}\n{output}"
    return result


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
