"""A lost or offline chunk fails only its own files, and its bytes or a backup heal it."""

import contextlib
import json
import os
import subprocess
import time

import pytest

from e2e.harness import MIB, Mount, until, why_no_fuse
from e2e.ops.test_corruption import locate

# Embedded in its request, in a pack, and as a replica in a file of its own.
SIZES = {"small": 50_000, "packed": 600_000, "large": 5 * MIB}
CODED = ["--ec", "2+1"]
SCRATCH = ["--replicas", "1", "--allow-lower-tolerance"]
# No command may need its timeout.
PATIENT = ["--timeout", "120s"]
PROMPT_SECONDS = 60


def put(cluster, path, size):
    data = os.urandom(size)
    cluster.dfs("put", "--overwrite", "--ack", "all", "-", path, input=data)
    return data


def put_all(cluster, directory):
    cluster.dfs("mkdir", "-p", directory)
    return {f"{directory}/{name}": put(cluster, f"{directory}/{name}", size) for name, size in SIZES.items()}


def lose(cluster, *contents):
    """Corrupts all replicas or data fragments of these chunks, and has the cluster notice it."""
    for data in contents:
        for node in cluster.running:
            # Damage in different stripes could be repaired, so each block gets some.
            for offset in range(1000, len(data) - 64, 64 << 10):
                if found := locate(node, data[offset : offset + 64]):
                    with found[0].open("r+b") as file:
                        file.seek(found[1])
                        file.write(bytes(64))
    assert cluster.dfs("fsck", status=None).returncode != 0


def promptly(cluster, *args, status):
    """Runs a command, and returns its standard error."""
    start = time.monotonic()
    errors = cluster.dfs(*PATIENT, *args, status=status).stderr.decode()
    assert time.monotonic() - start < PROMPT_SECONDS, errors
    return errors


def repair(cluster, repo, *flags, status=0):
    return json.loads(cluster.dfs("--json", "repair", "--from", repo, *flags, status=status).stdout)


def check(cluster, files):
    for path, data in files.items():
        assert cluster.dfs("cat", path).stdout == data, path


def wait_until_nothing_is_lost(cluster):
    cluster.wait_for_status(
        lambda it: it["health"] != "red" and not it["ring"]["lost"], "nothing is lost", 90
    )


def names(cluster, directory):
    return set(cluster.dfs("ls", directory).stdout.decode().split())


def test_a_lost_chunk_fails_only_its_own_file(new_cluster, tmp_path):
    cluster = new_cluster(nodes=1)
    files = put_all(cluster, "/data")
    lose(cluster, files["/data/packed"])

    assert "dfs repair --from" in promptly(cluster, "cat", "/data/packed", status=8)
    assert "dfs: /data/packed: " in promptly(cluster, "cp", "/data/packed", "/one", status=8)
    promptly(cluster, "concat", "/data/small", "/data/packed", "/joined", status=8)
    for verb, target in [(["cp", "-r"], "/copy"), (["backup", "create"], tmp_path / "repo")]:
        errors = promptly(cluster, *verb, "/data", target, status=10)
        assert "/packed: " in errors and "/small" not in errors and "/large" not in errors
    assert names(cluster, "/copy") == {"small", "large"}


def test_a_backup_heals_files_versions_and_snapshots(new_cluster, tmp_path):
    cluster, repo, key = new_cluster(nodes=1), tmp_path / "repo", ["--key-file", tmp_path / "key"]
    files = put_all(cluster, "/data") | put_all(cluster, "/data/child")
    cluster.dfs("shard", "split", "/data/child")
    cluster.dfs("snapshot", "create", "/data", "old")
    cluster.dfs("backup", "keygen", key[1])
    cluster.dfs("backup", "create", *key, "/data", repo)
    cluster.dfs("rm", "--purge", "/data/large")
    files["/data/.snap/old/large"] = files.pop("/data/large")
    newer = put(cluster, "/data/child/newer", SIZES["small"])
    lose(cluster, newer, *files.values())

    cluster.dfs(*cluster.login("ann"), "repair", "--from", repo, *key, status=5)
    cluster.dfs("repair", "--from", repo, status=5)
    planned = repair(cluster, repo, *key, "--dry-run", status=10)
    cluster.dfs("cat", "/data/small", status=8)
    report = repair(cluster, repo, *key, status=10)
    assert report == planned | {"dry_run": False}
    assert (report["repaired"], report["lost"]) == (len(files), 1)
    assert [file["path"] for file in report["lost_files"]] == ["/data/child/newer"]
    check(cluster, files)

    cluster.dfs("put", "-", "/again", input=newer)
    assert repair(cluster, repo, *key)["repaired"] == 0
    check(cluster, {"/data/child/newer": newer})


