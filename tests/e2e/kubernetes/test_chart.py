"""The Helm chart: a real API server accepts it, bad values are refused, and its rights are few."""

import pytest
import yaml

from e2e.harness import run

from .kube import CHART, provide_helm

pytestmark = pytest.mark.slow

REQUIRED = {"image": "registry.test/dfs:1", "controller": {"cluster": ["10.0.0.1"]}}
VALUES = {
    "driver": {},
    "nodes": {"controller": {}, "nodes": {"enabled": True}},
    "one-node": {"nodes": {"enabled": True, "replicas": 1}, "storageClass": {"enabled": False}},
    "everything": {
        "imagePullSecrets": ["registry"],
        "driverName": "other.dfs.test",
        "controller": {
            "cluster": ["10.0.0.1", "[2001:db8::1]:7440"],
            "root": "/teams/a: b",
            "static": ["/datasets", "/home"],
            "nodeSelector": {"role": "system"},
        },
        "plugin": {"kubeletDir": "/srv/kubelet", "healthPort": 7490},
        "storageClass": {
            "name": "shared",
            "isDefault": True,
            "reclaimPolicy": "Retain",
            "parameters": {"mode": "0770", "uid": "1000", "gid": "1000"},
            "mountOptions": ["noexec", "cache_size=64MiB"],
        },
        "snapshots": {"enabled": True},
        "nodes": {
            "enabled": True,
            "replicas": 12,
            "hostNetwork": False,
            "storage": {"className": "local", "size": "2Ti"},
            "env": [{"name": "DFS_MEMORY", "value": "4GiB"}],
            "tolerations": [{"key": "storage", "operator": "Exists"}],
        },
    },
}


def helm(*args, values, status=0):
    provide_helm()
    return run("helm", *args, CHART, "--values=-", input=yaml.safe_dump(REQUIRED | values), status=status)


@pytest.fixture(scope="module")
def snapshot_classes(api_server):
    """Only the name of the real definition, so the fields of a VolumeSnapshotClass are not validated."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    name = "volumesnapshotclasses.snapshot.storage.k8s.io"
    definition = {
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
        "spec": {
            "group": "snapshot.storage.k8s.io",
            "names": {"kind": "VolumeSnapshotClass", "plural": "volumesnapshotclasses"},
            "scope": "Cluster",
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    api_server.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    api_server.kubectl("wait", "--for=condition=Established", f"crd/{name}")


@pytest.mark.parametrize("name", VALUES)
def test_lint_finds_nothing(name):
    helm("lint", "--strict", values=VALUES[name])


@pytest.mark.root
@pytest.mark.parametrize("name", VALUES)
def test_api_server_accepts_an_installation_and_an_upgrade(api_server, snapshot_classes, name):
    values = REQUIRED | VALUES[name]
    api_server.create_namespace(name)
    rendered = helm("template", "dfs", f"--namespace={name}", values=values).stdout
    check = ["apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", f"--namespace={name}"]
    api_server.kubectl(*check, "--filename=-", input=rendered)
    assert "create secret generic dfs-join-secret" in api_server.install(name, values).stdout
    api_server.install(name, values | {"image": "registry.test/dfs:2"})
    api_server.host.run("helm", "uninstall", "dfs", f"--namespace={name}")


@pytest.mark.parametrize(
    "values, complaint",
    [
        ({"image": ""}, "/image"),
        ({"controller": {}}, "controller.cluster"),
        ({"node": {"enabled": True}}, "'node'"),
        ({"driverName": "Not/A/Name"}, "/driverName"),
        ({"controller": {"root": "/"}}, "/controller/root"),
        ({"controller": {"root": "volumes"}}, "/controller/root"),
        ({"controller": {"static": ["/a/../b"]}}, "/controller/static/0"),
        ({"storageClass": {"mountOptions": ["suid"]}}, "/storageClass/mountOptions/0"),
        ({"storageClass": {"parameters": {"mode": 511}}}, "/storageClass/parameters/mode"),
        ({"storageClass": {"parameters": {"path": "/"}}}, "'path'"),
        ({"nodes": {"enabled": True, "replicas": 0}}, "/nodes/replicas"),
        ({"nodes": {"enabled": True, "storage": {"className": "dfs"}}}, "cannot store their data in dfs"),
        ({"nodes": {"enabled": True}, "storageClass": {"isDefault": True}}, "cannot store their data in dfs"),
    ],
)
def test_bad_values_are_refused(values, complaint):
    assert complaint in helm("template", values=values, status=1).stderr


@pytest.mark.root
def test_only_the_plugin_needs_privileges(api_server):
    """Without the host's network, the other pods meet the strictest Pod Security Standard."""
    api_server.create_namespace("restricted")
    api_server.kubectl("label", "namespace", "restricted", "pod-security.kubernetes.io/warn=restricted")
    values = {"nodes": {"enabled": True, "hostNetwork": False}, "snapshots": {"enabled": True}}
    for template, status in [("controller", 0), ("nodes", 0), ("plugin", 1)]:
        rendered = helm("template", f"--show-only=templates/{template}.yaml", values=values).stdout
        check = ["apply", "--dry-run=server", "--warnings-as-errors", "--namespace=restricted"]
        result = api_server.kubectl(*check, "--filename=-", input=rendered, status=status)
        assert ("PodSecurity" in result.stderr) == (status == 1)


@pytest.mark.root
def test_controller_reads_no_secrets_and_starts_no_pods(api_server):
    api_server.create_namespace("rights")
    api_server.install("rights", REQUIRED)
    ask = ["auth", "can-i", "--as=system:serviceaccount:rights:dfs-controller"]
    api_server.kubectl(*ask, "create", "persistentvolumes")
    api_server.kubectl(*ask, "update", "leases", "--namespace=rights")
    api_server.kubectl(*ask, "update", "leases", "--namespace=kube-system", status=1)
    for verb, resource in [("get", "secrets"), ("list", "secrets"), ("create", "pods"), ("patch", "nodes")]:
        api_server.kubectl(*ask, verb, resource, "--namespace=rights", status=1)
    api_server.host.run("helm", "uninstall", "dfs", "--namespace=rights")
