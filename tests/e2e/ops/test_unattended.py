"""Nodes that start from their environment: bootstrap variables, join secrets and the founder."""

import os
import shutil
import socket

import pytest

from e2e.harness import Cluster, Key, Repeater, error_of, until
from e2e.harness.node import Node

SECRET = "5b1f0c7e9a3d48f2b6c1e07d94a8f3c2"
OTHER_SECRET = SECRET[::-1]
KEY = Key("chosen-key", "chosen-secret-key")
BOOTSTRAP = {
    "DFS_BOOTSTRAP_ACCESS_KEY": KEY.access_key,
    "DFS_BOOTSTRAP_SECRET_KEY": KEY.secret_key,
    "DFS_BOOTSTRAP_BUCKETS": "one, two",
}


@pytest.fixture
def site():
    """A cluster without nodes. No secret may appear in a log."""
    with Cluster(os.environ["DFS"]) as cluster:
        cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
        cluster.admin_key = KEY
        yield cluster
        for log in cluster.dir.glob("**/*.log"):
            assert not any(it.encode() in log.read_bytes() for it in [SECRET, OTHER_SECRET, KEY.secret_key])


def plan(site, **env):
    """Adds a node that has its address but does not run yet."""
    host = f"127.0.61.{len(site.nodes) + 1}"
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind((host, 0))
        node = Node(site, len(site.nodes), env=env, host=host, port=probe.getsockname()[1])
    node.s3_address = node.http_address = "127.0.0.1:0"
    node.log_file.touch()
    site.nodes.append(node)
    return node


def plan_peers(site, count):
    """Adds nodes that list each other and themselves. The first is the founder."""
    nodes = [plan(site, DFS_JOIN_SECRET=SECRET, **BOOTSTRAP) for _ in range(count)]
    for node in nodes:
        node.env["DFS_JOIN"] = ",".join(it.listen for it in nodes)
    nodes[0].args = ["--founder"]
    return nodes


def start_all(*nodes):
    for node in nodes:
        if not node.process:
            node.start(wait=False)
    for node in nodes:
        node.wait_until_ready()


def start_waiting(node, reason):
    offset = len(node.log())
    node.start(wait=False)
    until(lambda: reason in node.log()[offset:], f"node {node.index} logs {reason!r}")


def start_failing(node, status, reason):
    offset = len(node.log())
    node.start(wait=False)
    assert node.wait() == status
    assert reason in node.log()[offset:]
    assert not (node.data / "node").exists()


def wipe(node):
    node.kill()
    shutil.rmtree(node.data)


def clusters_created(site):
    return sum(node.log().count("creating a new cluster") for node in site.nodes)


def buckets(site, node=0):
    return [bucket["Name"] for bucket in site.s3(node).list_buckets()["Buckets"]]


def test_bootstrap_variables_apply_once_despite_a_crash(site):
    secret_file = site.dir / "secret"
    secret_file.write_text(KEY.secret_key + "\n")
    node = plan(site, **BOOTSTRAP, DFS_JOIN_SECRET=SECRET)
    node.env |= {"DFS_BOOTSTRAP_SECRET_KEY": "", "DFS_BOOTSTRAP_SECRET_KEY_FILE": str(secret_file)}
    node.start(wait=False)
    until((node.data / "node").exists, "the cluster exists", interval=0.001)
    node.kill()
    first_env, node.env = node.env, node.env | {"DFS_BOOTSTRAP_BUCKETS": "three"}
    secret_file.unlink()
    node.start()
    assert buckets(site) == ["one", "two"]
    site.s3().put_object(Bucket="one", Key="k", Body=b"v")
    site.dfs("serve", "--health-check", "--http", node.http_address)

    [token] = site.json("token", "ls")
    assert (token["kind"], token["expires"]) == ("secret", None)
    site.dfs("token", "rm", token["id"])
    site.s3().delete_bucket(Bucket="two")
    site.dfs("key", "rm", KEY.access_key)
    node.kill()
    site.dfs("serve", "--health-check", "--http", node.http_address, status=6)
    secret_file.write_text(KEY.secret_key)
    node.env = first_env
    node.start()
    assert site.json("token", "ls") == []
    site.dfs("stat", "/s3/two", status=3)
    assert error_of(site.s3().list_buckets)[0] == 403


