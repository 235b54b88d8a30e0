"""Mounting and unmounting: flags, bad mount points, signals, the daemon, users and /etc/fstab."""

import fcntl
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from e2e.harness import background, errno_of, opened, run, until

USER = 65534


def listed(mount):
    """Returns the source, the type and the options of the mount in the mount table."""
    found = run("findmnt", "--json", "--mountpoint", mount.path).stdout
    (row,) = json.loads(found)["filesystems"]
    return row["source"], row["fstype"], set(row["options"].split(","))


def fails(mount, status):
    return run(*mount.command, env=mount.env, status=status).stderr


def in_namespace(mount, script):
    """Runs a script with its own mount table. Its processes end with it."""
    (mount.dir / "bin").mkdir()
    run("cp", mount.command[0], mount.dir / "bin/dfs")
    env = mount.env | {"PATH": f"{mount.dir}/bin:{os.environ['PATH']}", "REMOTE": mount.remote}
    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = ["timeout", "-s", "KILL", "50", *unshare, "bash", "-euo", "pipefail", "-c", script]
    return run(*command, cwd=mount.dir, env=env).stdout


@pytest.fixture
def namespaces():
    if run("unshare", "--mount", "--pid", "--fork", "--mount-proc", "true", status=None).returncode:
        pytest.skip("cannot create namespaces")


def test_the_mount_table_names_the_source_and_the_safe_defaults(mount_a):
    source, kind, options = listed(mount_a)
    assert (source, kind) == ("dfs:/", "fuse.dfs")
    assert {"rw", "nosuid", "nodev"} <= options
    assert not {"allow_other", "noexec"} & options


@pytest.mark.root
def test_root_raises_the_read_ahead(mount_a):
    device = mount_a.path.stat().st_dev
    setting = Path(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}/read_ahead_kb")
    if not os.access(setting, os.W_OK):
        pytest.skip("/sys is read-only")
    assert setting.read_text() == "1024\n"


@pytest.mark.root
def test_flags_reach_the_kernel(new_mount, a):
    (a / "file").write_text("content")
    mount = new_mount("--read-only", "--allow-other", "--allow-suid", "--allow-dev", "--no-exec")
    options = listed(mount)[2]
    assert {"ro", "allow_other", "default_permissions", "noexec"} <= options
    assert not {"nosuid", "nodev"} & options
    assert (mount.path / "file").read_text() == "content"
    assert errno_of((mount.path / "file").write_text, "other") == "EROFS"
    assert errno_of((mount.path / "new").mkdir) == "EROFS"


def test_an_unusable_mount_point_or_remote_directory_is_explained(new_mount, mount_a, a, remote):
    mount = new_mount(start=False)
    (a / "file").touch()
    for source, target, status, message in [
        (remote, mount.dir / "missing", 3, "the mount point does not exist"),
        (remote, mount.log_file, 2, "the mount point is not a directory"),
        (remote, mount_a.path, 4, "already mounted (fuse.dfs)"),
        (remote, mount.home, 2, "--conflicts-dir"),
        (f"{remote}/missing", mount.path, 3, f"{remote}/missing"),
        (f"{remote}/file", mount.path, 4, "directory"),
    ]:
        mount.command[-2:] = source, target
        assert message in fails(mount, status)
    assert not mount.is_mounted()


def test_a_mount_point_that_a_killed_mount_has_left_is_taken_over(new_mount):
    mount = new_mount()
    (mount.path / "file").write_text("content")
    mount.kill()
    assert errno_of(os.listdir, mount.path) == "ENOTCONN"
    mount.command[-1] += "/"
    mount.start()
    assert (mount.path / "file").read_text() == "content"
    assert mount.stop() == 0
    assert not mount.is_mounted()


@pytest.mark.slow
def test_a_mount_point_whose_process_does_not_respond_is_explained(new_mount, tmp_path):
    (tmp_path / "a b").mkdir()
    mount = new_mount(path=tmp_path / "a b")
    mount.process.send_signal(signal.SIGSTOP)
    assert "does not respond" in fails(mount, 1)
    mount.process.send_signal(signal.SIGCONT)
    assert mount.stop() == 0
    assert not mount.is_mounted()


def test_a_mount_hides_local_files_only_on_request(new_mount):
    mount = new_mount(start=False)
    (mount.path / "result").write_text("written while nothing was mounted")
    assert "such as `result`" in fails(mount, 4)
    mount.command.insert(-2, "--allow-non-empty")
    mount.start()
    assert os.listdir(mount.path) == []


MAPPER = """
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
pages = mmap.mmap(fd, 0)
pages[:3] = b"new"
print(flush=True)
input()
pages[:3] = b"bad"
"""


