"""A real Kubernetes on one `Host`: the control plane and, if a test needs pods, containerd and kubelet."""

import contextlib
import http.client
import json
import secrets
import ssl

import yaml

from e2e.harness import REPOSITORY, provide, until
from e2e.harness.node import TIMEOUT_SECONDS

from . import dns, images
from .host import ADDRESS, NAME

CHART = REPOSITORY / "packaging/helm/dfs"
VERSION = "1.34.3"
ZONE = "hall-1"

# Starting a pod takes a few seconds, but kubelet backs off after each failure.
POD_SECONDS = 180

_API_PORT = 6443


def provide_helm():
    provide("need_conda", "kubernetes-helm=4.2.0")


def provide_kubernetes():
    programs = [f"kubernetes-{part}={VERSION}" for part in ["server", "node", "client"]]
    provide("need_conda", *programs, "etcd=3.4.16")
    provide("need", "ip", "iproute2")
    provide_helm()


class Kubernetes:
    def __init__(self, host):
        self.host = host
        self._token = secrets.token_hex()
        self._ca_file = host.dir / "certificates/apiserver.crt"
        self._signing_key = host.dir / "accounts.key"

    # --- Starting ---

    def start_api_server(self):
        host = self.host
        (host.dir / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        host.run("openssl", "genrsa", "-out", self._signing_key)
        server = {"server": f"https://{ADDRESS}:{_API_PORT}", "certificate-authority": str(self._ca_file)}
        self._write(
            "kubeconfig",
            {
                "clusters": [{"name": "test", "cluster": server}],
                "users": [{"name": "test", "user": {"token": self._token}}],
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                "current-context": "test",
            },
        )
        host.start("etcd", "--data-dir=/run/etcd")
        host.start(
            "kube-apiserver",
            f"--advertise-address={ADDRESS}",
            "--allow-privileged",
            "--authorization-mode=RBAC",
            f"--cert-dir={self._ca_file.parent}",
            "--etcd-servers=http://127.0.0.1:2379",
            "--feature-gates=PodTopologyLabelsAdmission=true",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-account-issuer=https://kubernetes.test",
            f"--service-account-key-file={self._signing_key}",
            f"--service-account-signing-key-file={self._signing_key}",
            "--service-cluster-ip-range=198.51.100.0/24",
            f"--token-auth-file={host.dir}/tokens.csv",
        )

        def is_ready():
            with contextlib.suppress(OSError):
                return self._exchange("GET", "/readyz")[0] == 200

        until(is_ready, "the API server is ready", POD_SECONDS)

    def start_controllers(self):
        common = [f"--kubeconfig={self.host.env['KUBECONFIG']}", "--leader-elect=false", "--secure-port=0"]
        self.host.start("kube-scheduler", *common)
        self.host.start(
            "kube-controller-manager",
            *common,
            f"--root-ca-file={self._ca_file}",
            f"--service-account-private-key-file={self._signing_key}",
            "--flex-volume-plugin-dir=/run/flex",
        )

    def start_containerd(self):
        provide("need_containerd")
        addresses = {"type": "host-local", "subnet": "203.0.113.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
        bridge = {"type": "bridge", "isGateway": True, "ipam": addresses}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        (self.host.dir / "cni").mkdir()
        (self.host.dir / "cni/pods.conflist").write_text(json.dumps(network))
        (self.host.dir / "containerd.toml").write_text(f"""
            version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{images.BUSYBOX}"
            # The host's control group may have no controllers, and it may not lower OOM scores.
            disable_cgroup = true
            disable_apparmor = true
            restrict_oom_score_adj = true
            cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{self.host.dir}/cni" }}
        """)
        self.host.start("containerd", "--config", self.host.dir / "containerd.toml")
        until(lambda: self.host.run("ctr", "version", status=None).returncode == 0, "containerd responds")

    def start_kubelet(self):
        settings = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [ADDRESS],
            "clusterDomain": dns.DOMAIN,
            "resolvConf": "",
            "volumePluginDir": "/run/flex",
            "crashLoopBackOff": {"maxContainerRestartPeriod": "2s"},
            # The rest keeps kubelet from managing a machine that it does not own.
            "featureGates": {"KubeletInUserNamespace": True, "KubeletCrashLoopBackOffMax": True},
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"nodefs.available": "0%"},
            "failSwapOn": False,
            "imageGCHighThresholdPercent": 100,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
        }
        self.host.start(
            "kubelet",
            f"--config={self._write('kubelet.yaml', settings)}",
            f"--kubeconfig={self.host.env['KUBECONFIG']}",
            f"--node-ip={ADDRESS}",
            f"--node-labels=topology.kubernetes.io/zone={ZONE}",
        )
        until(lambda: _is_ready(self.get(f"/api/v1/nodes/{NAME}")), "the host is ready", POD_SECONDS)

    def _write(self, name, document):
        path = self.host.dir / name
        path.write_text(yaml.safe_dump(document))
        return path

    # --- The API ---

    def _exchange(self, method, path, body=None, token=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token or self._token}", "Content-Type": kind}
        context = ssl.create_default_context(cafile=self._ca_file)
        with contextlib.closing(http.client.HTTPConnection(ADDRESS, _API_PORT)) as connection:
            connection.sock = context.wrap_socket(self.host.socket(), server_hostname=ADDRESS)
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect((ADDRESS, _API_PORT))
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, method, path, body=None, token=None):
        """Sends a request, by default as the administrator. Returns its JSON, or None for 404."""
        status, text = self._exchange(method, path, body, token)
        assert status < 300 or status == 404, f"{method} {path}: {text}"
        return None if status == 404 else json.loads(text)

    def get(self, path):
        return self.request("GET", path)

    def kubectl(self, *args, **options):
        return self.host.run("kubectl", *args, **options)

    def apply(self, *objects):
        self.kubectl("apply", "--filename=-", input=yaml.safe_dump_all(objects))

    def install(self, namespace, values, *flags, release="dfs", **options):
        """Installs or upgrades the chart."""
        command = ["helm", "upgrade", "--install", release, CHART, f"--namespace={namespace}", "--values=-"]
        return self.host.run(*command, *flags, input=yaml.safe_dump(values), **options)

    def create_namespace(self, name):
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})

    def events(self, namespace, name=None):
        """Returns the warnings about a namespace's objects, or about one of them, as text."""
        query = "type=Warning" + (f",involvedObject.name={name}" if name else "")
        events = self.get(f"/api/v1/namespaces/{namespace}/events?fieldSelector={query}")["items"]
        return "\n".join(f"{event['involvedObject']['name']}: {event['message']}" for event in events)

    def report(self):
        """Returns what helps to understand a failure: the pods, the warnings, and the ends of the logs."""
        parts = [self.kubectl("get", "pods,pvc,volumeattachments", "-A", "-o", "wide", status=None).stdout]
        parts.append(self.kubectl("events", "-A", "--types=Warning", status=None).stdout[-4000:])
        for log in sorted((self.host.root / "var/log/pods").glob("*/dfs/*.log")):
            parts.append(f"{log}:\n{log.read_text()[-2000:]}")
        for log in sorted(self.host.dir.glob("*.log")):
            parts.append(f"{log}:\n{log.read_text()[-1000:]}")
        return "\n".join(parts)


