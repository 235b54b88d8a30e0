"""The upgrade guide: a rolling upgrade to the next level and back, and the route from a real 0.31.

NEXT_DFS and OLD_DFS may name those programs.
"""

import contextlib
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
import textwrap

import pytest

from e2e.harness import REPOSITORY, Cluster, Repeater, provide, run, running, until, write_random

from . import releases

# The time limit includes a build of another version.
pytestmark = [pytest.mark.slow, pytest.mark.seconds(3600)]

GUIDE = REPOSITORY / "docs/guide/operate/upgrade.md"
# Version 0.31.0.
OLD_COMMIT = "1d9efedaf4683f235635853f50b91685aaa10d07"
# What each client does before the first restart, while each node is down, and after its return.
ROUNDS = int(os.environ.get("UPGRADE_ROUNDS", "10"))
# Inline, in a pack, and in a chunk file.
SIZES = [100, 100_000, 3_000_000]
JOIN_SECRET = "5b1f0c7e9a3d48f2b6c1e07d94a8f3c2"
# What testdata/next-level.patch adds to the header of a shard, and to the version that a node reports.
NEXT_RECORD = b"a header of the next level"
NEXT_MESSAGE = "+next"
OTHER_PROTOCOL = "another version of the protocol"


@pytest.fixture
def old():
    if "OLD_DFS" in os.environ:
        return os.environ["OLD_DFS"]
    provide("need_old_dfs", OLD_COMMIT)
    return shutil.which("dfs-old")


@pytest.fixture
def clusters(old):
    """A cluster of 0.31 and one of this version, both without nodes."""
    with Cluster(old) as older, Cluster(os.environ["DFS"]) as newer:
        yield older, newer


def client(cluster, local):
    """Returns a client that changes the remote directory named like `local`, and keeps a copy there."""
    numbers = itertools.count()

    def one_round():
        number = next(numbers)
        file = write_random(local / str(number), SIZES[number % len(SIZES)])
        remote = f"/{local.name}/{number}"
        cluster.dfs("put", file, f"{remote}.new")
        cluster.dfs("mv", f"{remote}.new", remote)
        assert cluster.dfs("cat", remote).stdout == file.read_bytes()
        cluster.dfs("cp", remote, f"{remote}.copy")
        cluster.dfs("rm", f"{remote}.copy")
        cluster.dfs("ls", f"/{local.name}")
        cluster.dfs("status")

    return Repeater(one_round)


def wait_for_rounds(clients):
    goals = {client: client.count() + ROUNDS for client in clients}
    until(
        lambda: all(client.count() >= goal for client, goal in goals.items()),
        "both clients make progress",
        seconds=60 + 10 * ROUNDS,
    )


def check_gateways(cluster):
    """Writes through the gateway of each node, and reads through those of the next."""
    bucket = cluster.bucket()
    for node, size in itertools.product(range(3), SIZES):
        path = f"/{bucket}/{node}-{size}"
        body = os.urandom(size)
        assert cluster.raw("PUT", path, body, node=node).status == 200
        assert cluster.raw("GET", path, node=(node + 1) % 3).body == body
        assert cluster.api("GET", f"/v1/files/s3{path}", node=(node + 1) % 3).body == body


def state_of(*directories):
    """The name, the modification time and the content of everything in the directories."""

    def digest(path):
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha1").digest()

    paths = [path for top in directories for path in [top, *top.rglob("*")]]
    return {path: (path.lstat().st_mtime_ns, path.is_file() and digest(path)) for path in paths}


def serve(data, *args):
    return ["serve", "--listen", "127.0.0.1:0", "--data", data, *args]


def has_next_record(node):
    return NEXT_RECORD in (node.data / "meta/data.mdb").read_bytes()


