"""systemd in a container that has this machine's /usr, which it cannot change, and nothing else of it."""

import contextlib
import shutil
import signal
import uuid
from pathlib import Path

from e2e.harness import provide, run, running, until


class Container:
    def __init__(self, root, local, init_pid):
        self.root = root  # Its / on this machine.
        self.local = local  # Its /usr/local.
        self.init_pid = init_pid

    def run(self, command, **options):
        """Runs a shell command as root in the container. Takes the options of `run`."""
        env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root"}
        shell = ["bash", "-o", "pipefail", "-c", command]
        return run("nsenter", "--target", self.init_pid, "--all", *shell, env=env, **options)

    def service(self, name):
        """Returns a property of dfs.service."""
        return self.run(f"systemctl show dfs --value --property {name}").stdout.strip()


def _create_root(root):
    for name in ["usr", "etc", "root", "opt", "mnt/disk", "var/lib", "var/log"]:
        (root / name).mkdir(parents=True)
    for name in ["bin", "sbin", "lib", "lib64"]:
        (root / name).symlink_to(f"usr/{name}")
    for name in ["os-release", "login.defs", "ld.so.cache"]:
        shutil.copy(f"/etc/{name}", root / "etc")
    shutil.copytree("/etc/alternatives", root / "etc/alternatives", symlinks=True)
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")


@contextlib.contextmanager
def _control_groups():
    """Yields a launcher that enters new control groups, because nspawn takes over those it starts in."""
    groups = []
    for selection in [["-t", "cgroup2"], ["-t", "cgroup", "-O", "name=systemd"]]:
        mounts = run("findmnt", "-n", "-o", "TARGET", *selection, status=None).stdout.split()
        groups += [Path(mount, f"dfs-install-test.{uuid.uuid4().hex}") for mount in mounts]
    run("mkdir", *groups)
    try:
        yield [
            "sh",
            "-c",
            "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups) + 'exec "$@"',
            "sh",
        ]
    finally:
        for group in groups:
            remove = ["find", group, "-depth", "-type", "d", "-delete"]
            until(lambda: run(*remove, status=None).returncode == 0, f"{group} is removed")


@contextlib.contextmanager
def _private_usr(directory):
    """Yields a writable view of /usr, whose changes go to `directory`."""
    usr, changes, work = (directory / name for name in ["usr", "usr.changes", "usr.work"])
    run("mkdir", usr, changes, work)
    run("mount", "-t", "overlay", "-o", f"lowerdir=/usr,upperdir={changes},workdir={work}", "usr", usr)
    try:
        # On a build machine, this file may forbid packages to start and stop services.
        (usr / "sbin/policy-rc.d").unlink(missing_ok=True)
        yield usr
    finally:
        run("umount", "--lazy", usr)


def connect(pids):
    """Connects the network namespaces of these processes, as 10.0.0.1, 10.0.0.2 and so on."""
    provide("need", "ip", "iproute2")

    def ip(pid, *commands):
        run("nsenter", "--target", pid, "--net", "ip", "-batch", "-", input="\n".join(commands))

    ip(pids[0], "link add eth0 address 02:00:00:00:00:01 type bridge")
    for pid in pids[1:]:
        ip(pids[0], f"link add to{pid} up master eth0 type veth peer name eth0 netns {pid}")
    for number, pid in enumerate(pids, 1):
        ip(pid, "link set lo up", "link set eth0 up", f"address add 10.0.0.{number}/24 dev eth0")


@contextlib.contextmanager
def booted_rack(directory, count):
    """Yields connected containers with the host names store-1, store-2 and so on."""
    with contextlib.ExitStack() as stack:
        names = [f"store-{number + 1}" for number in range(count)]
        hosts = [stack.enter_context(booted(directory / name, name)) for name in names]
        connect([host.init_pid for host in hosts])
        yield hosts


@contextlib.contextmanager
def booted(directory, name="store"):
    """Yields a `Container` whose files are below `directory`."""
    provide("need", "systemd-nspawn", "systemd-container")
    root = directory / "root"
    local = directory / "local"
    _create_root(root)
    local.mkdir()
    command = ["systemd-nspawn", "--quiet", "--directory", root, "--register=no", "--keep-unit"]
    command += ["--private-network", "--console=passive", "--link-journal=no", "--kill-signal=SIGKILL"]
    command += [f"--machine=dfs-{uuid.uuid4().hex}", f"--hostname={name}", f"--bind={local}:/usr/local"]
    boot = ["--boot", "systemd.unit=basic.target"]
    log = directory / "nspawn.log"
    with (
        _private_usr(directory) as usr,
        _control_groups() as launcher,
        running(*launcher, *command, f"--bind={usr}:/usr", *boot, log=log, stop=signal.SIGTERM) as nspawn,
    ):

        def init_pid():
            assert nspawn.poll() is None, log.read_text()
            return run("pgrep", "-P", nspawn.pid, "-x", "systemd", status=None).stdout.strip()

        container = Container(root, local, until(init_pid, "systemd runs"))
        is_active = "systemctl is-active basic.target"
        until(lambda: container.run(is_active, status=None).returncode == 0, "the container has booted")
        yield container
