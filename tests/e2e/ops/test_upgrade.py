"""A rolling upgrade under load, from the oldest supported version or from the binary in OLD_DFS."""

import contextlib
import itertools
import os
import re
import shutil

import pytest

from e2e.harness import Cluster, Mount, Repeater, provide, run, sh, until, why_no_fuse, write_random

from . import upgraded_buckets

# The time limit includes a build of the old version.
pytestmark = [pytest.mark.slow, pytest.mark.seconds(3600)]

# Version 0.21.0.
OLDEST_COMMIT = "8d095333b52885e783fd812146905e0d06c5a483"
# What each client does before the first upgrade, while each node is down, and after its return.
ROUNDS = int(os.environ.get("UPGRADE_ROUNDS", "10"))
# Inline, in a pack, and in a chunk file.
SIZES = [100, 100_000, 3_000_000]
JOIN_SECRET = "5b1f0c7e9a3d48f2b6c1e07d94a8f3c2"


@pytest.fixture
def old():
    if "OLD_DFS" in os.environ:
        return os.environ["OLD_DFS"]
    provide("need_old_dfs", OLDEST_COMMIT)
    return shutil.which("dfs-old")


@pytest.fixture
def cluster(old):
    with Cluster(old) as cluster:
        cluster.start()
        yield cluster


def client(cluster, local, binary, other_binary):
    """Returns a client that changes the remote directory named like `local`, and keeps a copy there."""
    numbers = itertools.count()

    def one_round():
        number = next(numbers)
        file = write_random(local / str(number), SIZES[number % len(SIZES)])
        remote = f"/{local.name}/{number}"
        cluster.dfs("put", file, f"{remote}.new", binary=binary)
        cluster.dfs("mv", f"{remote}.new", remote, binary=binary)
        assert cluster.dfs("cat", remote, binary=other_binary).stdout == file.read_bytes()
        cluster.dfs("cp", remote, f"{remote}.copy", binary=binary)
        cluster.dfs("rm", f"{remote}.copy", binary=binary)
        cluster.dfs("ls", f"/{local.name}", binary=binary)
        cluster.dfs("status", binary=binary)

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


def version_of(binary):
    return tuple(map(int, run(binary, "--version").stdout.split()[-1].split(".")))


def check_new_features_are_refused(cluster, old):
    """The two directories have different shards, whose leaders may run either version."""
    version = version_of(old)
    verbs = []
    if version < (0, 25):
        verbs += ["policy set --ec 2+1", "policy set --replicas 2", "policy set --compress"]
    if version < (0, 24):
        verbs += ["snapshot create", "snapshot schedule set --every 1h --keep 1"]
    for directory in ["/old", "/new"]:
        for verb in verbs:
            refused = cluster.dfs(*verb.split(), directory, status=4)
            assert re.search(rb"node \d runs dfs", refused.stderr)


def check_new_administration_is_refused(cluster, old):
    """An old node does not know the request, and an upgraded one knows of the old node."""
    if version_of(old) >= (0, 31):
        return
    verbs = ["ca rotate", "top", "lock ls", "token create --secret-file -"]
    for node, verb in itertools.product(cluster.nodes, verbs):
        refused = cluster.dfs("--cluster", node.listen, *verb.split(), input=JOIN_SECRET.encode(), status=4)
        assert re.search(rb"node \d.* runs dfs", refused.stderr)