def test_the_join_secret_logs_an_administrator_in_once_there_is_a_cluster(site):
    founder, second = plan_peers(site, 2)
    identity = ["--identity", site.dir / "robot.dfs"]

    def login(secret, *args, **options):
        command = ["login", second.listen, "--secret-file", "-", "--user", "robot", *identity, *args]
        return site.dfs(*command, input=secret.encode(), **options)

    start_waiting(second, "looking for a cluster")
    assert b"in no cluster yet" in login(SECRET, "--timeout", "3s", status=6).stderr
    start_all(founder, second)
    login(SECRET[::-1] + "x", status=5)
    login(SECRET)
    caller = site.json(*identity, "whoami")
    assert (caller["user"], caller["admin"]) == ("robot", True)
    audit = second.data / "audit/access.log"
    until(lambda: audit.exists() and "secret_id" in audit.read_text(), "the login is audited")
    [token] = [it for it in site.json("token", "ls") if it["kind"] == "secret"]
    site.dfs("token", "rm", token["id"])
    login(SECRET, status=5)


def test_bad_variables_are_rejected_before_anything_is_written(site):
    for env, reason in [
        ({"DFS_JOIN_SECRET": SECRET[1:]}, "fewer than 32 characters"),
        ({"DFS_JOIN_SECRET": SECRET, "DFS_JOIN_SECRET_FILE": "/dev/null"}, "set only one"),
        ({"DFS_JOIN_SECRET_FILE": "/nonexistent"}, "cannot read the secret"),
        ({"DFS_FOUNDER": "yes", "DFS_JOIN_SECRET": SECRET}, "--founder requires"),
        ({"DFS_FOUNDER": "yes", "DFS_JOIN": "localhost"}, "--founder requires"),
        ({"DFS_BOOTSTRAP_ACCESS_KEY": "alone"}, "set both"),
        (BOOTSTRAP | {"DFS_BOOTSTRAP_SECRET_KEY": "short"}, "8 to 128 bytes"),
        ({"DFS_BOOTSTRAP_BUCKETS": "one,../two"}, "`../two` in DFS_BOOTSTRAP_BUCKETS"),
    ]:
        node = plan(site, **env)
        start_failing(node, 2, reason)
        assert not node.data.exists()


@pytest.mark.slow
def test_nodes_start_in_any_order_and_a_wiped_founder_joins(site):
    founder, second, third = plan_peers(site, 3)
    start_waiting(second, "looking for a cluster")
    start_waiting(founder, "looking for a cluster")
    start_all(founder, second, third)
    assert {node.id for node in site.nodes} == {1, 2, 3}
    site.wait_until_healthy()
    site.s3(2).put_object(Bucket="one", Key="k", Body=b"v")

    wipe(founder)
    founder.start()
    assert (founder.id, clusters_created(site)) == (4, 1)
    assert "dfs node rm 1" in founder.log()
    # A client without an identity uses the node's directory.
    site.env |= {"HOME": str(site.dir / "empty"), "DFS_DATA": str(founder.data)}
    assert site.dfs("cat", "/s3/one/k").stdout == b"v"


@pytest.mark.slow
def test_a_wiped_founder_creates_nothing_while_the_others_are_down_or_reject_it(site):
    founder, second, third = plan_peers(site, 3)
    start_all(founder, second, third)
    site.wait_until_healthy()
    site.dfs("token", "rm", site.json("token", "ls")[0]["id"])
    second.kill()
    third.kill()
    wipe(founder)
    start_waiting(founder, f"waiting for {third.listen}")
    assert (
        b"has not joined" in site.dfs("--cluster", founder.listen, "--timeout=3s", "ls", "/", status=6).stderr
    )
    assert founder.stop() == 0
    second.start()
    start_waiting(founder, "quorum")
    third.start()
    assert founder.wait() == 5
    assert "wrong or was revoked" in founder.log()

    for _ in range(2):
        site.dfs("token", "create", "--secret-file", "-", input=OTHER_SECRET.encode())
    assert len(site.json("token", "ls")) == 1
    start_failing(founder, 5, "wrong or was revoked")
    founder.env["DFS_JOIN_SECRET"] = OTHER_SECRET
    founder.start()
    assert (founder.id, clusters_created(site)) == (4, 1)
    site.dfs("node", "remove", 1, "--force")
    site.wait_until_healthy(180)
    assert buckets(site) == ["one", "two"]


