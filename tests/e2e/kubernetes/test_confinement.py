"""What a host can do with the certificate of a volume."""

import os

from e2e.harness import MIB, as_user, errno_of, opened, until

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
        volume.detach()
    until(lambda: dfs("ls", volume.id) != 0, "the detach holds", seconds=5)


def test_all_uids_of_a_volume_share_one_trash_and_evict_no_user(new_cluster, new_plugin):
    cluster = new_cluster(nodes=1)
    volume = Staged(
        new_plugin("controller", cluster=cluster), new_plugin("node", cluster=cluster), size=4 * MIB
    )
    cluster.dfs("user", "add", "ann", "--uid", "1000")
    cluster.dfs("quota", "set", "--user", "ann", "--bytes", "4MiB")
    cluster.dfs("mkdir", "/home")
    cluster.dfs("chown", "ann", "/home")
    ann = cluster.login("ann")
    cluster.dfs(*ann, "put", "-", "/home/thesis", input=b"thesis")
    cluster.dfs(*ann, "rm", "/home/thesis")
    for number, uid in enumerate([1000, 1000, 2000, 3000]):
        as_user(uid, (volume.path / f"f{number}").write_bytes, os.urandom(3 * MIB))
        as_user(uid, (volume.path / f"f{number}").unlink)
    trash = lambda: cluster.dfs("undelete", "--list", volume.id).stdout
    until(lambda: b"f2" not in trash(), "the older files are evicted")
    assert b"f3" in trash()
    cluster.dfs(*ann, "undelete", "/home/thesis")


def test_a_pod_beyond_its_quota_leaves_little_on_the_host(cluster, controller, node):
    volume = Staged(controller, node, size=4 * MIB)

    def write_too_much():
        with opened(volume.path / "large", os.O_WRONLY | os.O_CREAT) as file:
            for _ in range(100):
                assert errno_of(os.pwrite, file, b"x", 8 * MIB) == "EDQUOT"
        os.truncate(volume.path / "large", MIB)
        file = os.open(volume.path / "late", os.O_WRONLY | os.O_CREAT)
        os.write(file, os.urandom(2 * MIB))
        # Each name counts, so the quota has no room left for the write.
        for name in ["second", "third"]:
            os.link(volume.path / "large", volume.path / name)
        assert errno_of(os.close, file) == "EDQUOT"

    as_user(1234, write_too_much)
    copies = until(lambda: list(node.state_dir.glob("conflicts/*/*/*")), "the rescue copy")
    assert {it.parent.name for it in copies} == {"0"}
    (log,) = node.state_dir.glob("volumes/*/mount.log")
    assert log.read_text().count("refused a write") == 10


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
