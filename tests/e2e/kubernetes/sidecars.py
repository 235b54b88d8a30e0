"""Fakes of the registrar, the provisioner and the attacher, whose images the tests do not have.

Each works only while its container runs, and with that container's arguments, files and service account. So
the tests fail if the chart gives a sidecar a wrong socket or too few rights.
"""

import contextlib
import re
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from e2e.harness import Repeater

from .csi import Client, capability
from .messages import MESSAGES

_STORAGE = "/apis/storage.k8s.io/v1"
_VOLUMES = "/api/v1/persistentvolumes"
_MODES = {
    "ReadWriteOnce": "SINGLE_NODE_WRITER",
    "ReadOnlyMany": "MULTI_NODE_READER_ONLY",
    "ReadWriteMany": "MULTI_NODE_MULTI_WRITER",
}


class _Container:
    def __init__(self, kube, pid, args):
        self.kube = kube
        self.root = Path(f"/proc/{pid}/root")
        self.flags = dict(arg.removeprefix("--").partition("=")[::2] for arg in args)
        self.plugin = Client(f"{self.root}{self.flags['csi-address']}")
        self.driver = self.plugin.GetPluginInfo().name

    def api(self, method, path, body=None):
        token = (self.root / "var/run/secrets/kubernetes.io/serviceaccount/token").read_text()
        return self.kube.request(method, path, body, token)


def _bytes_of(quantity):
    number, unit = re.fullmatch(r"(\d+)([KMG])i", quantity).groups()
    return int(number) << 10 * (1 + "KMG".index(unit))


def _create_volume(container, claim, name):
    spec = claim["spec"]
    storage_class = container.api("GET", f"{_STORAGE}/storageclasses/{spec['storageClassName']}")
    options = storage_class.get("mountOptions", [])
    volume = container.plugin.CreateVolume(
        name=name,
        capacity_range={"required_bytes": _bytes_of(spec["resources"]["requests"]["storage"])},
        volume_capabilities=[capability(_MODES[mode], options) for mode in spec["accessModes"]],
        parameters=storage_class.get("parameters", {}),
    ).volume
    source = {"driver": container.driver, "volumeHandle": volume.volume_id}
    created = {
        "accessModes": spec["accessModes"],
        "capacity": {"storage": str(volume.capacity_bytes)},
        "claimRef": {key: claim["metadata"][key] for key in ["namespace", "name", "uid"]},
        "csi": source | {"volumeAttributes": dict(volume.volume_context)},
        "mountOptions": options,
        "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
        "storageClassName": spec["storageClassName"],
    }
    annotations = {"pv.kubernetes.io/provisioned-by": container.driver}
    container.api("POST", _VOLUMES, {"metadata": {"name": name, "annotations": annotations}, "spec": created})


def _provision(container):
    volumes = {it["metadata"]["name"]: it for it in container.api("GET", _VOLUMES)["items"]}
    for claim in container.api("GET", "/api/v1/persistentvolumeclaims")["items"]:
        name = f"pvc-{claim['metadata']['uid']}"
        wanted = claim["metadata"].get("annotations", {}).get("volume.kubernetes.io/storage-provisioner")
        if wanted == container.driver and name not in volumes:
            with _logging_errors():
                _create_volume(container, claim, name)
    for name, volume in volumes.items():
        if (volume["status"]["phase"], volume["spec"]["persistentVolumeReclaimPolicy"]) == (
            "Released",
            "Delete",
        ):
            container.plugin.DeleteVolume(volume_id=volume["spec"]["csi"]["volumeHandle"])
            container.api("DELETE", f"{_VOLUMES}/{name}")


def _volume_and_node_id(container, spec):
    volume = container.api("GET", f"{_VOLUMES}/{spec['source']['persistentVolumeName']}")["spec"]
    drivers = container.api("GET", f"{_STORAGE}/csinodes/{spec['nodeName']}")["spec"]["drivers"] or []
    [node_id] = [it["nodeID"] for it in drivers if it["name"] == container.driver]
    return volume, node_id


def _publish(container, spec):
    """Returns the status of a VolumeAttachment."""
    volume, node_id = _volume_and_node_id(container, spec)
    try:
        published = container.plugin.ControllerPublishVolume(
            volume_id=volume["csi"]["volumeHandle"],
            node_id=node_id,
            volume_capability=capability(_MODES[volume["accessModes"][0]], volume.get("mountOptions", [])),
            volume_context=volume["csi"].get("volumeAttributes", {}),
        )
    except grpc.RpcError as error:
        return {"attached": False, "attachError": {"message": f"{error.code().name}: {error.details()}"}}
    return {"attached": True, "attachError": None, "attachmentMetadata": dict(published.publish_context)}


def _attach(container):
    path = f"{_STORAGE}/volumeattachments"
    for attachment in container.api("GET", path)["items"]:
        metadata, spec = attachment["metadata"], attachment["spec"]
        own = f"{path}/{metadata['name']}"
        if spec["attacher"] != container.driver:
            continue
        if "deletionTimestamp" in metadata:
            volume, node_id = _volume_and_node_id(container, spec)
            container.plugin.ControllerUnpublishVolume(
                volume_id=volume["csi"]["volumeHandle"], node_id=node_id
            )
            container.api("PATCH", own, {"metadata": {"finalizers": None}})
        elif not attachment["status"]["attached"]:
            container.api("PATCH", own, {"metadata": {"finalizers": ["attacher.test/detach"]}})
            container.api("PATCH", f"{own}/status", {"status": _publish(container, spec)})


@contextlib.contextmanager
def _registered(container):
    """Serves kubelet's protocol for finding plugins."""
    endpoint = container.flags["kubelet-registration-path"]
    info = MESSAGES["PluginInfo"](
        type="CSIPlugin", name=container.driver, endpoint=endpoint, supported_versions=["1.0.0"]
    )
    methods = {
        "GetInfo": grpc.unary_unary_rpc_method_handler(lambda *_: info.SerializeToString()),
        "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    handler = grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    server.add_insecure_port(f"unix://{container.root}/registration/{container.driver}-reg.sock")
    server.start()
    try:
        yield
    finally:
        server.stop(0).wait()


@contextlib.contextmanager
def _logging_errors():
    """Like the real sidecars, the fakes try again after any error."""
    try:
        yield
    except Exception as error:
        print("sidecar:", *traceback.format_exception_only(error))


@contextlib.contextmanager
def working(kube):
    """Does the work of the sidecars for the length of a `with` block."""
    registrars = set()

    def work():
        for pid, args in kube.host.processes().items():
            with _logging_errors():
                match args:
                    case ["/bin/sh", "/sidecar", "provisioner", *flags]:
                        _provision(_Container(kube, pid, flags))
                    case ["/bin/sh", "/sidecar", "attacher", *flags]:
                        _attach(_Container(kube, pid, flags))
                    case ["/bin/sh", "/sidecar", "registrar", *flags] if pid not in registrars:
                        stack.enter_context(_registered(_Container(kube, pid, flags)))
                        registrars.add(pid)

    with contextlib.ExitStack() as stack, Repeater(work, pause_seconds=1):
        yield