@pytest.mark.slow
def test_members_restart_while_only_a_wiped_node_answers(site):
    founder, second, third = plan_peers(site, 3)
    start_all(founder, second, third)
    site.wait_until_healthy()
    second.kill()
    third.kill()
    wipe(founder)
    start_waiting(founder, "looking for a cluster")
    start_all(second, third, founder)
    assert (founder.id, clusters_created(site)) == (4, 1)


@pytest.mark.slow
def test_a_rotation_revokes_the_secret_but_no_client_of_the_data_directory(site):
    first = plan(site, DFS_JOIN_SECRET=SECRET)
    first.start()
    site.env |= {"HOME": str(site.dir / "empty"), "DFS_DATA": str(first.data)}
    with Repeater(lambda: site.dfs("ls", "/")):
        site.dfs("ca", "rotate")
    site.dfs("ca", "rotate", "--finish")

    second = plan(site, DFS_JOIN=first.listen, DFS_JOIN_SECRET=SECRET)
    start_failing(second, 5, "wrong or was revoked")
    site.dfs("token", "create", "--secret-file", "-", input=OTHER_SECRET.encode())
    second.env["DFS_JOIN_SECRET"] = OTHER_SECRET
    second.start()
    site.dfs("ca", "rotate", "--compromised")
    assert site.json("ca", "rotate", "--finish")["phase"] == "stable"


@pytest.mark.slow
def test_a_half_joined_node_keeps_a_wiped_founder_from_creating_a_cluster(site):
    founder, second = plan_peers(site, 2)
    founder.start(wait=False)
    second.args = ["--advertise", "not-yet.invalid"]
    start_waiting(second, "waiting for admission")
    wipe(founder)
    start_waiting(founder, "it has started to join a cluster")
    founder.kill()
    second.kill()
    second.args = []
    second.start(wait=False)
    start_waiting(founder, "it has started to join a cluster")
    assert clusters_created(site) == 1
    wipe(second)
    start_all(founder, second)


@pytest.mark.slow
def test_the_founder_waits_until_mistakes_are_corrected(site):
    founder, second = plan_peers(site, 2)
    start_waiting(founder, "looking for a cluster")
    env = second.env
    for mistake, reason in [
        ({"DFS_FOUNDER": "yes"}, "is a founder too"),
        ({"DFS_JOIN_SECRET": OTHER_SECRET}, "has another join secret"),
    ]:
        second.env = env | mistake
        start_waiting(second, reason)
        until(lambda reason=reason: reason in founder.log(), reason)
        assert second.stop() == 0
    assert clusters_created(site) == 0
    second.env = env
    start_all(founder, second)


@pytest.mark.slow
def test_twelve_nodes_start_at_once(site):
    start_all(*plan_peers(site, 12))
    assert sorted(node.id for node in site.nodes) == list(range(1, 13))


@pytest.mark.slow
def test_buckets_need_no_gateway_and_only_administrators_register_a_secret(new_cluster):
    cluster = new_cluster(1, env=BOOTSTRAP, gateways=False)
    cluster.dfs("stat", "/s3/two")
    register = ["token", "create", "--secret-file", "-"]
    cluster.dfs(*cluster.login("ann"), *register, input=SECRET.encode(), status=5)
    cluster.dfs(*register, input=b"short", status=2)


def test_the_health_check_speaks_tls(tls_cluster):
    check = ["serve", "--health-check", "--http", tls_cluster.nodes[0].http_address]
    tls_cluster.dfs(*check, "--tls-cert", tls_cluster.tls_cert)
    tls_cluster.dfs(*check, status=6)


def test_a_token_that_a_script_captures_is_not_repeated_in_its_log(cluster):
    created = cluster.dfs("token", "create")
    assert created.stdout.startswith(b"dfs1-")
    assert b"--token TOKEN" in created.stderr and b"dfs1-" not in created.stderr