def test_sigterm_commits_mapped_pages_and_accepts_no_later_change(new_mount, b):
    mount = new_mount()
    (mount.path / "file").write_bytes(b"old")
    command = [sys.executable, "-c", MAPPER, mount.path / "file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        assert mount.stop() == 0
        program.communicate(b"\n")
    assert (b / "file").read_bytes() == b"new"
    assert program.returncode == -signal.SIGBUS


# Python's own mmap keeps a duplicate of the descriptor, whose close would wait for the mount.
IDLE_MAPPER = """
import ctypes, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
ctypes.CDLL(None).mmap(None, 3, 3, 1, fd, 0)
os.close(fd)
print(flush=True)
input()
"""


def test_a_file_whose_release_an_unmount_has_dropped_is_no_loss(new_mount):
    mount = new_mount()
    (mount.path / "file").write_bytes(b"old")
    command = [sys.executable, "-c", IDLE_MAPPER, mount.path / "file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        mount.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, mount.process.pid, os.WSTOPPED)
        program.communicate(b"\n")
    mount.detach()
    mount.process.send_signal(signal.SIGCONT)
    assert mount.wait() == 0, mount.log()


@pytest.mark.root
@pytest.mark.parametrize("flags", ["-f", "-fl"])
def test_an_abort_reports_that_mapped_pages_may_be_lost(new_mount, flags):
    mount = new_mount()
    (mount.path / "file").write_bytes(b"old")
    command = [sys.executable, "-c", MAPPER, mount.path / "file"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        run("umount", flags, mount.path, status=None)
        assert mount.wait() == 1 and "since its last msync" in mount.log()
        program.kill()


@pytest.mark.root
def test_an_abort_is_reported_without_sysfs(new_mount, namespaces):
    mount = new_mount(start=False)
    (mount.dir / "mapper.py").write_text(MAPPER)
    script = f"""
        mount -t tmpfs none /sys
        mkfifo ready mapped held
        dfs mount "$REMOTE" mnt >ready 2>log &
        served=$!
        read -r _ <ready
        printf old >mnt/file
        {sys.executable} mapper.py mnt/file <>held >mapped &
        read -r _ <mapped
        umount -f -l mnt
        wait $served || echo "status $?"
        cat log
    """
    output = in_namespace(mount, script)
    assert "status 1" in output and "since its last msync" in output, output


def test_sigterm_unmounts_a_busy_mount_and_commits_its_open_files(new_mount, b):
    mount = new_mount()
    fd = os.open(mount.path / "file", os.O_RDWR | os.O_CREAT)
    os.write(fd, b"never closed")
    fcntl.flock(fd, fcntl.LOCK_EX)
    assert mount.stop() == 0
    assert not mount.is_mounted()
    assert errno_of(os.write, fd, b"late") == "ENOTCONN"
    assert errno_of(os.close, fd) == "ENOTCONN"
    assert (b / "file").read_bytes() == b"never closed"
    with opened(b / "file", os.O_RDWR) as other:
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.slow
def test_an_unmount_ends_a_lock_wait(new_mount, b):
    mount = new_mount()
    with opened(b / "file", os.O_RDWR | os.O_CREAT) as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        fd = os.open(mount.path / "file", os.O_RDWR)
        waiter = background(errno_of, fcntl.flock, fd, fcntl.LOCK_EX)
        with pytest.raises(TimeoutError):
            waiter.result(timeout=0.3)
        assert mount.stop(signal.SIGINT) == 0
        assert waiter.result() == "ENOTCONN"
        assert errno_of(os.close, fd) == "ENOTCONN"


@pytest.mark.slow
def test_the_process_ends_when_another_unmounts(new_mount):
    mount = new_mount()
    run("fusermount3", "-u", mount.path)
    assert mount.wait() == 0


@pytest.mark.slow
def test_a_detached_mount_does_not_unmount_its_successor(new_mount):
    first = new_mount()
    with opened(first.path, os.O_RDONLY):
        first.detach()
        second = new_mount(path=first.path)
        assert first.stop() == 0
    assert second.is_mounted()
    assert os.listdir(second.path) == []


@pytest.mark.slow
def test_a_mount_that_ends_late_spares_a_successor_with_its_device_number(new_mount):
    first = new_mount()
    first.process.send_signal(signal.SIGSTOP)
    first.detach()
    second = new_mount(path=first.path)
    first.process.send_signal(signal.SIGTERM)
    assert first.stop(signal.SIGCONT) == 0
    assert second.is_mounted()


@pytest.mark.root
@pytest.mark.slow
def test_a_mount_whose_connection_was_aborted_frees_its_mount_point(new_mount):
    mount = new_mount()
    with opened(mount.path, os.O_RDONLY):
        run("umount", "-f", mount.path, status=None)  # Aborts, but fails because the mount is in use.
        assert mount.wait() == 0
    assert not mount.is_mounted()


def test_the_daemon_returns_when_ready_or_with_its_error(new_mount, b, remote):
    mount = new_mount("--daemon", "--json", start=False)
    log = mount.home / ".local/state/dfs/mount.log"
    ready = json.loads(run(*mount.command, env=mount.env).stdout)
    assert ready == {"ready": True, "mount": str(mount.path)}
    (mount.path / "file").write_text("content")
    assert (b / "file").read_text() == "content"
    assert json.loads(fails(mount, 4))["error"]["code"] == "exists"
    run("fusermount3", "-u", mount.path)
    until(lambda: "unmounted" in log.read_text(), "the daemon has ended")


@pytest.mark.slow
def test_a_second_signal_ends_an_unmount_that_waits_for_the_cluster(new_cluster, new_mount):
    cluster = new_cluster(nodes=1)
    mount = new_mount(cluster=cluster)
    fd = os.open(mount.path / "file", os.O_WRONLY | os.O_CREAT)
    os.write(fd, b"never closed")
    cluster.nodes[0].process.send_signal(signal.SIGSTOP)
    mount.process.send_signal(signal.SIGTERM)
    until(lambda: not mount.is_mounted(), "the mount point is free")
    assert mount.stop() == 130
    assert "may be lost" in mount.log()
    assert errno_of(os.close, fd) == "ENOTCONN"


@pytest.mark.slow
def test_a_killed_writer_exits_without_a_quorum_and_its_commit_goes_on(new_cluster, new_mount):
    cluster = new_cluster(nodes=1)
    mount = new_mount(cluster=cluster)
    script = "exec 3>file; echo written >&3; echo; read -r"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["bash", "-c", script], cwd=mount.path, **pipes) as writer:
        writer.stdout.readline()
        # The shell has closed a duplicate of the descriptor, which committed the first line.
        with opened(mount.path / "file", os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"dirty\n")
            cluster.nodes[0].process.send_signal(signal.SIGSTOP)
            writer.kill()
            writer.wait(30)
            cluster.nodes[0].process.send_signal(signal.SIGCONT)
            content = lambda: cluster.api("GET", "/v1/files/file").body
            until(lambda: content() == b"written\ndirty\n", "the commit has ended", seconds=20)


@pytest.mark.root
@pytest.mark.slow
def test_without_the_fuse_device_the_error_says_what_to_do(new_mount, namespaces):
    script = 'mount -t tmpfs none /dev; dfs mount "$REMOTE" mnt 2>&1 || echo "status $?"'
    output = in_namespace(new_mount(start=False), script)
    assert "/dev/fuse: cannot use FUSE" in output and "modprobe fuse" in output
    assert output.endswith("status 1\n")


@pytest.mark.root
@pytest.mark.slow
def test_a_user_mounts_and_unmounts_through_fusermount3(new_mount, namespaces, b):
    mount = new_mount(start=False)
    run("chown", "-R", USER, mount.dir)
    script = f"""
        # A container's /dev/fuse is often root's alone.
        mkdir dev && mount -t tmpfs none dev && mknod -m 666 dev/fuse c 10 229
        mount --bind dev/fuse /dev/fuse
        exec setpriv --reuid {USER} --regid {USER} --clear-groups bash -euc '
            start() {{ exec 3< <(exec dfs mount "$REMOTE" mnt); pid=$!; read -r <&3; }}
            start
            echo content >mnt/file
            stat -c %u mnt/file
            kill -KILL $pid; wait $pid || true
            start
            findmnt -no SOURCE,FSTYPE -M mnt
            cd mnt; former=$pid
            exec 3< <(exec dfs mount --takeover "$REMOTE" "$PWD"); pid=$!; read -r <&3; wait $former
            cat file >/dev/null; kill $pid; wait $pid; cd "$OLDPWD"
            findmnt -M mnt || echo unmounted
            dfs mount --allow-non-empty "$REMOTE" /usr 2>&1 | grep -o "write permission" || true
            dfs mount --allow-suid "$REMOTE" mnt 2>&1 | grep -o "needs root" || true
        '
    """
    output = in_namespace(mount, script).split()
    assert " ".join(output) == f"{USER} dfs:{mount.remote} fuse.dfs unmounted write permission needs root"
    assert (b / "file").read_text() == "content\n"


@pytest.mark.root
@pytest.mark.slow
def test_a_line_of_fstab_mounts_once_and_allows_no_set_id_bits(new_mount, namespaces, b):
    mount = new_mount(start=False)
    identity = Path(mount.home / ".config/dfs/identity.dfs").rename(mount.dir / "mount.dfs")
    options = f"identity={identity},allow_other,cache_size=16MiB,timeout=1m,_netdev,x-a.b"
    options += f",log_file={mount.log_file}"
    (mount.dir / "fstab").write_text(f"dfs:{mount.remote} {mount.path} fuse.dfs {options} 0 0\n")
    script = """
        # mount(8) does not pass PATH on, so the shell's default applies.
        mount --bind bin /usr/local/bin
        mount -a -T fstab
        mount -a -T fstab
        echo content >mnt/file
        findmnt -no OPTIONS -M mnt
        umount mnt
        mount -t fuse.dfs -o frob dfs:/ mnt 2>&1 || true
    """
    mounted, unknown = in_namespace(mount, script).splitlines()
    assert {"nosuid", "nodev", "allow_other"} <= set(mounted.split(","))
    assert "unknown mount option `frob`" in unknown
    assert f"mounted {mount.remote}" in mount.log()
    assert (b / "file").read_text() == "content\n"