def test_an_upgrade_under_load_has_a_way_back_until_it_is_finalized(new_cluster, tmp_path):
    old, new = os.environ["DFS"], releases.next_binary()
    cluster = new_cluster(3)
    first, _, last = cluster.nodes
    names = ["a", "b"]
    cluster.dfs("mkdir", "/a", "/b")
    # So that more than one shard has to change its leader.
    cluster.dfs("shard", "split", "/b")
    cluster.dfs("backup", "create", "/a", tmp_path / "repository")
    cluster.wait_until_healthy()
    status = lambda: cluster.json("upgrade", "status")
    old_level = status()["level"]

    def switch(nodes, binary, check_stopped=lambda node: None):
        for node in nodes:
            assert node.stop() == 0
            wait_for_rounds(clients)
            check_stopped(node)
            node.binary = binary
            node.start()
            cluster.wait_until_healthy(180)
            check_gateways(cluster)
            wait_for_rounds(clients)

    def check_open(state):
        until(lambda: status()["state"] == state, f"the upgrade is {state}")
        found = status()
        assert {found["level"], *(node["level"] for node in found["nodes"])} == {old_level}
        assert not any(NEXT_MESSAGE in node["version"] for node in found["nodes"])

    def check_old_records(node):
        assert not has_next_record(node)

    def check_down_during_finalize(node):
        assert f"node {node.id}".encode() in cluster.dfs("upgrade", "finalize", status=6).stderr

    def check_refused(node):
        assert has_next_record(node)
        before = state_of(node.data)
        for command in [serve(node.data), ["login", "--data", node.data]]:
            assert b"is finalized for dfs" in cluster.dfs(*command, status=1).stderr
        assert state_of(node.data) == before

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(client(cluster, tmp_path / name)) for name in names]
        wait_for_rounds(clients)
        switch([first], new)
        check_open("upgrading")
        assert b"still runs" in cluster.dfs("upgrade", "finalize", status=4).stderr
        switch(cluster.nodes[1:], new)
        check_open("ready")
        assert b"not finalized" in cluster.dfs("status").stdout
        assert b"not finalized" in cluster.dfs("doctor", binary=new, status=None).stdout

        # The old program must also read the shards and the backups that the new one has created.
        cluster.dfs("shard", "split", "/s3", binary=new)
        cluster.dfs("backup", "create", "/a", tmp_path / "repository", binary=new)
        switch(cluster.nodes, old, check_old_records)
        check_open("finalized")
        cluster.dfs("backup", "verify", tmp_path / "repository")

        switch(cluster.nodes, new)
        switch([last], new, check_down_during_finalize)
        check_open("ready")
        cluster.dfs(*cluster.login("ann"), "upgrade", "finalize", status=5)
        for _ in range(2):
            done = cluster.json("upgrade", "finalize")
            assert done["state"] == "finalized" and done["level"] != old_level
            assert {node["level"] for node in done["nodes"]} == {done["level"]}
        assert all(node["version"].endswith(NEXT_MESSAGE) for node in status()["nodes"])
        audit_logs = lambda: [file.read_text() for file in cluster.dir.glob("node*/audit/*")]
        until(lambda: any(f'"level":"{done["level"]}"' in log for log in audit_logs()), "it is audited")
        wait_for_rounds(clients)
        switch(cluster.nodes, new, check_refused)

        joiner = serve(tmp_path / "joiner", "--join", first.listen, "--token", cluster.token())
        assert b"or newer" in cluster.dfs(*joiner, status=1).stderr
        cluster.binary = new
        assert f'level = "{done["level"]}"' in (cluster.add_node().data / "node").read_text()
        wait_for_rounds(clients)

    for name in names:
        cluster.dfs("get", "-r", f"/{name}", tmp_path / f"copy-{name}")
        run("diff", "-r", tmp_path / name, tmp_path / f"copy-{name}")
    cluster.dfs("fsck")


def test_a_node_has_the_level_of_its_cluster_and_a_new_cluster_that_of_its_program():
    old, new = os.environ["DFS"], releases.next_binary()
    with Cluster(old) as older, Cluster(new) as newer:
        older.add_node()
        older.binary = new
        joined = older.add_node()
        assert joined.stop() == 0
        joined.binary = old
        joined.start()

        created = newer.add_node()
        status = newer.json("upgrade", "status")
        assert status["state"] == "finalized"
        assert status["level"] != older.json("upgrade", "status")["level"]
        assert created.stop() == 0
        assert b"is finalized for dfs" in older.dfs(*serve(created.data), binary=old, status=1).stderr


def test_a_directory_that_is_restored_from_before_the_finalizing_gets_the_level(new_cluster, tmp_path):
    old, new = os.environ["DFS"], releases.next_binary()
    cluster = new_cluster(3)
    for node in cluster.nodes:
        cluster.wait_until_healthy(180)
        assert node.stop() == 0
        node.binary = new
        node.start()
    cluster.wait_until_healthy(180)
    node = cluster.nodes[-1]
    copy = tmp_path / "copy"
    node.process.send_signal(signal.SIGSTOP)
    try:
        run("cp", "-a", "--sparse=always", node.data, copy)
    finally:
        node.process.send_signal(signal.SIGCONT)
    until(lambda: cluster.json("upgrade", "status")["state"] == "ready", "all nodes respond")
    level = cluster.json("upgrade", "finalize")["level"]
    node.kill()
    shutil.rmtree(node.data)
    shutil.move(copy, node.data)
    is_recorded = lambda: f'level = "{level}"' in (node.data / "node").read_text()
    assert not is_recorded()

    node.start()
    assert is_recorded()
    node.kill()
    assert b"is finalized for dfs" in cluster.dfs(*serve(node.data), binary=old, status=1).stderr


