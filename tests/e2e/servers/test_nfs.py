"""The Linux NFS client, against the kernel's server on `dfs mount --export`. Each runs in a guest."""

import contextlib
import fcntl
import os
import signal
from concurrent.futures import wait

import pytest

from e2e.harness import MIB, REPOSITORY, background, errno_of, provide, random_bytes, sh, until

from .nfs import EXPORT, Client, Server

pytestmark = [pytest.mark.slow, pytest.mark.root]

TRY_LOCK = fcntl.LOCK_EX | fcntl.LOCK_NB
SERVICE_ADDRESS = "192.0.2.2"
# Reads with this flag always reach the server.
DIRECT = os.O_RDONLY | os.O_DIRECT


class Site(contextlib.ExitStack):
    """A server that exports `/`, and a client that has mounted it at /mnt/VERSION."""

    def __init__(self, cluster, new_guest):
        super().__init__()
        self.cluster, self.new_guest = cluster, new_guest
        self.server = self.client = None

    def new_server(self):
        return self.enter_context(self.new_guest(Server, SERVICE_ADDRESS))

    def start(self):
        self.server, self.client = self.new_server(), self.enter_context(self.new_guest(Client))
        self.server.serve(self.cluster, "/")
        self.client.set_up()
        for version in "3", "4.2":
            self.client.mount(self.server, version, f"/mnt/{version}")

    def is_usable(self):
        try:
            self.client.sh("touch /mnt/3 /mnt/4.2", seconds=10)
        except (AssertionError, OSError):
            return False
        return True

    def close(self):
        super().close()
        self.server = self.client = None


@pytest.fixture(scope="module")
def _site(cluster, new_guest):
    provide("need_crate", "fsx@0.3.2")
    with Site(cluster, new_guest) as site:
        yield site


@pytest.fixture
def site(request, _site):
    """Tests share the guests. If a failure has broken them, the next test gets new ones."""
    failures = request.session.testsfailed
    try:
        if _site.server is None:
            _site.start()
    except BaseException:
        print(*(guest.log()[-2000:] for guest in (_site.server, _site.client) if guest))
        _site.close()
        raise
    yield _site
    log = _site.server.log()
    if request.session.testsfailed > failures and not _site.is_usable():
        _site.close()
    assert "panicked" not in log, log[-4000:]


@pytest.fixture
def client(site):
    return site.client


@pytest.fixture(params=["3", "4.2"])
def version(request):
    return request.param


@pytest.fixture
def top(site, version, remote):
    """The directory `remote` as the client shows it."""
    path = f"/mnt/{version}{remote}"
    until(lambda: site.client.call(os.path.isdir, path), "the client sees the directory")
    return path


def read(client, descriptor):
    return client.call(os.pread, descriptor, 100, 0)


def conflict_copies(top):
    return list(top.rglob("*.conflict-*"))


def test_files_are_durable_once_they_are_closed(client, top, cluster, remote, elsewhere):
    client.sh("mkdir d; echo text >d/f; ln -s f d/l; seq 500000 >large; chmod 640 large; mv large d/", top)
    assert cluster.dfs("cat", f"{remote}/d/large").stdout.decode() == sh("seq 500000")
    assert sh("cat d/l; stat -c %a d/large", cwd=elsewhere) == "text\n640\n"
    client.sh("echo more >>d/f; echo new >d/large", top)
    assert sh("cat d/f d/large", cwd=elsewhere) == "text\nmore\nnew\n"


def test_a_large_write_reaches_the_mount_in_large_requests(site, client, top):
    def requests():
        metrics = site.server.call(os.getxattr, EXPORT, "dfs.metrics").decode()
        return int(metrics.partition('dfs_mount_request_seconds_count{operation="write"} ')[2].split()[0])

    client.sh("echo first >f", top)
    before = requests()
    client.sh("dd if=/dev/zero of=large bs=1M count=8 conv=fsync", top)
    assert requests() - before <= 8 * MIB // (64 << 10)


