"""Pods with dfs volumes under a real kubelet. The driver and the dfs nodes run from the chart."""

import itertools
import os
import shutil
import signal

import pytest
import yaml

from e2e.harness import REPOSITORY, until, why_no_fuse

from . import images, sidecars
from .csi import DRIVER
from .kube import POD_SECONDS, Pod
from .release import Release

pytestmark = [pytest.mark.slow, pytest.mark.root]

NAMESPACE = "default"
STATIC = "/datasets"
WAIT = "trap exit TERM; sleep 86400 & wait"
# Appends a count to a file that it opens once, and ends at the first error.
WRITE = """
trap exit TERM
exec 3>>/volume/$HOSTNAME.log
for count in $(seq 100000); do echo $count >&3; sync /volume/$HOSTNAME.log; sleep 0.2; done
"""

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def release(kube):
    if reason := why_no_fuse():
        pytest.skip(reason)
    release = Release(kube, "dfs", {"controller": {"static": [STATIC]}})
    with sidecars.working(kube):
        release.install()
        release.wait_for_driver()
        release.wait_until_healthy()
        yield release


@pytest.fixture(autouse=True)
def _clean_up(kube, release):
    yield
    # This fails if a volume cannot be unmounted.
    kube.kubectl("delete", "pods", "--all", f"--timeout={POD_SECONDS}s")
    until(lambda: not mount_pids(kube), "the mounts have ended")


def new_claim(kube, size="1Gi", mode="ReadWriteMany", **spec):
    name = f"claim-{next(_numbers)}"
    spec = {
        "accessModes": [mode],
        "resources": {"requests": {"storage": size}},
        "storageClassName": "dfs",
    } | spec
    claim = {"metadata": {"name": name}, "spec": spec}
    kube.request("POST", f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims", claim)
    return name


def static_claim(kube, path, mode="ReadWriteMany", options=()):
    """Returns a claim for an existing directory."""
    name = f"static-{next(_numbers)}"
    spec = {
        "accessModes": [mode],
        "capacity": {"storage": "1Gi"},
        "csi": {"driver": DRIVER, "volumeHandle": path},
        "mountOptions": list(options),
    }
    kube.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})
    return new_claim(kube, mode=mode, storageClassName="", volumeName=name)


def new_pod(kube, claim, uid=1000, script=WAIT, volume=None, restart="Never"):
    """Creates a pod that has the claim, or else this source of a `volume`, at /volume."""
    name = f"pod-{next(_numbers)}"
    container = {
        "name": "main",
        "image": images.BUSYBOX,
        "command": ["sh", "-ec", script],
        "volumeMounts": [{"name": "volume", "mountPath": "/volume"}],
    }
    spec = {
        "containers": [container],
        "restartPolicy": restart,
        "securityContext": {"runAsUser": uid, "runAsGroup": uid},
        "volumes": [{"name": "volume"} | (volume or {"persistentVolumeClaim": {"claimName": claim}})],
    }
    kube.request("POST", f"/api/v1/namespaces/{NAMESPACE}/pods", {"metadata": {"name": name}, "spec": spec})
    return Pod(kube, NAMESPACE, name)


def directory_of(kube, claim):
    """Returns the path of a claim's volume in dfs."""
    path = f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/{claim}"
    name = until(lambda: kube.get(path)["spec"].get("volumeName"), f"{claim} is bound")
    return kube.get(f"/api/v1/persistentvolumes/{name}")["spec"]["csi"]["volumeHandle"]


def mount_pids(kube):
    return {pid for pid, args in kube.host.processes().items() if args[1:2] == ["mount"]}


def assert_goes_on(writer, reader):
    """Checks that a pod that runs `WRITE` still writes, and has lost nothing."""
    counts = lambda: reader.run("cat", f"/volume/{writer.name}.log", status=None).stdout.split()
    before = len(counts())
    until(lambda: len(counts()) > before + 2, f"{writer.name} writes")
    written = counts()
    assert written and written == [str(count + 1) for count in range(len(written))]


def assert_never_starts(kube, pod, reason):
    until(lambda: reason in kube.events(NAMESPACE, pod.name), f"the pod is told: {reason}", POD_SECONDS)
    assert pod.get()["status"]["phase"] == "Pending"


def test_two_users_share_a_volume_through_a_nodes_death_and_a_restart_of_the_plugin(kube, release):
    claim = new_claim(kube)
    ann, bob = (new_pod(kube, claim, uid, WRITE) for uid in [1000, 2000])
    ann.wait_until_ready(), bob.wait_until_ready()

    def assert_both_go_on():
        assert_goes_on(ann, reader=bob)
        assert_goes_on(bob, reader=ann)

    assert_both_go_on()
    assert bob.run("stat", "-c", "%u:%g", f"/volume/{ann.name}.log").stdout == "1000:1000\n"
    assert "Permission denied" in bob.sh(f"echo >>/volume/{ann.name}.log", status=1).stderr

    # A stopped process stays down, whereas kubelet would restart a killed one at once.
    [leader] = [shard["leader"] for shard in release.json("shard", "ls") if shard["prefix"] == "/"]
    [name] = [node["name"] for node in release.json("status")["nodes"] if node["node"] == leader]
    pid = release.pid(int(name.removeprefix("dfs-")))
    os.kill(pid, signal.SIGSTOP)
    try:
        assert_both_go_on()
    finally:
        os.kill(pid, signal.SIGKILL)
    release.wait_until_healthy()

    mounts = until(lambda: mount_pids(kube), "a mount runs")
    release.pod("plugin").delete()
    assert_both_go_on()
    release.pod("plugin").wait_until_ready()
    new_pod(kube, claim).wait_until_ready().run("cat", f"/volume/{ann.name}.log")
    assert_both_go_on()
    assert mount_pids(kube) == mounts
    assert ann.is_ready() and bob.is_ready()


