"""The file system test suites pjdfstest and fsx."""

import itertools
import os
import random
import re
from concurrent.futures import wait
from pathlib import Path

import pytest

from e2e.harness import background, run

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
FSX_OPERATIONS = int(os.environ.get("FSX_OPERATIONS", 100_000))


@pytest.mark.root
def test_pjdfstest_fails_only_where_expected(new_mount, tmp_path):
    mount = new_mount("--allow-other", "--allow-dev", "--allow-suid")
    command = ["pjdfstest", "-c", HERE / "pjdfstest.toml", "-p", mount.path, "-s", tmp_path]
    result = run(*command, env={"NO_COLOR": "1"}, status=None)
    print(*re.findall(r"^Summary.*", result.stdout, re.MULTILINE))
    unexpected = re.findall(r"^.*(?:FAILED|UNEXPECTEDLY)\n(?:[\t ].*\n)*", result.stdout, re.MULTILINE)
    assert result.returncode == 0, "".join(unexpected) + result.stderr
    # A mistake in the configuration would skip tests, and not fail them.
    assert int(re.search(r"(\d+) passed", result.stdout)[1]) >= 300


@pytest.mark.seconds(3600)
def test_fsx_finds_no_difference_while_nodes_are_killed(new_cluster, new_mount, tmp_path):
    cluster = new_cluster()
    mount = new_mount(cluster=cluster)
    seed = os.environ.get("FSX_SEED") or random.randrange(1, 1 << 32)
    print(f"to repeat the operations, set FSX_SEED={seed}")
    options = ["-f", HERE / "fsx.toml", "-N", FSX_OPERATIONS, "-S", seed, "-P", tmp_path]
    fsx = background(run, "fsx", *options, mount.path / "file")

    # The pauses only spread the faults over the run.
    for kills in itertools.count():
        if wait([fsx], timeout=10 if kills else 1).done:
            break
        leader = cluster.leader()
        victim = cluster.nodes[leader.index - 1] if kills % 3 == 2 else leader
        victim.kill()
        wait([fsx], timeout=5)
        victim.start()
        cluster.wait_until_healthy()

    assert "All operations completed A-OK!" in fsx.result().stdout
    print(f"{FSX_OPERATIONS} operations, {kills} kills, {mount.memory_mib():.0f} MiB")
    assert kills > 0
    assert cluster.dfs("cat", "/file").stdout == (mount.path / "file").read_bytes()
    assert os.listdir(mount.path) == ["file"], "there is a conflict copy"
    cluster.dfs("fsck")
