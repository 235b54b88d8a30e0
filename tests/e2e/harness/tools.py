"""Installs and sets up the programs that only the slow tests and the benchmarks use."""

import contextlib
import os
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]


def provide(function, *args):
    """Calls a `need…` function of scripts/setup.sh, and adopts the PATH that it sets."""
    script = '. scripts/setup.sh >&2; "$@" >&2; printf %s "$PATH"'
    command = ["bash", "-c", script, "setup", function, *args]
    os.environ["PATH"] = subprocess.check_output(command, cwd=REPOSITORY, text=True)


def build(profile):
    """Returns the absolute path of $DFS, or else of a new build with an optimised Cargo profile."""
    if os.environ.get("DFS"):
        return os.path.abspath(os.environ["DFS"])
    subprocess.run(["cargo", "build", "--locked", "--profile", profile], cwd=REPOSITORY, check=True)
    return str(REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / profile / "dfs")


class Shell:
    """Runs programs in a directory, with the environment that points them at one node."""

    def __init__(self, cluster, directory, node=0):
        self.directory = directory
        self.url = cluster.nodes[node].s3_url
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": cluster.admin_key.access_key,
            "AWS_SECRET_ACCESS_KEY": cluster.admin_key.secret_key,
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": self.url,
            "S3_ENDPOINT_URL": self.url,
            "RCLONE_CONFIG_DFS_TYPE": "s3",
            "RCLONE_CONFIG_DFS_PROVIDER": "Other",
            "RCLONE_CONFIG_DFS_ENV_AUTH": "true",
            "RCLONE_CONFIG_DFS_ENDPOINT": self.url,
            # A retry would hide a fault.
            "AWS_MAX_ATTEMPTS": "1",
            "RCLONE_RETRIES": "1",
            "RCLONE_LOW_LEVEL_RETRIES": "1",
            "RESTIC_PASSWORD": "password",
        }
        if cluster.ca_file:
            self.env |= dict.fromkeys(["AWS_CA_BUNDLE", "SSL_CERT_FILE"], str(cluster.ca_file))

    @contextlib.contextmanager
    def background(self, *command):
        """Yields the process, and kills it at the end. Its errors go to the test's own output."""
        options = {"cwd": self.directory, "env": self.env, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, **options) as process:
            try:
                yield process
            finally:
                process.kill()

    def __call__(self, *command):
        """Runs a program that must succeed, and returns its standard output."""
        with self.background(*command) as process:
            output, _ = process.communicate(timeout=300)
        assert process.returncode == 0, f"{command}: {output}"
        return output


def duckdb_with_httpfs():
    """Returns a connection with the extension for S3, which DuckDB would otherwise download."""
    import duckdb
    import duckdb_extension_httpfs

    connection = duckdb.connect()
    [extension] = Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension")
    connection.load_extension(str(extension))
    return connection
