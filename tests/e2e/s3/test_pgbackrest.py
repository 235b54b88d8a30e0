"""pgBackRest backs up and restores a real PostgreSQL. It speaks only HTTPS."""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from e2e.harness import keys_of, provide, until

pytestmark = pytest.mark.slow


class Database:
    """A PostgreSQL in a directory that archives its log in a bucket."""

    def __init__(self, directory, cluster, bucket):
        self.data = directory / "data"
        port = cluster.nodes[0].s3_address.rpartition(":")[2]
        settings = {
            "STANZA": "main",
            "PG1_PATH": self.data,
            "PG1_SOCKET_PATH": directory,
            "LOCK_PATH": directory,
            "SPOOL_PATH": directory,
            "CONFIG_PATH": directory,
            "LOG_LEVEL_FILE": "off",
            "START_FAST": "y",
            "COMPRESS_TYPE": "lz4",
            "PROCESS_MAX": 2,
            "REPO1_TYPE": "s3",
            "REPO1_PATH": "/repository",
            "REPO1_BUNDLE": "y",
            "REPO1_RETENTION_FULL": 1,
            "REPO1_S3_BUCKET": bucket,
            "REPO1_S3_ENDPOINT": "localhost",
            "REPO1_S3_REGION": "us-east-1",
            "REPO1_S3_URI_STYLE": "path",
            "REPO1_S3_KEY": cluster.admin_key.access_key,
            "REPO1_S3_KEY_SECRET": cluster.admin_key.secret_key,
            "REPO1_STORAGE_PORT": port,
            "REPO1_STORAGE_CA_FILE": shutil.copy(cluster.ca_file, directory),
        }
        env = {f"PGBACKREST_{name}": str(value) for name, value in settings.items()}
        env |= {"PATH": os.environ["PATH"], "PGDATA": str(self.data), "PGHOST": str(directory)}
        self.options = {"env": env, "cwd": directory, "text": True}
        if os.geteuid() == 0:  # PostgreSQL does not run as root.
            user = pwd.getpwnam("postgres")
            os.chown(directory, user.pw_uid, user.pw_gid)
            self.options |= {"user": user.pw_uid, "group": user.pw_gid}

    def run(self, *command, check=True):
        result = subprocess.run(command, stdout=subprocess.PIPE, timeout=300, **self.options)
        assert result.returncode == 0 or not check, f"{command}: {result.stdout}"
        return result.stdout.strip()

    def sql(self, statement, check=True):
        return self.run("psql", "-XAtc", statement, "postgres", check=check)

    @contextlib.contextmanager
    def running(self):
        command = ["postgres", "-h", "", "-k", self.data.parent, "--archive_mode=on"]
        with subprocess.Popen(
            [*command, "--archive_command=pgbackrest archive-push %p"], **self.options
        ) as server:
            try:
                until(lambda: self.sql("SELECT pg_is_in_recovery()", False) == "f", "PostgreSQL is ready")
                yield
            finally:
                server.send_signal(signal.SIGQUIT)


def test_pgbackrest_restores_two_backups_and_the_archived_log_and_expires_them(tls_cluster):
    provide("need_pgbackrest")
    bucket = tls_cluster.bucket()
    digest = "SELECT count(*), md5(string_agg(hash, '' ORDER BY n)) FROM numbers"
    # Unlike `tmp_path`, another user can reach it, and it is short enough for a socket.
    with tempfile.TemporaryDirectory() as directory:
        database = Database(Path(directory), tls_cluster, bucket)
        database.run("initdb", "--no-sync", "--data-checksums")
        with database.running():
            database.run("pgbackrest", "stanza-create")
            # Large enough for a multipart upload.
            database.sql(
                "CREATE TABLE numbers AS SELECT n, md5(n::text) hash FROM generate_series(1, 200000) n"
            )
            database.run("pgbackrest", "backup", "--type=full")
            database.sql("UPDATE numbers SET hash = 'changed' WHERE n < 100")
            database.run("pgbackrest", "backup", "--type=incr")
            database.sql("INSERT INTO numbers VALUES (0, 'only in the log')")
            database.run("pgbackrest", "check")
            expected = database.sql(digest)

        shutil.rmtree(database.data)
        database.run("pgbackrest", "restore")
        old = set(keys_of(tls_cluster.s3(), bucket, Prefix="repository/backup/main/2"))
        with database.running():
            assert database.sql(digest) == expected and expected.startswith("200001|")
            database.run("pgbackrest", "backup", "--type=full")
        assert old and old.isdisjoint(keys_of(tls_cluster.s3(), bucket))