def test_an_open_sees_what_was_appended_or_replaced_elsewhere(client, top, elsewhere):
    (elsewhere / "f").write_text("one\n")
    content = lambda: client.sh("cat f", top, status=None)
    assert content() == "one\n"
    for change, expected in [
        ("echo two >>f", "one\ntwo\n"),
        ("echo three >f", "three\n"),
        ("echo four >new; mv new f", "four\n"),
    ]:
        before = content()
        sh(change, cwd=elsewhere)

        def has_changed():
            assert (seen := content()) in (before, expected), change
            return seen == expected

        until(has_changed, f"the client sees: {change}", 10)


def test_a_handle_follows_a_rename_elsewhere_and_outlives_the_caches(site, client, top, elsewhere):
    sh("mkdir -p a/b c; echo content >a/b/f", cwd=elsewhere)
    with client.opened(f"{top}/a/b/f", DIRECT) as file, client.opened(f"{top}/a/b", os.O_RDONLY) as directory:
        for change in "true", "mv a/b/f a/b/g", "mv a/b c/moved", "mv c/moved/g h; touch c/moved/last":
            sh(change, cwd=elsewhere)
            assert read(client, file) == b"content\n", change
            site.server.sh("exportfs -f")  # Also closes the files that nfsd keeps open.
            site.server.drop_caches()
            assert read(client, file) == b"content\n", change
        assert client.call(os.listdir, directory) == ["last"]


def test_the_handle_of_a_removed_file_is_stale_after_a_restart(site, client, top, elsewhere):
    sh("echo kept >kept; echo removed >removed", cwd=elsewhere)
    with client.opened(f"{top}/kept", DIRECT) as kept, client.opened(f"{top}/removed", DIRECT) as removed:
        site.server.stop_nfsd()
        site.server.stop_mount()
        sh("rm removed; mv kept removed", cwd=elsewhere)
        site.server.start_mount()
        site.server.start_nfsd()
        assert read(client, kept) == b"kept\n"
        assert errno_of(read, client, removed) in ("ESTALE", "EBADF", "EIO")


def test_handles_survive_a_move_to_another_machine(site, client, top, cluster, elsewhere):
    successor = site.new_server()
    client.sh("mkdir -p a/b; echo content >a/b/f", top)
    with client.opened(f"{top}/a/b/f", os.O_RDWR | os.O_DIRECT) as file:
        assert read(client, file) == b"content\n"
        site.server.close()
        sh("mv a/b moved", cwd=elsewhere)
        site.server = successor
        successor.serve(cluster, "/")
        assert read(client, file) == b"content\n"
        client.call(os.pwrite, file, b"changed", 0)
    assert (elsewhere / "moved/f").read_text() == "changed\n"


def test_fsx_and_git_run_through_restarts(site, client, top, elsewhere):
    # Without the operations that NFSv3 lacks.
    weights = "close_open=1 read=10 write=10 mapread=5 mapwrite=3 invalidate=1 truncate=2 fsync=1"
    client.sh(f"rm -f /run/stop; printf '%s\\n' flen=1048576 [weights] {weights} >/run/fsx.toml")
    scripts = {
        "fsx": "fsx -f /run/fsx.toml -N 100 -S $round -P /run fsx",
        "git": f"""
            git init -q repository
            git -C repository config user.name Ann
            git -C repository config user.email ann@example.org
            cp {REPOSITORY}/packaging/nfs/* repository/
            seq $round 20000 >repository/numbers
            git -C repository add .
            git -C repository commit -qm "Round $round"
        """,
    }
    loop = "for ((round = 1; ; round++)); do {1}\necho $round >/run/{0}; [ ! -e /run/stop ] || break; done"
    client.sh("echo 0 | tee /run/fsx /run/git")
    jobs = {
        name: background(client.sh, loop.format(name, it), top, seconds=550) for name, it in scripts.items()
    }

    def rounds(name):
        if jobs[name].done():
            jobs[name].result()
        return int(client.sh(f"cat /run/{name}") or 0)

    def wait_for_progress():
        for name, before in [(name, rounds(name)) for name in jobs]:
            until(lambda: rounds(name) > before, f"{name} has finished a round", 180)

    for _ in range(2):
        wait_for_progress()
        site.server.restart()
    wait_for_progress()
    client.sh("touch /run/stop")
    for job in jobs.values():
        job.result()

    assert sh("git -C repository fsck --strict; git -C repository rev-list --count @", cwd=elsewhere) == (
        f"{rounds('git')}\n"
    )
    assert client.sh("sha256sum fsx", top) == sh("sha256sum fsx", cwd=elsewhere)
    assert conflict_copies(elsewhere) == []