def check_new_administration(cluster):
    """The old client shares its identity file with the new one, which renews it."""

    def has_join_secret():
        return any(token["kind"] == "secret" for token in cluster.json("token", "ls"))

    def busy_directories():
        return {row["path"] for row in cluster.json("top", "--depth", 1)["directories"]}

    until(lambda: busy_directories() >= {"/old", "/new"}, "both clients are counted")
    token = cluster.json("lock", "/new/locked", "--ttl", "1h")["token"]
    assert [lock["path"] for lock in cluster.json("lock", "ls")["locks"]] == ["/new/locked"]
    cluster.dfs("unlock", "/new/locked", "--token", token)
    cluster.dfs("token", "create", "--secret-file", "-", input=JOIN_SECRET.encode())
    assert has_join_secret()

    _, new_ca = cluster.json("ca", "rotate")["authorities"]
    finished = cluster.json("ca", "rotate", "--finish")
    assert (finished["phase"], finished["authorities"]) == ("stable", [new_ca])
    assert not has_join_secret()
    # Their key was created by the old version, and has been sealed again.
    check_gateways(cluster)


def check_conversion_of_old_data(cluster, old, local):
    """A client before 0.25 writes three replicas whatever the policy, and reads every redundancy."""

    def redundancy():
        return cluster.json("ring", "locate", "/old/late")[0]["redundancy"]

    cluster.dfs("policy", "set", "/", "--ec", "2+1", "--compress")
    cluster.dfs("put", write_random(local / "old/late", SIZES[-1]), "/old/late", binary=old)
    assert redundancy() == ("3x" if version_of(old) < (0, 25) else "2+1")
    cluster.dfs("policy", "apply", "/")
    assert redundancy() == "2+1"
    cluster.dfs("policy", "get", "/old", binary=old)
    cluster.dfs("cp", "-r", "/old", "/converted", binary=old)
    cluster.dfs("get", "-r", "/converted", local / "converted", binary=old)
    run("diff", "-r", local / "old", local / "converted")


def check_snapshot_of_old_data(cluster, old, local):
    cluster.dfs("snapshot", "create", "/", "upgraded")
    cluster.dfs("snapshot", "create", "/new", "upgraded")
    cluster.dfs("rm", "-r", "/new", binary=old, status=4)
    cluster.dfs("mkdir", "/.snap/upgraded/d", binary=old, status=5)
    cluster.dfs("rm", "-r", "--purge", "/old", binary=old)
    cluster.dfs("gc", "--now")
    for name in ["old", "new"]:
        cluster.dfs("get", "-r", f"/.snap/upgraded/{name}", local / f"snapshot-{name}")
        run("diff", "-r", local / name, local / f"snapshot-{name}")


def check_no_downgrade(cluster, old):
    """An older version would delete the pack records that have an outboard."""
    data = os.urandom(500_000)
    cluster.dfs("put", "--ack", "all", "-", "/packed", input=data)
    node = cluster.nodes[0]
    assert node.stop() == 0
    refused = cluster.dfs("serve", "--data", node.data, binary=old, status=1)
    assert re.search(rb"written by a newer dfs|start a newer build", refused.stderr)
    node.start()
    assert cluster.dfs("cat", "/packed").stdout == data


def test_clients_of_both_versions_work_while_the_nodes_are_upgraded_in_turn(cluster, old, tmp_path):
    new = os.environ["DFS"]
    cluster.dfs("mkdir", "/old", "/new")
    # So that more than one shard has to change its leader.
    cluster.dfs("shard", "split", "/new")
    cluster.wait_until_healthy()
    cluster.binary = new

    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(client(cluster, tmp_path / "old", old, new)),
            stack.enter_context(client(cluster, tmp_path / "new", new, old)),
        ]
        wait_for_rounds(clients)
        for node in cluster.nodes:
            check_new_features_are_refused(cluster, old)
            check_new_administration_is_refused(cluster, old)
            assert node.stop() == 0
            wait_for_rounds(clients)
            node.start()
            cluster.wait_until_healthy(180)
            check_gateways(cluster)
            wait_for_rounds(clients)
        check_new_administration(cluster)
        wait_for_rounds(clients)

    version = run(new, "--version").stdout.split()[-1]
    assert {node["version"] for node in cluster.json("status")["nodes"]} == {version}
    for name in ["old", "new"]:
        cluster.dfs("get", "-r", f"/{name}", tmp_path / f"copy-{name}")
        run("diff", "-r", tmp_path / name, tmp_path / f"copy-{name}")
    check_conversion_of_old_data(cluster, old, tmp_path)
    check_snapshot_of_old_data(cluster, old, tmp_path)
    for command in [
        "fsck",
        "df",
        "events",
        "config show",
        "upload ls",
        "node ok-to-stop 1",
        "status --metrics",
    ]:
        cluster.dfs(*command.split())
    check_no_downgrade(cluster, old)


