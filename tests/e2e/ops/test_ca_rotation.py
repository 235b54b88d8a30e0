"""`dfs ca rotate`: under load, after a compromise, and with nodes that fail, join or leave meanwhile."""

import contextlib
import itertools
import shutil
import subprocess
import tomllib

import pytest

from e2e.harness import MIB, Mount, Repeater, random_bytes, running, until, why_no_fuse

CONFLICT, DENIED, UNAVAILABLE = 4, 5, 6


def show(cluster):
    return cluster.json("ca", "show")


def checks(cluster):
    return [check["code"] for check in cluster.json("status")["checks"]]


def secrets_of(node):
    files = [node.data / name for name in ["node.dfs", "ca.seal", "admin.dfs"]]
    tables = [tomllib.loads(file.read_text()) for file in files if file.exists()]
    return {key for table in tables for key in [table["key"], *table.get("others", [])]}


def steal(cluster, node):
    """Returns the arguments for each identity that a copy of the node's disk yields now."""
    disk = cluster.dir / f"stolen-{len(list(cluster.dir.glob('stolen-*')))}"
    disk.mkdir()
    for name in ["node", "node.dfs", "ca.seal", "cluster.view", "admin.dfs"]:
        if (node.data / name).exists():
            shutil.copy(node.data / name, disk)
    for name in ["signed.dfs", "own.dfs"]:
        cluster.dfs("--identity", disk / name, "login", "--data", disk)
        (disk / "ca.seal").unlink(missing_ok=True)
    files = [disk / name for name in ["signed.dfs", "own.dfs", "admin.dfs"]]
    return [["--identity", file] for file in files if file.exists()]


def assert_rejected(cluster, identities):
    """Each identity first learns the new CA, which is public, so that it is the nodes that reject it."""
    new_ca = tomllib.loads((cluster.running[0].data / "node.dfs").read_text())["ca"]
    for _, file in identities:
        text = file.read_text()
        file.write_text(text.replace(tomllib.loads(text)["ca"], new_ca))
        for node in cluster.running:
            result = cluster.dfs("--identity", file, "--cluster", node.listen, "ls", "/", status=DENIED)
            assert b"does not trust this identity" in result.stderr


def rotate_and_finish(cluster, *flags):
    cluster.dfs("ca", "rotate", *flags)
    finished = cluster.json("ca", "rotate", "--finish")
    assert (finished["phase"], len(finished["authorities"])) == ("stable", 1)
    return finished


def test_after_a_compromise_only_the_operator_keeps_access(new_cluster):
    cluster = new_cluster(nodes=1)
    node = cluster.nodes[0]
    operator = ["--identity", cluster.dir / "operator.dfs"]
    cluster.dfs(*operator, "login", node.listen, "--token", cluster.token("--user", "olga", "--admin"))
    ann = cluster.login("ann")
    token = cluster.token("--user", "eve", "--admin")
    stolen = steal(cluster, node)
    before = show(cluster)
    cluster.dfs(*ann, "ca", "show", status=DENIED)
    cluster.dfs(*ann, "ca", "rotate", status=DENIED)
    cluster.dfs("ca", "rotate", "--finish", status=CONFLICT)
    assert cluster.json("ca", "rotate", "--compromised", "--dry-run")["dry_run"]
    assert show(cluster) == before

    rotated = cluster.json(*operator, "ca", "rotate", "--compromised", "--yes")
    assert (rotated["phase"], rotated["pending_nodes"]) == ("reissuing", [])
    assert [ca["signs"] for ca in rotated["authorities"]] == [False, True]
    assert cluster.api("GET", "/v1/status").status == 401
    assert not list(cluster.dir.glob("*.next-key"))
    cluster.dfs("--identity", cluster.dir / "eve.dfs", "login", node.listen, "--token", token, status=DENIED)
    cluster.dfs(*ann, "ls", "/")
    for identity in stolen:
        for command in ["token create", "key create", "ca rotate --compromised"]:
            cluster.dfs(*identity, *command.split(), status=DENIED)
    assert "ca_rotation" in checks(cluster)

    until(lambda: show(cluster)["pending_users"] == ["ann"], "the node has replaced admin.dfs")
    finished = cluster.dfs(*operator, "ca", "rotate", "--finish")
    assert b"ann" in finished.stdout and b"join secrets are revoked" in finished.stderr
    assert_rejected(cluster, [*stolen, ann])
    assert "ca_rotation" not in checks(cluster)
    cluster.dfs(*cluster.login("ann"), "ls", "/")
    assert cluster.api("GET", "/v1/status", key=cluster.key()).status == 200
    assert b"ca_retired" in cluster.dfs("--json", "events").stdout
    until(lambda: '"compromised":true' in (node.data / "audit/admin.log").read_text(), "it is audited")