# With NFSv4, a server that is not restarted keeps the files of the dead mount open, and clients get EIO.
@pytest.mark.parametrize(("version", "restarts_nfsd"), [("3", False), ("3", True), ("4.2", True)])
def test_a_client_resends_what_a_killed_mount_had_not_committed(
    site, version, remote, elsewhere, restarts_nfsd
):
    server, client, content = site.server, site.client, random_bytes(MIB)
    # With these options, `write` returns once the server has the bytes, and sends no commit.
    options = ["nosharecache", "write=wait", "wsize=131072"]
    top = client.mount(server, version, f"/mnt{remote}", *options) + remote
    with client.opened(f"{top}/f", os.O_WRONLY | os.O_CREAT) as file:
        client.call(os.write, file, content[: MIB // 2])
        client.call(os.fsync, file)
        client.call(os.write, file, content[MIB // 2 :])
        assert server.call(os.path.getsize, f"{EXPORT}{remote}/f") == MIB
        server.stop_mount(signal.SIGKILL)
        assert (elsewhere / "f").stat().st_size < MIB, "nothing was uncommitted"

        if restarts_nfsd:
            server.stop_nfsd()
        server.start_mount()
        if restarts_nfsd:
            server.start_nfsd()
        else:
            server.sh("exportfs -f")
        client.call(os.fsync, file)
        is_intact = (elsewhere / "f").read_bytes() == content
        assert is_intact
    client.sh(f"umount /mnt{remote}")
    assert conflict_copies(elsewhere) == []


def test_a_large_directory_is_listed_across_a_restart_and_removed(
    site, client, top, cluster, remote, elsewhere
):
    names = [f"file-with-a-long-name-{number:04}" for number in range(2000)]
    operations = "".join(f'{{"op": "put", "path": "{remote}/d/{name}", "data": ""}}\n' for name in names)
    cluster.dfs("mkdir", f"{remote}/d")
    cluster.dfs("batch", "-", input=operations.encode())
    # The reader stops after the first entries, until the FIFO is opened.
    reader = """
import os
entries = os.scandir("d")
print(next(entries).name)
open("/run/paused", "w").close()
open("/run/resume").close()
print(*(entry.name for entry in entries))
"""
    client.sh("rm -f /run/paused /run/resume; mkfifo /run/resume")
    listing = background(client.sh, f"python3 -c '{reader}'", top)
    until(lambda: listing.done() or client.call(os.path.exists, "/run/paused"), "the reader waits")
    assert not listing.done(), listing.result()
    site.server.restart()
    client.sh(": >/run/resume")
    assert sorted(listing.result().split()) == names
    assert client.sh("ls d", top).split() == names
    client.sh("rm -rf d", top, seconds=500)
    assert os.listdir(elsewhere) == []


def test_users_have_the_rights_of_their_groups_and_acls(client, top, elsewhere):
    sh("mkdir -m 2770 team; chgrp 77 team; echo text >f; setfacl --set u::rw,u:1002:r,g::-,o::- f", elsewhere)
    member = {"user": 1001, "group": 1001, "extra_groups": [77]}
    other = {"user": 1002, "group": 1002, "extra_groups": []}
    assert (
        client.sh("umask 007; seq 100000 >team/f; echo 0 >>team/f; wc -l <team/f", top, **member)
        == "100001\n"
    )
    assert sh("stat -c '%u %g %a' team/f", cwd=elsewhere) == "1001 77 660\n"
    assert client.sh("cat f", top, **other) == "text\n"
    for script, user in ("cat team/f", other), ("touch team/g", other), ("echo >f", other), ("cat f", member):
        assert "Permission denied" in client.sh(script, top, status=1, **user), script
    # As git does.
    client.sh("umask 333; seq 100000 >read-only", top, **other)
    assert (elsewhere / "read-only").read_text() == sh("seq 100000")

    (elsewhere / "team/f").chmod(0o600)
    os.chown(elsewhere / "team/f", 0, 0)
    until(
        lambda: "Permission denied" in client.sh("head -1 team/f", top, status=None, **member), "denied", 10
    )


@pytest.mark.parametrize("version", ["3"])
def test_nfsv3_locks_are_refused(client, top):
    with client.opened(f"{top}/f", os.O_RDWR | os.O_CREAT) as file:
        assert errno_of(client.call, fcntl.lockf, file, fcntl.LOCK_EX) == "ENOLCK"
        assert errno_of(client.call, fcntl.flock, file, fcntl.LOCK_EX) == "ENOLCK"


@pytest.mark.parametrize("version", ["4.2"])
def test_nfsv4_locks_hold_between_a_client_and_a_mount(client, top, elsewhere):
    (elsewhere / "f").write_bytes(bytes(100))
    with client.opened(f"{top}/f") as there, open(elsewhere / "f", "r+b") as here:
        client.call(fcntl.lockf, there, fcntl.LOCK_EX, 10, 0)
        assert errno_of(fcntl.lockf, here, TRY_LOCK, 10, 5) == "EAGAIN"
        fcntl.lockf(here, TRY_LOCK, 10, 10)
        assert errno_of(client.call, fcntl.lockf, there, TRY_LOCK, 10, 15) == "EAGAIN"
        client.call(os.pwrite, there, b"locked", 0)
        client.call(fcntl.lockf, there, fcntl.LOCK_UN, 10, 0)
        fcntl.lockf(here, TRY_LOCK, 10, 0)
        assert here.read(6) == b"locked"

        waiter = background(client.call, fcntl.lockf, there, fcntl.LOCK_EX, 10, 0, seconds=90)
        assert not wait([waiter], timeout=1).done, waiter.result()
        fcntl.lockf(here, fcntl.LOCK_UN)
        waiter.result()
        assert errno_of(fcntl.lockf, here, TRY_LOCK, 10, 0) == "EAGAIN"


def test_a_full_quota_gives_edquot_until_something_is_removed(client, top, cluster, remote, elsewhere):
    cluster.dfs("quota", "set", remote, "--bytes", "4MiB", "--entries", "2")
    write = "dd if=/dev/urandom bs=1M count=3 iflag=fullblock conv=fsync of="
    client.sh(f"{write}first", top)
    assert "Disk quota exceeded" in client.sh(f"{write}second", top, status=1)
    assert "Disk quota exceeded" in client.sh("mkdir third", top, status=1)
    assert (elsewhere / "first").stat().st_size == 3 * MIB
    client.sh(f"rm first; {write}second", top)
    assert client.sh("sha256sum second", top) == sh("sha256sum second", cwd=elsewhere)


def test_a_client_waits_while_there_is_no_quorum(site, client, top, cluster, elsewhere):
    sh("mkdir d; echo content >d/f", cwd=elsewhere)
    with client.opened(f"{top}/d/f", DIRECT) as file:
        site.server.sh("exportfs -f")
        site.server.drop_caches()
        for node in cluster.nodes[1:]:
            node.process.send_signal(signal.SIGSTOP)
        try:
            calls = [background(read, client, file), background(client.sh, "seq 100000 >new", top)]
            assert not wait(calls[1:], timeout=15).done, calls[1].result()
        finally:
            for node in cluster.nodes[1:]:
                node.process.send_signal(signal.SIGCONT)
        assert [call.result() for call in calls] == [b"content\n", ""]
    assert (elsewhere / "new").read_text() == sh("seq 100000")