@pytest.mark.slow
@pytest.mark.parametrize("policy", [["--replicas", "3"], CODED], ids=["3x", "2+1"])
@pytest.mark.parametrize("source", ["put", "backup"])
def test_the_bytes_of_a_lost_chunk_turn_the_status_green(new_cluster, tmp_path, policy, source):
    cluster = new_cluster()
    cluster.dfs("mkdir", "/data")
    cluster.dfs("policy", "set", "/data", *policy)
    files = put_all(cluster, "/data")
    cluster.dfs("backup", "create", "/data", tmp_path / "repo")
    lose(cluster, *files.values())
    cluster.wait_for_status(lambda it: len(it["lost_files"]) == len(files), "the files are named")
    if source == "backup":
        assert repair(cluster, tmp_path / "repo")["repaired"] == len(files)
    else:
        for path, data in files.items():
            cluster.dfs("put", "-", f"{path}.again", input=data)
    check(cluster, files)
    cluster.wait_until_healthy(90)
    cluster.dfs("fsck")


@pytest.mark.slow
def test_an_offline_file_fails_alone_and_a_backup_replaces_its_node(new_cluster, tmp_path):
    cluster, repo = new_cluster(env={"DFS_OFFLINE_AFTER": "8s"}), tmp_path / "repo"
    cluster.dfs("mkdir", "/data")
    cluster.dfs("policy", "set", "/data", *SCRATCH)
    files = {f"/data/{number}": put(cluster, f"/data/{number}", SIZES["small"]) for number in range(40)}
    cluster.dfs("backup", "create", "/data", repo)
    victim = cluster.nodes[2]
    offline = {path for path in files if cluster.json("ring", "locate", path)[0]["owners"] == [victim.id]}
    victim.kill()

    def check_only_offline_files_fail(*command):
        errors = promptly(cluster, *command, status=10).splitlines()
        failed = [line.split(": ")[1] for line in errors if f"node {victim.id} is down" in line]
        assert sorted(map(os.path.basename, failed)) == sorted(map(os.path.basename, offline)), errors

    check_only_offline_files_fail("cp", "-r", "/data", "/data-copy")
    check_only_offline_files_fail("get", "-r", "/data", tmp_path / "got")
    check_only_offline_files_fail("backup", "create", "/data", tmp_path / "other")
    cluster.dfs("mkdir", "/data/shared")
    promptly(cluster, "cp", min(offline), "/data/shared/", status=6)
    # The repository has the blobs, so no file is read.
    cluster.dfs("chmod", "600", *offline)
    promptly(cluster, "backup", "create", "/data", repo, status=0)

    assert repair(cluster, repo)["repaired"] == len(offline)
    check(cluster, files)


@pytest.mark.slow
def test_a_forced_removal_names_a_loss_that_a_backup_repairs(new_cluster, tmp_path):
    cluster = new_cluster(nodes=5, env={"DFS_OFFLINE_AFTER": "8s"})
    cluster.dfs("mkdir", "/data")
    cluster.dfs("policy", "set", "/data", *CODED, "--allow-lower-tolerance")
    files = {f"/data/{number}": put(cluster, f"/data/{number}", MIB) for number in range(30)}
    cluster.dfs("backup", "create", "/data", tmp_path / "repo")
    for node in cluster.nodes[3:]:
        node.kill()
    cluster.wait_for_status(lambda it: it["health"] == "red", "data is unavailable")
    for node in cluster.nodes[3:]:
        remove = ["node", "rm", "--force", "--yes", node.id]
        said = until(
            lambda remove=remove: cluster.dfs(*remove, status=None).stdout, "the node is removed", 90
        )
        assert b"lost" in said and b"re-replicated" not in said
    assert repair(cluster, tmp_path / "repo")["repaired"] > 0
    check(cluster, files)
    wait_until_nothing_is_lost(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["repair", "restore"])
