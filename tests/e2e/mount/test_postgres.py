"""PostgreSQL keeps its data on a mount while a node dies."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile

import pytest

from e2e.harness import provide, until

# It is true after any number of pgbench's transactions.
IS_BALANCED = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = sum(delta) FROM pgbench_history"
CLIENTS, TRANSACTIONS = 2, 200


class Postgres:
    """Runs PostgreSQL's programs as its user, with the server's socket in a local directory."""

    def __init__(self, sockets):
        shutil.chown(sockets, "postgres")
        self.sockets = sockets
        env = {"PATH": os.environ["PATH"], "PGHOST": sockets, "PGDATABASE": "postgres"}
        self.options = {"env": env, "cwd": sockets, "user": "postgres", "group": "postgres", "text": True}

    def run(self, *command, check=True):
        return subprocess.run(command, check=check, stdout=subprocess.PIPE, **self.options).stdout.strip()

    def sql(self, statement):
        return self.run("psql", "-XAtc", statement)

    def transactions(self):
        return int(self.sql("SELECT count(*) FROM pgbench_history"))

    @contextlib.contextmanager
    def serving(self, data):
        """Ends the server without a checkpoint, so the next one recovers from the log."""
        command = ["postgres", "-D", data, "-h", "", "-k", self.sockets, "--restart_after_crash=off"]
        with subprocess.Popen(command, **self.options) as server:
            try:
                until(lambda: "accepting" in self.run("pg_isready", check=False), "PostgreSQL", seconds=300)
                yield
            finally:
                server.send_signal(signal.SIGQUIT)


@pytest.mark.slow
@pytest.mark.root
def test_pgbench_runs_through_the_death_of_the_leader(new_cluster, new_mount):
    provide("need_postgres")
    cluster = new_cluster()
    data = new_mount("--allow-other", cluster=cluster).path / "data"
    data.mkdir()
    shutil.chown(data, "postgres", "postgres")
    with tempfile.TemporaryDirectory() as sockets:
        postgres = Postgres(sockets)
        postgres.run("initdb", "--no-sync", "--data-checksums", "--wal-segsize=4", data)
        with postgres.serving(data):
            postgres.run("pgbench", "--initialize", "--quiet")
            leader = cluster.leader()
            command = ["pgbench", f"--client={CLIENTS}", f"--transactions={TRANSACTIONS}", "--rate=40"]
            with subprocess.Popen(command, **postgres.options) as pgbench:
                until(lambda: postgres.transactions() >= 20, "pgbench runs")
                leader.kill()
                assert pgbench.poll() is None
                postgres.sql("CHECKPOINT")
            assert pgbench.returncode == 0

        # Another mount has nothing in its caches.
        with postgres.serving(new_mount("--allow-other", cluster=cluster).path / "data"):
            assert postgres.transactions() == CLIENTS * TRANSACTIONS and postgres.sql(IS_BALANCED) == "t"
            postgres.run("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")
    assert not list(data.rglob("*.conflict-*"))
