"""A mount in a pid namespace of its own, which learns no caller's pid."""

import os
import signal
import subprocess
import sys

import pytest

from e2e.harness import (
    RENAME_EXCHANGE,
    as_user,
    background,
    copy_file_range,
    errno_of,
    opened,
    renameat2,
    run,
)
from e2e.mount.test_faults import MKDIR, is_pending, suspended

pytestmark = pytest.mark.root


@pytest.fixture
def new_contained_mount(new_mount):
    if run("unshare", "--pid", "--fork", "true", status=None).returncode:
        pytest.skip("cannot create namespaces")

    def start(**options):
        mount = new_mount("--allow-other", start=False, **options)
        mount.has_pid_namespace = True
        mount.start()
        return mount

    return start


@pytest.mark.parametrize("copy", [copy_file_range, lambda source, to, n: os.sendfile(to, source, None, n)])
@pytest.mark.parametrize("is_open", [False, True])
def test_a_copy_has_what_was_added_before_its_open(a, new_contained_mount, copy, is_open):
    top = new_contained_mount().path
    (a / "f").write_bytes(b"1234")
    with opened(top / "g", os.O_WRONLY | os.O_CREAT) as target, opened(top / ("f" if is_open else "g"), 0):
        assert (top / "f").stat().st_size == 4
        with opened(a / "f", os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"5" * 5000)
        with opened(top / "f", os.O_RDONLY) as source:
            assert copy(source, target, 10_000) == 5004
    assert (a / "g").read_bytes() == (a / "f").read_bytes()


def test_an_open_finds_the_file_that_has_taken_a_listed_name(a, new_contained_mount):
    top = new_contained_mount().path
    for name in "fg":
        (a / name).write_text(name)
    assert sorted(it.stat().st_size for it in top.iterdir()) == [1, 1]
    renameat2(a / "f", a / "g", RENAME_EXCHANGE)
    assert [(top / name).read_text() for name in "fg"] == ["g", "f"]


def test_every_open_is_checked_against_the_newest_mode(a, new_contained_mount):
    path = new_contained_mount().path / "f"
    (a / "f").write_text("public")

    def read_in_threads():
        return [it.result() for it in [background(errno_of, path.read_text) for _ in range(4)]]

    for mode, call, expected in [(0o600, read_in_threads, ["EACCES"] * 4), (0o640, path.read_text, "public")]:
        (a / "f").chmod(0o644)
        assert path.read_text() == "public" and path.stat().st_gid == 0
        (a / "f").chmod(mode)
        assert as_user(4000, call, groups=[0]) == expected


def test_a_chmod_by_name_is_not_taken_for_one_of_a_replaced_open_file(a, new_contained_mount):
    path = new_contained_mount().path / "f"
    (a / "f").write_text("old")
    (a / "new").write_text("new")
    with opened(path, os.O_RDONLY):
        (a / "new").rename(a / "f")
        path.chmod(0o600)
    with opened(a / "f", os.O_RDONLY) as fd:
        assert os.fstat(fd).st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_a_signal_fails_no_call_in_a_short_pause_and_a_caller_can_be_killed(new_cluster, new_contained_mount):
    cluster = new_cluster(nodes=1)
    top = new_contained_mount(cluster=cluster).path
    for sig in [signal.SIGCHLD, signal.SIGKILL]:
        with suspended(*cluster.nodes):
            process = subprocess.Popen([sys.executable, "-c", MKDIR, top / sig.name], stdout=subprocess.PIPE)
            process.stdout.readline()
            ended = background(process.wait)
            assert is_pending(ended, 1)
            process.send_signal(sig)
            if sig == signal.SIGKILL:
                assert ended.result(30) != 0
            else:
                assert is_pending(ended, 3)
        assert (ended.result() == 0) == (sig == signal.SIGCHLD)