def _is_ready(resource):
    conditions = resource["status"].get("conditions", []) if resource else []
    return any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)


class Pod:
    """The pod that has this name now."""

    def __init__(self, kube, namespace, name):
        self.kube, self.namespace, self.name = kube, namespace, name
        self.path = f"/api/v1/namespaces/{namespace}/pods/{name}"

    def get(self):
        return self.kube.get(self.path)

    def is_ready(self):
        return _is_ready(self.get())

    def wait_until_ready(self):
        until(self.is_ready, f"the pod {self.name} is ready", POD_SECONDS)
        return self

    def restarts(self):
        return sum(container["restartCount"] for container in self.get()["status"]["containerStatuses"])

    def run(self, *command, **options):
        """Runs a program in the first container. Takes the options of `run`."""
        return self.kube.kubectl("exec", "-n", self.namespace, self.name, "--", *command, **options)

    def sh(self, script, **options):
        return self.run("sh", "-ec", script, **options)

    def log(self):
        return self.kube.kubectl("logs", "-n", self.namespace, self.name, status=None).stdout

    def delete(self):
        """Deletes the pod, and waits until it is gone or replaced."""
        uid = self.kube.request("DELETE", self.path)["metadata"]["uid"]
        is_gone = lambda: (pod := self.get()) is None or pod["metadata"]["uid"] != uid
        until(is_gone, f"the pod {self.name} is gone", POD_SECONDS)
