"""A release of the chart with its own dfs nodes, installed as the guide says."""

import contextlib
import json
import os
import secrets
import signal

from e2e.harness import until
from e2e.harness.cluster import is_healthy

from . import images
from .host import NAME
from .kube import POD_SECONDS, Pod


class Release:
    def __init__(self, kube, namespace, values=None, **nodes):
        """`nodes` overrides the values of that name, which by default let three nodes share the host."""
        self.kube, self.namespace = kube, namespace
        defaults = {
            "enabled": True,
            "replicas": 3,
            "hostNetwork": False,
            "minReadySeconds": 0,
            "storage": {"className": "local", "size": "1Gi"},
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
            "env": [{"name": "DFS_LOG_SEGMENT_SIZE", "value": "2MiB"}],
        }
        self.values = {"image": images.DFS, "sidecars": {"images": images.SIDECARS}} | (values or {})
        self.values["nodes"] = defaults | nodes
        self.nodes = []

    def install(self):
        self.kube.create_namespace(self.namespace)
        self.create_secret("dfs-join-secret", f"--from-literal=join-secret={secrets.token_hex(32)}")
        self.scale(self.values["nodes"]["replicas"])

    def scale(self, replicas):
        """Installs or upgrades the chart with at least as many nodes as before, and waits for them."""
        for index in range(len(self.nodes), replicas):
            self._add_disk(index)
            self.nodes.append(Pod(self.kube, self.namespace, f"dfs-{index}"))
        self.values["nodes"]["replicas"] = replicas
        self.kube.install(self.namespace, self.values)
        for node in self.nodes:
            node.wait_until_ready()

    def uninstall(self):
        self.kube.host.run("helm", "uninstall", "dfs", f"--namespace={self.namespace}")
        pods = f"/api/v1/namespaces/{self.namespace}/pods"
        until(lambda: not self.kube.get(pods)["items"], "the release's pods are gone", POD_SECONDS)

    def disk(self, index):
        """Returns the directory that is a node's volume."""
        return self.kube.host.dir / f"{self.namespace}-disk-{index}"

    def _add_disk(self, index):
        self.disk(index).mkdir()
        on_host = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NAME]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "claimRef": {"namespace": self.namespace, "name": f"data-dfs-{index}"},
            "local": {"path": str(self.disk(index))},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_host]}]}},
            "storageClassName": "local",
        }
        volume = {"metadata": {"name": self.disk(index).name}, "spec": spec}
        self.kube.request("POST", "/api/v1/persistentvolumes", volume)

    def create_secret(self, name, source):
        self.kube.kubectl("create", "secret", "generic", name, source, f"--namespace={self.namespace}")

    def wait_for_driver(self):
        self.pod("controller").wait_until_ready()
        self.pod("plugin").wait_until_ready()

    def pod(self, component):
        """Returns the pod of the `controller` or the `plugin`."""
        path = (
            f"/api/v1/namespaces/{self.namespace}/pods?labelSelector=app.kubernetes.io/component={component}"
        )
        [pod] = until(lambda: self.kube.get(path)["items"], f"the {component} has a pod")
        return Pod(self.kube, self.namespace, pod["metadata"]["name"])

    def json(self, *args, node=0):
        """Runs `dfs --json ARGS` in a node's container, and returns the parsed output or None."""
        return json.loads(self.nodes[node].run("dfs", "--json", *args, status=None).stdout or "null")

    def wait_until_healthy(self):
        until(lambda: (status := self.json("status")) and is_healthy(status), "dfs is healthy", POD_SECONDS)

    def pid(self, index):
        """Returns the id of a node's process."""
        for pid, args in self.kube.host.processes().items():
            with contextlib.suppress(OSError), open(f"/proc/{pid}/environ") as variables:
                if args == ["dfs", "serve"] and f"DFS_NAME=dfs-{index}\0" in variables.read():
                    return pid
        raise AssertionError(f"node {index} does not run")

    def kill(self, index):
        os.kill(self.pid(index), signal.SIGKILL)
