"""PostgreSQL keeps its data on a mount while a node dies, or the mount is taken over."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile

import pytest

from e2e.harness import background, provide, until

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


@pytest.mark.slow
@pytest.mark.root
def test_pgbench_runs_through_ten_takeovers(new_cluster, new_mount):
    provide("need_postgres")
    cluster = new_cluster()
    mount = new_mount("--allow-other", cluster=cluster)
    data = mount.path / "data"
    data.mkdir()
    shutil.chown(data, "postgres", "postgres")
    with tempfile.TemporaryDirectory() as sockets:
        postgres = Postgres(sockets)
        postgres.run("initdb", "--no-sync", "--data-checksums", "--wal-segsize=4", data)
        with postgres.serving(data):
            postgres.run("pgbench", "--initialize", "--quiet")
            command = ["pgbench", f"--client={CLIENTS}", "--time=600"]
            with subprocess.Popen(command, **postgres.options) as pgbench:
                for _ in range(10):
                    goal = postgres.transactions() + 20
                    until(lambda goal=goal: postgres.transactions() >= goal, "pgbench runs")
                    checkpoint = background(postgres.sql, "CHECKPOINT")
                    mount.take_over()
                    checkpoint.result()
                # Its handler of this signal ends the run in order. The status shows if a client has failed.
                pgbench.send_signal(signal.SIGALRM)
            assert pgbench.returncode == 0
            transactions = postgres.transactions()
            postgres.run("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")

        with postgres.serving(new_mount("--allow-other", cluster=cluster).path / "data"):
            assert postgres.transactions() == transactions and postgres.sql(IS_BALANCED) == "t"
            postgres.run("pg_amcheck", "--heapallindexed", "--parent-check")
    assert not list(data.rglob("*.conflict-*")) and "ERROR" not in mount.log()
