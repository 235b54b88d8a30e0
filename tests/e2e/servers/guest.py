"""A machine with its own kernel: user-mode Linux, which runs as a process of the host."""

import contextlib
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from e2e.harness import provide, until

from . import agent

# The root is a tmpfs, because NFSv4 must export each directory above an export, and hostfs cannot be
# exported. The host's directories are bound into it, except those that a machine writes to.
_INIT = """#!/bin/bash
set -e
export PATH={path} HOME=/run/home LANG=C.UTF-8 PYTHONDONTWRITEBYTECODE=1
mount -t proc proc /proc
mount -t tmpfs -o mode=755 root {directory}/root
cd {directory}/root
mkdir -p dev proc sys srv mnt run/home
for top in /*; do
    if [ -L "$top" ]; then cp -P "$top" .
    elif [[ -d $top && ! -e .$top ]]; then mkdir ".$top"; mount --bind "$top" ".$top"; fi
done
mount -t devtmpfs dev dev
mount -t proc proc proc
mount -t sysfs sys sys
mount -t tmpfs nfs var/lib/nfs
ln -s /proc/self/fd dev/fd
echo {directory}/modprobe >/proc/sys/kernel/modprobe
echo {name} >/proc/sys/kernel/hostname
ip link set lo up
ip address add {address}/24 dev vec0
ip link set vec0 up
# The shell stays the first process, to collect the daemons that exit.
chroot . {python} -I {agent}
"""


class Guest:
    """The guest sees the host's files, but caches them: give each new content a new name."""

    open = []  # The guests that have not been closed.

    def __init__(self, lan, disk=None):
        """Starts to boot; the first call waits for that. `disk` is a file that becomes /dev/ubda."""
        provide("need_guest")
        kernel = Path(shutil.which("linux.uml"))
        self.lan = lan
        self.port, self.address = lan.new_port()
        self.dir = Path(tempfile.mkdtemp(prefix="dfs-guest-"))
        self.log_file = self.dir / "console.log"
        self._is_up = False
        (self.dir / "root").mkdir()
        self._write_program("modprobe", f'#!/bin/sh\nexec /sbin/modprobe -d {kernel.parents[1]} "$@"\n')
        values = {"directory": self.dir, "name": self.port, "address": self.address, "agent": agent.__file__}
        self._write_program("init", _INIT.format(path=os.environ["PATH"], python=sys.executable, **values))
        options = ["mem=1536M", "rootfstype=hostfs", "rw", f"init={self.dir}/init", f"uml_dir={self.dir}"]
        options += ["quiet", "con=null", "con0=null,fd:1", f"vec0:transport=tap,ifname={self.port},gro=1"]
        if disk:
            options.append(f"ubd0={disk}")
        # The kernel consists of many processes, which end together with their pid namespace.
        unshare = ["unshare", "--pid", "--fork", "--kill-child"]
        # It sets flags on its console that would make it overwrite a file, so it gets a pipe.
        shell = ["bash", "-c", '"$@" 2>&1 | cat >"$0"', self.log_file]
        self._process = subprocess.Popen(
            [*lan.launcher, *unshare, *shell, kernel, *options],
            stdin=subprocess.DEVNULL,
            env={"PATH": os.environ["PATH"], "HOME": str(self.dir), "TMPDIR": "/dev/shm"},
        )
        Guest.open.append(self)

    def _write_program(self, name, text):
        (self.dir / name).write_text(text)
        (self.dir / name).chmod(0o755)

    def _is_listening(self):
        assert self._process.poll() is None, f"the guest has ended:\n{self.log()[-4000:]}"
        return agent.READY in self.log()

    def call(self, function, *args, seconds=300, **options):
        """Calls a function of the standard library in the guest. All calls share one process."""
        self._is_up = self._is_up or until(self._is_listening, "the guest has booted")
        with self.lan.socket() as connection:
            connection.settimeout(seconds)
            connection.connect((self.address, agent.PORT))
            connection.sendall(pickle.dumps((function, args, options)))
            with connection.makefile("rb") as reader:
                result, error = pickle.load(reader)
        if error:
            raise error
        return result

    def sh(self, script, cwd="/", status=0, **options):
        """Runs a bash script that ends at its first error, and returns its output and error messages.

        Checks its exit status, unless that is None. `options` are those of `call` and `subprocess.run`.
        """
        command = ["bash", "-euo", "pipefail", "-c", f'cd "{cwd}"\n{script}']
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        result = self.call(subprocess.run, command, text=True, errors="replace", **streams, **options)
        assert status in (None, result.returncode), f"{script}: {result.returncode}\n{result.stdout[-4000:]}"
        return result.stdout

    @contextlib.contextmanager
    def opened(self, path, flags=os.O_RDWR):
        """Yields a descriptor for use in `call`. Ignores errors of `close`."""
        descriptor = self.call(os.open, str(path), flags, 0o644)
        try:
            yield descriptor
        finally:
            with contextlib.suppress(OSError):
                self.call(os.close, descriptor, seconds=30)

    def drop_caches(self):
        self.sh("echo 3 >/proc/sys/vm/drop_caches")

    def log(self):
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""

    def close(self):
        """Cuts the power."""
        if self in Guest.open:
            Guest.open.remove(self)
            self._process.kill()
            self._process.wait()
            self.lan.ip(f"link delete {self.port}")
            shutil.rmtree(self.dir)