def test_killed_mount_is_repaired_for_new_containers(kube):
    claim = new_claim(kube)
    script = "trap exit TERM; while stat -f /volume >/dev/null; do sleep 0.5; done; exit 1"
    restarted = new_pod(kube, claim, script=script, restart="Always").wait_until_ready()
    restarted.sh("echo kept >/volume/file; sync /volume/file")
    [pid] = mount_pids(kube)
    os.kill(pid, signal.SIGKILL)

    # kubelet makes no call for a restarted container.
    is_readable = lambda: restarted.run("cat", "/volume/file", status=None).stdout == "kept\n"
    until(lambda: restarted.restarts() > 0 and is_readable(), "the next container reads", POD_SECONDS)
    assert new_pod(kube, claim).wait_until_ready().run("cat", "/volume/file").stdout == "kept\n"


def test_upgraded_plugin_takes_over_a_mount_with_an_open_file(kube, release, tmp_path):
    binary, image = shutil.copy(os.environ["DFS"], tmp_path / "dfs"), "localhost/dfs:next"
    with open(binary, "ab") as file:
        file.write(b"another version")
    images.build_dfs(kube.host, binary, image)
    writer = new_pod(kube, new_claim(kube), script=WRITE).wait_until_ready()
    assert_goes_on(writer, reader=writer)
    old = mount_pids(kube)
    kube.kubectl("set", "image", f"--namespace={release.namespace}", "daemonset/dfs-plugin", f"dfs={image}")
    until(lambda: (pids := mount_pids(kube)) and not pids & old, "a new process has the mount", POD_SECONDS)
    assert_goes_on(writer, reader=writer)


def test_read_only_many_is_read_only(kube, release):
    path, node = f"{STATIC}/read-only", release.nodes[0]
    node.run("dfs", "mkdir", "-p", f"{path}/inside")
    pod = new_pod(kube, static_claim(kube, path, "ReadOnlyMany"), uid=0).wait_until_ready()
    assert pod.run("ls", "/volume").stdout == "inside\n"
    for command in ["touch /volume/new", "rmdir /volume/inside"]:
        assert "Read-only file system" in pod.sh(command, status=1).stderr


def test_volume_has_no_devices_and_no_setuid_programs(kube):
    pod = new_pod(kube, new_claim(kube), uid=0).wait_until_ready()
    [line] = pod.run("grep", " /volume ", "/proc/mounts").stdout.splitlines()
    assert {"nosuid", "nodev"} <= set(line.split()[3].split(","))


def test_inline_volume_is_refused(kube):
    pod = new_pod(kube, None, volume={"csi": {"driver": DRIVER, "volumeAttributes": {"path": "/"}}})
    assert_never_starts(kube, pod, 'volume mode "Ephemeral" not supported')


def test_mount_option_that_gives_privileges_is_refused(kube, release):
    release.nodes[0].run("dfs", "mkdir", "-p", f"{STATIC}/options")
    assert_never_starts(
        kube, new_pod(kube, static_claim(kube, f"{STATIC}/options", options=["suid"])), "suid"
    )


def test_directory_outside_the_static_ones_is_refused(kube, release):
    release.nodes[0].run("dfs", "mkdir", "-p", "/private")
    assert_never_starts(kube, new_pod(kube, static_claim(kube, "/private")), "AttachVolume.Attach failed")


def test_full_volume_refuses_writes_until_space_is_freed(kube):
    pod = new_pod(kube, new_claim(kube, "8Mi")).wait_until_ready()
    assert pod.run("df", "-k", "/volume").stdout.split()[-5] == "8192"
    write = "dd if=/dev/urandom of=/volume/{} bs=1M count=5 conv=fsync"
    pod.sh(write.format("first"))
    error = pod.sh(write.format("second"), status=1).stderr
    assert "quota exceeded" in error or "No space left" in error
    pod.sh("rm -f /volume/first /volume/second")
    until(lambda: pod.sh(write.format("third"), status=None).returncode == 0, "the space is free")


def test_deleted_claim_leaves_no_mount_and_no_directory(kube, release):
    claim = new_claim(kube)
    pod = new_pod(kube, claim).wait_until_ready()
    pod.sh("echo data >/volume/file")
    directory, node = directory_of(kube, claim), release.nodes[0]
    assert node.run("dfs", "cat", f"{directory}/file").stdout == "data\n"
    pod.delete()
    until(lambda: not mount_pids(kube), "the mount has ended")
    kube.kubectl("delete", "pvc", claim)
    until(lambda: node.run("dfs", "stat", directory, status=None).returncode != 0, "the directory is gone")


def test_example_of_the_guide_runs(kube):
    guide = (REPOSITORY / "docs/guide/operate/kubernetes.md").read_text()
    example = guide.partition("```yaml\n")[2].partition("```")[0]
    kube.apply(*yaml.safe_load_all(example.replace("image: busybox", f"image: {images.BUSYBOX}")))
    pod = Pod(kube, NAMESPACE, "writer")
    until(lambda: pod.log() == "hello\n", "the pod reads what it has written", POD_SECONDS)
