"""The chart's dfs nodes under a real kubelet: they form one cluster, and never a second."""

import os
import shutil
import signal

import pytest

from e2e.harness import until

from .host import ADDRESS
from .kube import POD_SECONDS, ZONE
from .release import Release

pytestmark = [pytest.mark.slow, pytest.mark.root]

# The driver is not under test, so its pods fit on no host.
NO_DRIVER = dict.fromkeys(["controller", "plugin"], {"nodeSelector": {"absent": "label"}})


@pytest.fixture(scope="module")
def release(kube):
    release = Release(kube, "storage", NO_DRIVER)
    release.install()
    release.wait_until_healthy()
    release.nodes[0].run("dfs", "mkdir", "/kept")
    return release


def online(release):
    """Returns the online nodes, as the last pod sees them."""
    status = release.json("status", node=-1) or {"nodes": []}
    return [node for node in status["nodes"] if node["state"] in ("healthy", "warning", "critical")]


def test_pods_form_a_cluster_with_their_names_zones_and_addresses(release):
    expected = {(pod.name, ZONE, f"{pod.get()['status']['podIP']}:7440") for pod in release.nodes}
    assert {(node["name"], node["zone"], node["address"]) for node in online(release)} == expected
    assert [pod.restarts() for pod in release.nodes] == [0, 0, 0]


def test_budget_lets_only_one_node_be_evicted(kube, release):
    def evict(pod):
        body = f'{{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {{"name": "{pod.name}"}}}}'
        return kube.kubectl(
            "create", "--raw", f"{pod.path}/eviction", "--filename=-", input=body, status=None
        )

    # A cordoned host gets no replacement pod.
    kube.kubectl("cordon", "host")
    until(lambda: evict(release.nodes[1]).returncode == 0, "the first eviction is allowed")
    assert "disruption budget" in evict(release.nodes[2]).stderr
    until(lambda: not release.nodes[1].is_ready(), "the evicted node has stopped")
    kube.kubectl("uncordon", "host")
    release.nodes[1].wait_until_ready()
    release.wait_until_healthy()


def test_nodes_find_each_other_after_all_have_new_addresses(kube, release):
    kube.kubectl("delete", "pods", "--namespace", release.namespace, *(pod.name for pod in release.nodes))
    addresses = {f"{pod.wait_until_ready().get()['status']['podIP']}:7440" for pod in release.nodes}
    until(lambda: {node["address"] for node in online(release)} == addresses, "the new addresses are known")
    release.wait_until_healthy()


def test_erased_first_node_waits_for_the_others_and_joins(kube, release):
    first = release.nodes[0]
    [old] = [node["node"] for node in online(release) if node["name"] == first.name]
    kube.kubectl("cordon", "host")
    first.delete()
    shutil.rmtree(release.disk(0) / "node")
    shutil.rmtree(release.disk(0) / ".config", ignore_errors=True)

    others = [release.pid(1), release.pid(2)]
    for pid in others:
        os.kill(pid, signal.SIGSTOP)
    try:
        kube.kubectl("uncordon", "host")
        until(lambda: "waiting for dfs-2." in first.log(), "the first node waits", POD_SECONDS)
        assert "ready node=" not in first.log()
    finally:
        for pid in others:
            os.kill(pid, signal.SIGCONT)

    first.wait_until_ready().run("dfs", "stat", "/kept")
    remove = ["dfs", "node", "rm", old, "--force"]
    until(lambda: release.nodes[1].run(*remove, status=None).returncode == 0, "the old node is removed")
    release.wait_until_healthy()
    assert sorted(node["name"] for node in online(release)) == ["dfs-0", "dfs-1", "dfs-2"]


def test_more_replicas_join_without_a_restart_of_the_others(release):
    pids = [release.pid(index) for index in range(3)]
    release.scale(4)
    until(lambda: len(online(release)) == 4, "four nodes are online")
    assert [release.pid(index) for index in range(3)] == pids


def test_node_on_the_hosts_network_advertises_the_host(kube):
    other = {"driverName": "other.dfs.test", "storageClass": {"enabled": False}}
    release = Release(kube, "host-network", NO_DRIVER | other, hostNetwork=True, replicas=1)
    release.install()
    assert [node["address"] for node in online(release)] == [f"{ADDRESS}:7440"]
