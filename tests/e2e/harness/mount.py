"""One `dfs mount` process. It keeps its mount point and its home directory across restarts."""

import ctypes
import functools
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import watchdog
from .node import TIMEOUT_SECONDS
from .processes import credentials, memory_mib, run

_IDENTITY = ".config/dfs/identity.dfs"
_CLONE_NEWPID = 0x2000_0000


def why_no_fuse():
    """Returns why this user cannot mount a FUSE file system, or None."""
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except OSError as error:
        return f"no FUSE (/dev/fuse: {error.strerror})"
    if not shutil.which("fusermount3"):
        return "no FUSE (fusermount3 is missing)"
    if os.geteuid() == 0 and run("unshare", "--mount", "true", status=None).returncode != 0:
        return "no FUSE (root lacks the capability CAP_SYS_ADMIN)"
    return None


def versions(cluster, path):
    """Returns the versions of a remote file as `dfs --json versions` lists them."""
    response = cluster.api("GET", f"/v1/versions{path}")
    assert response.status == 200, response
    return response.json()["versions"]


def _public_directory():
    directory = Path(tempfile.mkdtemp(prefix="dfs-mount-"))
    directory.chmod(0o755)
    return directory


@functools.cache
def _public_copy(binary):
    """Returns a path of the binary that every user can run."""
    return shutil.copy(binary, _public_directory() / "dfs")


def _popen_in_pid_namespace(*args, **options):
    """Starts a child in a pid namespace of its own. Only the thread that unshares is affected."""

    def start():
        if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWPID) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a pid namespace")
        return subprocess.Popen(*args, **options)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(start).result()