def workloads(cluster, mount):
    """Returns a function for each interface that writes a file and reads it back."""
    numbers = itertools.count()
    bucket = cluster.bucket()
    ann = cluster.login("ann")
    gateways = [cluster.s3(node.index) for node in cluster.running]

    def cli(name, data):
        cluster.dfs(*ann, "put", "-", f"/work/{name}", input=data)
        return cluster.dfs(*ann, "cat", f"/work/{name}").stdout

    def s3(name, data):
        gateways[-1].put_object(Bucket=bucket, Key=name, Body=data)
        return gateways[0].get_object(Bucket=bucket, Key=name)["Body"].read()

    def http(name, data):
        key = cluster.key()
        assert cluster.api("PUT", f"/v1/files/work/{name}", data, node=1, key=key).status == 201
        read = cluster.api("GET", f"/v1/files/work/{name}", node=-1, key=key).body
        cluster.dfs("key", "rm", key.access_key)
        return read

    def mounted(name, data):
        (mount.path / name).write_bytes(data)
        return (mount.path / name).read_bytes()

    def checked(interface):
        def one_round():
            number = next(numbers)
            data = random_bytes(300_000, number)
            assert interface(f"f{number}", data) == data

        return one_round

    return [checked(it) for it in [cli, s3, http, mounted]]


@pytest.mark.slow
@pytest.mark.skipif(bool(why_no_fuse()), reason="no FUSE")
def test_no_request_fails_in_two_rotations(new_cluster):
    # One of four nodes is no member of the root group, and has no `ca.seal`.
    cluster, target = new_cluster(nodes=4), new_cluster(nodes=1)
    cluster.dfs("mkdir", "/work", "/mirrored")
    cluster.dfs("chmod", "777", "/work")
    large = random_bytes(200 * MIB)  # More than a reader fetches ahead.
    cluster.dfs("put", "-", "/large", input=large)
    absent = cluster.login("absent")
    stolen = steal(cluster, cluster.nodes[0])
    secrets = set().union(*map(secrets_of, cluster.nodes))
    with contextlib.ExitStack() as stack:

        def spawn(*args, **pipes):
            process = subprocess.Popen(cluster.command(*args), env=cluster.env, **pipes)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        mount, idle = [
            stack.enter_context(contextlib.closing(Mount(cluster, "/work", user=it))) for it in ["mia", "ida"]
        ]
        mount.start()
        idle.start()
        reader = spawn(*cluster.login("rita"), "cat", "/large", stdout=subprocess.PIPE)
        writer = spawn(*cluster.login("walt"), "put", "-", "/work/large", stdin=subprocess.PIPE)
        assert reader.stdout.read(MIB) == large[:MIB]
        writer.stdin.write(large[: 20 * MIB])
        log = cluster.dir / "mirror.log"
        mirror = ["mirror", "--to", target.nodes[0].data / "admin.dfs", "--every", "2s", "/mirrored", "/copy"]
        stack.enter_context(running(*cluster.command(*mirror), log=log, env=cluster.env))
        loads = [stack.enter_context(Repeater(it, 0.05)) for it in workloads(cluster, mount)]

        for rotated, left_out in [(cluster, ["absent"]), (target, []), (cluster, ["absent"])]:
            assert rotate_and_finish(rotated)["pending_users"] == left_out
        counts = [(load, load.count()) for load in loads]
        until(lambda: all(load.count() > count + 2 for load, count in counts), "the load goes on")
        assert reader.communicate()[0].endswith(large[2 * MIB :]) and reader.returncode == 0
        writer.communicate(large[20 * MIB : 40 * MIB])
        assert (idle.path / "large").read_bytes() == large[: 40 * MIB]
        cluster.dfs("put", "-", "/mirrored/last", input=b"last")
        until(lambda: target.dfs("cat", "/copy/last", status=None).stdout == b"last", "it is mirrored")
        assert "dfs:" not in log.read_text()
    assert_rejected(cluster, [*stolen, absent])
    assert not any(secrets & secrets_of(node) for node in cluster.nodes)
    cluster.wait_until_healthy()