def test_the_guide_moves_the_data_of_0_31_to_a_new_cluster(clusters, tmp_path):
    older, newer = clusters
    route = GUIDE.read_text().partition("## From 0.31")[2]
    back_up, restore = re.findall(r"```sh\n(.*?)```", route, re.DOTALL)

    def follow(step, cluster):
        script = re.sub(r"(?m)^dfs\S*", str(cluster.binary), textwrap.dedent(step))
        script = script.replace("/mnt/backup", str(tmp_path))
        script = script.replace("/var/lib/dfs", str(cluster.nodes[0].data))
        # The operator's home, which has the identity for the old cluster.
        return run("bash", "-ec", script, env=older.env)

    older.start()
    for size in SIZES:
        write_random(tmp_path / "tree" / str(size), size)
    older.dfs("user", "add", "ann")
    older.dfs("policy", "set", "/", "--ec", "2+1")
    older.dfs("put", "-r", tmp_path / "tree", "/tree")
    older.dfs("chown", "ann", "/tree")
    bucket = older.bucket()
    written = older.s3().put_object(
        Bucket=bucket, Key="k", Body=b"object", Metadata={"a": "b"}, Tagging="c=d", ChecksumAlgorithm="SHA256"
    )
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/x"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [deny]})
    older.s3().put_bucket_policy(Bucket=bucket, Policy=policy)
    follow(back_up, older)
    for node in older.nodes:
        node.kill()

    newer.start()
    assert "bucket policies are missing" in follow(restore, newer).stderr
    newer.dfs("get", "-r", "/tree", tmp_path / "copy")
    run("diff", "-r", tmp_path / "tree", tmp_path / "copy")
    assert newer.json("stat", "/tree")["owner"] == "ann"
    assert newer.json("ring", "locate", f"/tree/{SIZES[-1]}")[0]["redundancy"] == "2+1"
    read = newer.s3().get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")
    assert (read["Body"].read(), read["Metadata"], read["TagCount"]) == (b"object", {"a": "b"}, 1)
    assert (read["ETag"], read["ChecksumSHA256"]) == (written["ETag"], written["ChecksumSHA256"])
    assert newer.raw("GET", f"/{bucket}?policy").status == 404
    newer.s3().put_bucket_policy(Bucket=bucket, Policy=policy)


def test_each_version_refuses_the_directories_of_the_other_untouched(clusters):
    for (own, other), advice in zip(itertools.permutations(clusters), [b"backup create", b"the newer dfs"]):
        disk = own.dir / "disk"
        node = own.add_node(args=["--chunks", disk])
        content = os.urandom(SIZES[-1])
        own.dfs("put", "-", "/file", input=content)
        node.kill()
        before = state_of(node.data, disk)
        assert advice in other.dfs(*serve(node.data, "--chunks", disk), status=1).stderr
        assert advice in other.dfs("login", "--data", node.data, status=1).stderr
        other.dfs(*serve(other.dir / "empty", "--chunks", disk), status=2)
        assert state_of(node.data, disk) == before
        node.start()
        assert own.dfs("cat", "/file").stdout == content


def test_each_version_refuses_the_clients_and_joining_nodes_of_the_other(clusters):
    for own, other in itertools.permutations(clusters):
        address = own.add_node().listen
        for command in [
            ["ls", "/"],
            ["login", address, "--token", own.token("--user", "ann")],
            serve(own.dir / "joiner", "--join", address, "--token", own.token()),
        ]:
            error = own.dfs(*command, binary=other.binary, status=1).stderr.decode()
            assert OTHER_PROTOCOL in error and "use the same version" in error
        assert len(own.json("node", "ls")) == 1


def test_no_founder_creates_a_cluster_beside_one_of_the_other_version(clusters, tmp_path):
    older, newer = clusters
    for cluster in clusters:
        cluster.env["DFS_JOIN_SECRET"] = JOIN_SECRET
        cluster.add_node()

    for role in [["--founder"], []]:
        command = serve(tmp_path / "new", *role, "--join", older.nodes[0].listen)
        assert b"use the same version" in newer.dfs(*command, status=1).stderr

    command = older.command(*serve(tmp_path / "old", "--founder", "--join", newer.nodes[0].listen))
    log = tmp_path / "log"
    with running(*command, env=older.env, log=log):
        until(lambda: OTHER_PROTOCOL in log.read_text(), "0.31 says why it waits")
    assert list(tmp_path.glob("*/node")) == []
