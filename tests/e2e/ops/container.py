"""systemd in a container that has this machine's /usr, read-only, and nothing else of it."""

import contextlib
import os
import shutil
import signal
import uuid
from pathlib import Path

from e2e.harness import run, running, until


class Container:
    def __init__(self, root, local, init_pid):
        self.root = root  # Its / on this machine.
        self.local = local  # Its /usr/local.
        self._init_pid = init_pid

    def run(self, command, **options):
        """Runs a shell command as root in the container. Takes the options of `run`."""
        env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root"}
        shell = ["bash", "-o", "pipefail", "-c", command]
        return run("nsenter", "--target", self._init_pid, "--all", *shell, env=env, **options)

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
        groups += [Path(mount, f"dfs-install-test.{os.getpid()}") for mount in mounts]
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
def booted(directory):
    """Yields a `Container` whose files are below `directory`."""
    root = directory / "root"
    local = directory / "local"
    _create_root(root)
    local.mkdir()
    command = ["systemd-nspawn", "--quiet", "--directory", root, "--register=no", "--keep-unit"]
    command += ["--private-network", "--console=passive", "--link-journal=no", "--kill-signal=SIGKILL"]
    command += ["--bind-ro=/usr", f"--bind={local}:/usr/local", "--boot", "systemd.unit=basic.target"]
    log = directory / "nspawn.log"
    with _control_groups() as launcher, running(*launcher, *command, log=log, stop=signal.SIGTERM) as nspawn:

        def init_pid():
            assert nspawn.poll() is None, log.read_text()
            return run("pgrep", "-P", nspawn.pid, "-x", "systemd", status=None).stdout.strip()

        container = Container(root, local, until(init_pid, "systemd runs"))
        is_active = "systemctl is-active basic.target"
        until(lambda: container.run(is_active, status=None).returncode == 0, "the container has booted")
        yield container