def test_a_backup_repairs_an_erasure_code_after_a_recovery(new_cluster, tmp_path, verb):
    cluster = new_cluster()
    cluster.dfs("mkdir", "/data")
    cluster.dfs("policy", "set", "/data", *CODED)
    files = put_all(cluster, "/data")
    cluster.dfs("backup", "create", "/data", tmp_path / "repo")
    for node in cluster.nodes[1:]:
        node.kill()
    recover = ["recover", "--yes", "--lost", ",".join(str(node.id) for node in cluster.nodes[1:])]
    until(lambda: cluster.dfs(*recover, status=None).returncode == 0, "the cluster is recovered", 90)
    cluster.dfs("cat", "/data/large", status=8)
    for _ in range(2):
        cluster.add_node()
    cluster.wait_for_status(lambda it: all(n["state"] != "joining" for n in it["nodes"]), "all have joined")
    if verb == "repair":
        assert repair(cluster, tmp_path / "repo")["repaired"] > 0
    else:
        cluster.dfs("backup", "restore", "-a", "--overwrite", tmp_path / "repo", "latest", "dfs:/data")
    check(cluster, files)
    wait_until_nothing_is_lost(cluster)


@pytest.mark.slow
def test_an_interrupted_repair_of_many_chunks_is_finished_by_the_next(new_cluster, tmp_path):
    cluster, tree, repo = new_cluster(nodes=1), tmp_path / "tree", tmp_path / "repo"
    tree.mkdir()
    # More than a node reports in its heartbeats.
    for number in range(4_200):
        (tree / str(number)).write_bytes(os.urandom(17_000))
    cluster.dfs("put", "-q", "-r", tree, "/data")
    cluster.dfs("backup", "create", "/data", repo)
    for pack in cluster.nodes[0].data.rglob("packs/*"):
        with pack.open("r+b") as file:
            for offset in range(8_000, pack.stat().st_size, 8_000):
                os.pwrite(file.fileno(), b"corrupt", offset)
    cluster.dfs("fsck", status=None)

    def count_lost():
        return repair(cluster, repo, "--dry-run")["repaired"]

    assert count_lost() == 4_200
    slowly = cluster.command("repair", "--from", repo, "--bwlimit", "200KiB")
    with subprocess.Popen(slowly, env=cluster.env) as first:
        until(lambda: count_lost() < 4_200, "a chunk is repaired")
        first.kill()
    assert repair(cluster, repo)["repaired"] > 0
    cluster.dfs("get", "-q", "-r", "/data", tmp_path / "got")
    subprocess.run(["diff", "-r", tree, tmp_path / "got"], check=True)
    wait_until_nothing_is_lost(cluster)


@pytest.mark.slow
def test_a_chunk_is_put_together_from_the_parts_in_several_backups(new_cluster, tmp_path):
    if reason := why_no_fuse():
        pytest.skip(reason)
    cluster, repo = new_cluster(nodes=1), tmp_path / "repo"
    cluster.dfs("mkdir", "/head", "/tail")
    data = put(cluster, "/original", 4 * MIB)
    with contextlib.closing(Mount(cluster, "/")) as mount:
        mount.start()
        for name, offset in [("head", 0), ("tail", len(data) - 4)]:
            cluster.dfs("cp", "/original", f"/{name}/f")
            with (mount.path / name / "f").open("r+b") as file:
                file.seek(offset)
                file.write(b"edit")
                file.flush()
                os.fsync(file.fileno())
    cluster.dfs("backup", "create", "/head", repo)
    cluster.dfs("backup", "create", "/tail", tmp_path / "both")
    cluster.dfs("backup", "create", "/head", tmp_path / "both")
    lose(cluster, data[MIB : 2 * MIB])

    assert b"only parts" in cluster.dfs("repair", "--from", repo, status=10).stderr
    assert repair(cluster, tmp_path / "both")["repaired"] == 1
    check(cluster, {"/original": data})
