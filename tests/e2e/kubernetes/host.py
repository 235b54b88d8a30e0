"""A machine for Kubernetes: namespaces and a control group of its own, which end with all their processes."""

import contextlib
import ctypes
import socket
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from e2e.harness import run, running, until

NAME = "host"
ADDRESS = "192.0.2.1"

# kubelet sets these, and they have no namespace. It gets copies, so that the real ones stay as they are.
_GLOBAL_SETTINGS = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
]


class Host:
    def __init__(self, directory, init_pid, launcher, stack):
        self.dir = directory  # For logs and settings. It has the same path inside and outside.
        self.root = Path(f"/proc/{init_pid}/root")  # The host's / as the tests see it.
        self.env = {"HOME": str(directory), "KUBECONFIG": str(directory / "kubeconfig")}
        self._init_pid = init_pid
        self._launcher = [*launcher, "nsenter", "--target", init_pid, "--all"]
        self._stack = stack
        self._network = stack.enter_context(ThreadPoolExecutor(1, initializer=self._enter_network))

    def _enter_network(self):
        with open(f"/proc/{self._init_pid}/ns/net") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                raise OSError(ctypes.get_errno(), "cannot enter the network namespace")

    def socket(self, kind=socket.SOCK_STREAM):
        """Returns a new socket in the host's network."""
        return self._network.submit(socket.socket, type=kind).result()

    def run(self, *command, **options):
        """Runs a program on the host. Takes the options of `run`."""
        return run(*self._launcher, *command, env=self.env, **options)

    def start(self, program, *args):
        """Starts a program that runs until the host ends. Its output goes to PROGRAM.log in `dir`."""
        log = self.dir / f"{program}.log"
        self._stack.enter_context(running(*self._launcher, program, *args, log=log, env=self.env))

    def processes(self):
        """Returns the arguments of the processes of the host and its containers, by their ids outside."""
        group = Path(f"/proc/{self._init_pid}/cgroup").read_text().partition("0::")[2].strip()
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"0::{group}" in (process / "cgroup").read_text():
                    found[int(process.name)] = (process / "cmdline").read_text().split("\0")[:-1]
        return found

    def _set_up(self):
        self.run("hostname", NAME)
        links = ["link set lo up", "link add eth0 up type bridge", f"address add {ADDRESS}/24 dev eth0"]
        self.run("ip", "-batch", "-", input="\n".join([*links, "route add default dev eth0"]))
        for path in ["/run", "/var/lib", "/var/log"]:
            self.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
        self.run("umount", "--lazy", "/sys/fs/cgroup")
        self.run("mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
        for name in _GLOBAL_SETTINGS:
            real, copy = Path("/proc/sys", name), self.dir / name.replace("/", ".")
            copy.write_text(real.read_text())
            self.run("mount", "--bind", copy, real)
        self.run("mount", "--make-rshared", "/")


def why_no_host():
    """Returns why this machine cannot run a `Host`, or None."""
    if run("unshare", "--net", "--mount", "--cgroup", "true", status=None).returncode != 0:
        return "no namespaces (root with CAP_SYS_ADMIN is needed)"
    return None if _hierarchy() else "no control groups of version 2"


def _hierarchy():
    return run("findmnt", "-nf", "-t", "cgroup2", "-o", "TARGET", status=None).stdout.strip()


@contextlib.contextmanager
def booted(directory):
    """Yields a `Host` with an empty /run, /var/lib and /var/log. It shares the other files."""
    group = Path(_hierarchy(), f"dfs-kubernetes-test.{uuid.uuid4().hex}")
    launcher = ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh"]
    namespaces = ["--cgroup", "--ipc", "--mount", "--net", "--pid", "--uts"]
    # Process 1 only has to reap orphans, which ignoring the signal does.
    init = ["env", "--ignore-signal=CHLD", "sleep", "infinity"]
    command = [*launcher, "unshare", *namespaces, "--mount-proc", "--kill-child", *init]

    def remove_group():
        (group / "cgroup.kill").write_text("1")
        remove = ["find", group, "-depth", "-type", "d", "-delete"]
        until(lambda: subprocess.call(remove, stderr=subprocess.DEVNULL) == 0, f"{group} is removed")

    with contextlib.ExitStack() as stack:
        group.mkdir()
        stack.callback(remove_group)
        unshare = stack.enter_context(running(*command, log=directory / "init.log"))
        find_init = ["pgrep", "--parent", unshare.pid, "--exact", "sleep"]
        init_pid = int(until(lambda: run(*find_init, status=None).stdout, "the host's first process runs"))
        host = Host(directory, init_pid, launcher, stack)
        host._set_up()
        yield host