class Mount:
    open = []  # The mounts that have not been closed.

    def __init__(self, cluster, remote="/", flags=(), user=None, uid=None, env=None, path=None):
        """Prepares a mount without starting it.

        `user` is the cluster's user, which is added if it is missing; by default the administrator.
        `uid` is the local user who runs the process. `path` is the mount point; by default a new one.
        """
        self.remote, self.uid = remote, uid
        # As in a container, the kernel then tells the mount no caller's pid. It needs root.
        self.has_pid_namespace = os.environ.get("MOUNT_PID_NAMESPACE") == "1"
        self.dir = _public_directory()
        self.home, self.log_file = self.dir / "home", self.dir / "mount.log"
        self.path = Path(path or self.dir / "mnt")
        self.process = None
        self._log_checked = 0  # Characters.

        (self.home / _IDENTITY).parent.mkdir(parents=True)
        (self.home / "settings.toml").touch()
        self.log_file.touch()
        self.env = cluster.env | {"HOME": str(self.home), "DFS_CONFIG": f"{self.home}/settings.toml"}
        if user:
            token = cluster.token("--user", user)
            run(*cluster.command("login", cluster.running[0].listen, "--token", token), env=self.env)
        else:
            shutil.copy(cluster.dir / _IDENTITY, self.home / _IDENTITY)
        self.env |= env or {}
        if path is None:
            self.path.mkdir()
        if uid is not None:
            run("chown", "-R", f"{uid}:{uid}", self.dir)
        binary = cluster.binary if uid is None else _public_copy(cluster.binary)
        if not {"--strict", "--read-only", "--write-behind"} & set(flags):
            flags = [*flags, *os.environ.get("MOUNT_FLAGS", "").split()]
        self.conflicts_dir = self.dir / "conflicts"
        self._verb = [*cluster.launcher, binary, "mount"]
        if "--allow-other" in flags:  # Other users' copies would go to a directory of the system.
            self._verb += ["--conflicts-dir", str(self.conflicts_dir)]
        self.command = [*self._verb, *map(str, flags), remote, str(self.path)]
        Mount.open.append(self)

    def start(self):
        """Starts the process and waits for its `ready` line."""
        assert self.process is None, f"{self.path} is running"
        self.process = self.spawn()
        readable, _, _ = select.select([self.process.stdout], [], [], TIMEOUT_SECONDS)
        line = self.process.stdout.readline().decode() if readable else ""
        if not line.startswith("ready mount="):
            self.kill()
            raise AssertionError(f"{self.path} is not ready: {line!r}\n{self.log()}")

    def spawn(self, *flags):
        """Starts a process with further flags, and returns it at once."""
        popen = _popen_in_pid_namespace if self.has_pid_namespace else subprocess.Popen
        with self.log_file.open("ab") as log:
            process = popen(
                [*self.command, *flags],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env=self.env,
                cwd="/",
                **credentials(self.uid),
            )
        watchdog.watch(process.pid)
        return process

    def take_over(self, *flags):
        """Replaces the process under the running programs, and waits until the former one has exited."""
        successor = self.spawn("--takeover", *flags)
        assert successor.stdout.readline().startswith(b"ready mount="), self.log()[-4000:]
        try:
            assert self.wait() == 0, self.log()[-4000:]
        finally:
            self.process = successor

    def wait(self):
        """Waits for the process to end, and returns its exit status."""
        status = self.process.wait(TIMEOUT_SECONDS)
        watchdog.forget(self.process.pid)
        self.process.stdout.close()
        self.process = None
        return status

    def stop(self, sig=signal.SIGTERM):
        """Sends the signal, waits for the process to end and returns its exit status."""
        self.process.send_signal(sig)
        return self.wait()

    def kill(self):
        """Kills the process with SIGKILL. The mount point stays mounted, and answers ENOTCONN."""
        self.stop(signal.SIGKILL)

    def detach(self):
        """Removes the mount from the tree, whatever the state of its process."""
        while self.is_mounted():
            run("fusermount3", "-uz", self.path)

    def restart(self):
        """Mounts again, with empty caches."""
        if self.process:
            assert self.stop() == 0, self.log()
        self.detach()
        self.start()

    def is_mounted(self):
        """Asks the mount table, and so sends the process no request."""
        lines = Path("/proc/self/mounts").read_text().splitlines()
        name = str(self.path).replace(" ", r"\040")
        return any(line.split()[1] == name and line.split()[2].startswith("fuse") for line in lines)

    def log(self):
        return self.log_file.read_text(errors="replace")

    def rescue_copies(self):
        """Returns what `dfs mount --conflicts` lists, each with the `content` of its copy."""
        listed = json.loads(run(*self._verb, "--conflicts", "--json", env=self.env).stdout)["copies"]
        # Root also gets the copies of other mounts on this machine.
        listed = [it for it in listed if Path(it["copy"]).is_relative_to(self.dir)]
        return [it | {"content": Path(it["copy"]).read_bytes()} for it in listed]

    def metric(self, name, **labels):
        """Returns the sum of the series of a metric that have these labels; 0 if there are none."""
        lines = os.getxattr(self.path, "dfs.metrics").decode().splitlines()
        series = [line for line in lines if line.startswith((name + " ", name + "{"))]
        wanted = [f'{label}="{value}"' for label, value in labels.items()]
        return sum(float(line.split()[-1]) for line in series if all(it in line for it in wanted))

    def cluster_requests(self):
        """Returns the number of requests to the cluster, without those that manage delegations."""
        lines = os.getxattr(self.path, "dfs.metrics").decode().splitlines()
        series = [line for line in lines if line.startswith("dfs_mount_cluster_requests_total{")]
        return sum(int(line.split()[-1]) for line in series if 'call="delegation"' not in line)

    def memory_mib(self):
        return memory_mib(self.process.pid)

    def check(self):
        """Fails if the process has exited by itself or has panicked since the last check."""
        log = self.log()[self._log_checked :]
        self._log_checked += len(log)
        if self.process and self.process.poll() is not None:
            raise AssertionError(f"the mount has exited with status {self.wait()}:\n{log[-4000:]}")
        assert "panicked" not in log, f"the mount has panicked:\n{log[-4000:]}"

    def close(self):
        """Checks the process, kills it and removes its files."""
        Mount.open.remove(self)
        try:
            self.check()
        finally:
            if self.process:
                self.kill()
            self.detach()
            shutil.rmtree(self.dir)