def test_buckets_work_during_the_upgrade_and_bind_old_clients_after_it(cluster, old):
    version = version_of(old)
    if version >= (0, 29):
        pytest.skip("the old version has versioning")
    buckets = [cluster.bucket(), cluster.bucket()]
    cluster.dfs("shard", "split", f"/s3/{buckets[1]}")
    for bucket, body in itertools.product(buckets, [b"first", b"second"]):
        cluster.s3().put_object(Bucket=bucket, Key="early", Body=body)
    cluster.wait_until_healthy()
    cluster.binary = os.environ["DFS"]
    for node in cluster.nodes:
        for bucket in buckets:
            upgraded_buckets.check_rejections(cluster, bucket, version, range(node.index))
            upgraded_buckets.check_objects(cluster, bucket)
        # An old node would have stopped at a log entry that it cannot decode.
        cluster.wait_until_healthy()
        cluster.dfs("fsck")
        assert node.stop() == 0
        node.start()
        cluster.wait_until_healthy(180)

    for bucket, is_locked in zip(buckets, [False, True]):
        upgraded_buckets.check_objects(cluster, bucket)
        upgraded_buckets.enable(cluster, bucket, is_locked)
        upgraded_buckets.check_old_client(cluster, old, bucket, is_locked)
    cluster.dfs("fsck")
    if why := why_no_fuse():
        pytest.skip(why)
    upgraded_buckets.check_old_mount(cluster, old, *buckets)
    cluster.dfs("fsck")


def test_mounts_of_both_versions_run_through_the_upgrade_and_share_links_after_it(cluster, old):
    if why := why_no_fuse():
        pytest.skip(why)
    cluster.binary = os.environ["DFS"]
    numbers = itertools.count()

    def exchange():
        for (writer, reader), size in itertools.product(itertools.permutations([older, newer]), SIZES):
            name, content = str(next(numbers)), bytearray(os.urandom(size))
            (writer.path / name).write_bytes(content)
            with (reader.path / name).open("r+b") as file:
                for offset in range(0, size, 200_000):
                    content[offset] ^= 1
                    os.pwrite(file.fileno(), content[offset : offset + 1], offset)
            sh(f"mkdir {name}.d; ln {name} {name}.d/copy; ln {name} {name}.link", newer.path)
            for path in name, f"{name}.d/copy", f"{name}.link":
                assert (writer.path / path).read_bytes() == content

    def has_delegation():
        sh("mkdir -p own; cd own; mkdir $(seq 20); rmdir $(seq 20)", newer.path)
        return newer.metric("dfs_mount_delegations", mode="write")

    with (
        contextlib.closing(Mount(cluster, binary=old)) as older,
        contextlib.closing(Mount(cluster, flags=["--write-behind"])) as newer,
    ):
        older.start()
        newer.start()
        for node in cluster.nodes:
            exchange()
            assert node.stop() == 0
            node.start()
            cluster.wait_until_healthy(180)
        until(has_delegation, "the running mount gets a delegation", seconds=120)
        (newer.path / "own/f").write_text("1")
        assert (older.path / "own/f").read_text() == "1"
        sh("ln own/f own/g", newer.path)
        sh("printf 2 >>own/g; rm own/g; printf 3 >>own/f", older.path)
        assert (newer.path / "own/f").read_text() == "123"
        exchange()
        assert older.stop() == newer.stop() == 0
    cluster.dfs("fsck")
