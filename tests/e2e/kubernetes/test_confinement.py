"""What a host can do with the certificate of a volume."""

import os

from e2e.harness import errno_of, until

from .csi import code_of
from .volumes import Staged


def as_volume(cluster, node):
    """Returns a function that runs dfs as the only staged volume, and returns its exit status."""
    (identity,) = node.state_dir.glob("volumes/*/identity.dfs")
    return lambda *args: cluster.dfs("--identity", identity, *args, status=None).returncode


def test_a_volume_reaches_only_the_files_in_its_directory(cluster, controller, node, root, directory):
    volume = Staged(controller, node)
    cluster.dfs("put", "-", f"{directory}/secret")
    dfs = as_volume(cluster, node)
    assert dfs("put", "-", f"{volume.id}/f") == 0
    assert (volume.path / "f").stat().st_uid == 0
    denied = dfs("ls", root)
    assert denied != 0
    for command in (
        f"cat {directory}/secret",
        f"stat {directory}/missing",
        f"mv {volume.id}/f {directory}/f",
        f"mv {volume.id} {root}/b",
        f"rm -r {volume.id}",
        f"chmod 777 {root}",
        f"policy set {volume.id} --compress",
        f"snapshot create {volume.id}",
        "key create",
        "token create",
        "user ls",
    ):
        assert dfs(*command.split()) == denied, command
    assert errno_of(os.removexattr, volume.path, "trusted.dfs.csi") in ("EACCES", "EPERM")


def test_a_certificate_works_only_for_its_directory_and_its_host(controller, node, new_plugin):
    volume = Staged(controller, node)
    other = Staged(controller, node, "b")
    other.unstage()
    assert code_of(other.stage, publish_context=dict(volume.context)) == "PERMISSION_DENIED"
    volume.node = new_plugin("node")
    assert code_of(volume.stage) == "INVALID_ARGUMENT"


def test_a_read_only_attachment_changes_nothing_and_ends_with_its_detach(cluster, controller, node):
    volume = Staged(controller, node, mode="MULTI_NODE_READER_ONLY")
    cluster.dfs("put", "-", f"{volume.id}/f", input=b"shown")
    assert (volume.path / "f").read_bytes() == b"shown"
    dfs = as_volume(cluster, node)
    assert dfs("ls", volume.id) == 0
    assert dfs("rm", f"{volume.id}/f") != 0
    for _ in range(2):
        controller.ControllerUnpublishVolume(volume_id=volume.id, node_id=volume.node_id)
    until(lambda: dfs("ls", volume.id) != 0, "the detach holds", seconds=5)


def test_a_volume_follows_a_rotation_of_the_ca(new_cluster, new_plugin):
    cluster = new_cluster(nodes=1)
    volume = Staged(new_plugin("controller", cluster=cluster), new_plugin("node", cluster=cluster))
    (identity,) = volume.node.state_dir.glob("volumes/*/identity.dfs")
    first = identity.read_text()
    cluster.dfs("ca", "rotate")
    until(lambda: identity.read_text() != first, "the new certificate")
    cluster.dfs("ca", "rotate", "--finish", "--yes")
    volume.unstage()
    volume.stage()
    (volume.path / "f").write_bytes(b"new")
