"""What the compared systems share: installation, server processes, rclone, and FUSE mounts."""

import contextlib
import os

from e2e.harness import provide, run, running, until
from network import CLIENT, JUMBO_MTU, Rack

ACCESS_KEY = "bench"
SECRET_KEY = "bench-secret"
START_SECONDS = 90
RCLONE = "rclone=1.73.3"


class System:
    """Runs from its creation to the end of the `Bench`.

    A subclass has `start`. An object store also has `client`, and a file system `mount_command`.
    """

    title = None
    mtu = None  # Replaces that of `--mtu`.
    conda_package = None  # As NAME=VERSION.
    debian_packages = {}  # By a command that each provides.

    @classmethod
    def install(cls):
        """Installs the system's programs, and returns their version."""
        if cls.conda_package:
            provide("need_conda", cls.conda_package)
            return ".".join(cls.conda_package.partition("=")[2].split(".")[:3])
        version = None
        for command, package in cls.debian_packages.items():
            provide("need", command, package)
            version = run("dpkg-query", "-Wf", "${source:Upstream-Version}", package).stdout
        return version

    def __init__(self, bench):
        self.bench = bench
        self.dir = bench.disk
        self.env = {"HOME": str(self.dir)}
        self.rack = Rack(bench, self.mtu)
        self.servers = []
        bench.push(self._add_logs)
        self.start()

    def serve(self, name, machine, command, **env):
        """Starts a server, whose output goes to NAME.log."""
        self.servers.append(self.bench.enter_context(self._running(name, machine, command, env)))

    def run(self, machine, command, **options):
        return self.rack.run(machine, command, cwd=self.dir, env=self.env, **options)

    def eventually(self, machine, command):
        """Repeats a step of the set-up until it succeeds, and returns its output."""

        def attempt():
            assert all(server.poll() is None for server in self.servers), "a server has exited"
            result = self.run(machine, command, status=None)
            (self.dir / "set-up.log").write_text(result.stdout + result.stderr)
            return result.returncode == 0 and result

        return until(attempt, command, START_SECONDS, interval=0.3).stdout

    @contextlib.contextmanager
    def mounted(self):
        """Yields the path of a new mount on the client, whose caches are empty."""
        path = self.dir / "mnt"
        path.mkdir(exist_ok=True)
        with self._running("mount", CLIENT, self.mount_command(path), {}) as process:
            try:
                until(lambda: process.poll() is not None or os.path.ismount(path), "a mount", START_SECONDS)
                assert process.poll() is None, "the mount has exited"
                yield path
            finally:
                run("umount", "--lazy", path, status=None)
            process.wait(START_SECONDS)

    def _running(self, name, machine, command, env):
        words = [*self.rack.launcher(machine), *command.split()]
        return running(*words, log=self.dir / f"{name}.log", cwd=self.dir, env=self.env | env)

    def _add_logs(self, _type, error, _traceback):
        if error:
            for log in self.dir.glob("*.log"):
                error.add_note(f"--- {log.name}\n{log.read_text(errors='replace')[-1000:]}")


def with_jumbo_frames(system):
    """Returns a variant of a `System` class whose rack has a large MTU."""

    class Variant(system):
        title = f"{system.title}, MTU {JUMBO_MTU}"
        mtu = JUMBO_MTU

    return Variant


class Rclone:
    """The client of an S3 system. It compares no checksums, and looks nothing up around an upload."""

    def __init__(self, system, endpoint, access_key=ACCESS_KEY, secret_key=SECRET_KEY, scheme="http"):
        provide("need_conda", RCLONE)
        self.system = system
        settings = {
            "TYPE": "s3",
            "PROVIDER": "Other",
            "ENDPOINT": f"{scheme}://{endpoint}",
            "REGION": "us-east-1",
            "ACCESS_KEY_ID": access_key,
            "SECRET_ACCESS_KEY": secret_key,
            "CHUNK_SIZE": "16M",
            "UPLOAD_CONCURRENCY": "8",
            "DISABLE_CHECKSUM": "true",
            "NO_HEAD": "true",
        }
        system.env |= {f"RCLONE_CONFIG_RACK_{name}": value for name, value in settings.items()}
        system.eventually(CLIENT, "rclone mkdir --retries 1 --low-level-retries 1 rack:bench")

    def put(self, local, name):
        self._run(f"copy --ignore-checksum --no-check-dest {local} rack:bench/{name}")

    def get(self, name, local):
        self._run(f"copy --ignore-checksum --fast-list --use-server-modtime rack:bench/{name} {local}")

    def list(self, name):
        self._run(f"ls --fast-list rack:bench/{name}")

    def remove(self, name):
        self._run(f"delete --fast-list rack:bench/{name}")

    def _run(self, command):
        self.system.run(CLIENT, f"rclone --transfers 32 --checkers 32 --s3-no-check-bucket {command}")