@pytest.mark.slow
def test_nodes_fail_join_and_leave_during_a_rotation(new_cluster):
    cluster = new_cluster()
    first, second, third = cluster.nodes
    ann = cluster.login("ann")
    early_token = cluster.token("--user", "bob")
    third.kill()
    error = cluster.dfs("--timeout", "8s", "ca", "rotate", status=UNAVAILABLE).stderr.decode()
    assert f"node {third.id}" in error and "dfs node rm" in error
    assert (show(cluster)["phase"], show(cluster)["pending_nodes"]) == ("trusting", [third.id])
    cluster.dfs("ca", "rotate", "--finish", status=CONFLICT)
    cluster.add_node()
    third.start()
    first.kill()
    first.start()
    cluster.dfs("ca", "rotate")
    cluster.add_node()
    cluster.dfs("--identity", cluster.dir / "bob.dfs", "login", first.listen, "--token", early_token)

    # This disk has the new keys, so its removal takes a third CA.
    stolen = steal(cluster, second)
    second.kill()
    cluster.dfs("node", "remove", "--force", second.id)
    assert len(cluster.json("ca", "rotate")["authorities"]) == 3
    until(
        lambda: cluster.dfs(*ann, "ls", "/") and show(cluster)["pending_users"] == ["bob"], "ann has renewed"
    )
    rotate_and_finish(cluster)
    assert_rejected(cluster, stolen)

    survivors = cluster.running
    for node in survivors:
        node.kill()
    for node in survivors:
        node.start("--join", first.listen, "--token", early_token, wait=False)
    for node in survivors:
        node.wait_until_ready()
    cluster.dfs(*ann, "ls", "/")
    assert all(cluster.api("GET", "/v1/status", node=node.index).status == 200 for node in survivors)


@pytest.mark.slow
def test_a_running_rotation_becomes_a_compromised_one_and_is_interrupted(new_cluster):
    cluster = new_cluster()
    (cluster.nodes[0].data / "admin.dfs").unlink()  # Or the node would renew the operator.
    thief = steal(cluster, cluster.nodes[1])[0]
    cluster.dfs("ca", "rotate")
    cluster.dfs(*thief, "ca", "rotate")  # That renews its certificate.
    log = cluster.dir / "watch.log"
    with running(*cluster.command(*thief, "watch", "/"), log=log, env=cluster.env) as watch:
        cluster.nodes[2].kill()
        cluster.dfs("--timeout", "5s", "ca", "rotate", "--compromised", status=UNAVAILABLE)
        cluster.dfs(*thief, "token", "create", status=CONFLICT)
        cluster.nodes[2].start()
        cluster.dfs(*thief, "ca", "rotate", "--compromised", status=DENIED)
        assert watch.poll() is None
        rotate_and_finish(cluster, "--compromised")
        cluster.dfs("mkdir", "/secret")
        assert watch.wait(120) != 0
    assert "secret" not in log.read_text()
    assert_rejected(cluster, [thief])


@pytest.mark.slow
def test_a_rotation_survives_a_recovery(new_cluster):
    cluster = new_cluster()
    *lost, survivor = cluster.nodes
    cluster.dfs("ca", "rotate")
    stolen = steal(cluster, lost[0])
    for node in lost:
        node.kill()
    recover = [
        "--cluster",
        survivor.listen,
        "recover",
        "--yes",
        "--lost",
        ",".join(str(it.id) for it in lost),
    ]
    until(lambda: cluster.dfs(*recover, status=None).returncode == 0, "it is recovered", 120, 1)
    cluster.dfs("recover", "--finish")
    rotate_and_finish(cluster)
    assert_rejected(cluster, stolen)
    assert cluster.api("GET", "/v1/status", node=survivor.index).status == 200
    cluster.add_node()
