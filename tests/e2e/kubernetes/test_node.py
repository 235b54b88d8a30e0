"""The node plugin, called directly."""

import fcntl
import json
import os
import shutil
import signal

import pytest

from e2e.harness import MIB, as_user, errno_of, until

from .csi import capability, code_of
from .volumes import Staged


def pid_of_mount(node):
    (record,) = node.state_dir.glob("volumes/*/volume.json")
    return json.loads(record.read_text())["pid"]


@pytest.mark.parametrize("flags", [[], ["strict"], ["write_behind"]], ids=str)
def test_pods_keep_their_uids_and_every_call_can_be_repeated(cluster, controller, node, flags):
    volume = Staged(controller, node, flags=flags)
    volume.stage()
    target, reader = volume.publish("a"), volume.publish("b", readonly=True)
    volume.publish("a")
    (target / "dir").mkdir()
    (target / "dir").chmod(0o1777)
    (target / "root").write_bytes(bytes(3 * MIB))
    as_user(1234, (target / "dir/user").write_bytes, b"user")
    os.link(target / "root", target / "dir/link")
    with (target / "root").open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
    assert [(reader / it).stat().st_uid for it in ("root", "dir", "dir/user")] == [0, 0, 1234]
    assert errno_of((reader / "x").touch) == "EROFS"
    stats = node.NodeGetVolumeStats(volume_id=volume.id, volume_path=str(target))
    assert (stats.usage[0].total, stats.volume_condition.abnormal) == (64 * MIB, False)
    assert code_of(volume.publish, "a", readonly=True) == "ALREADY_EXISTS"
    assert code_of(volume.unstage) == "FAILED_PRECONDITION"
    for each in (target, reader, target):
        volume.unpublish(each)
        assert not each.exists()
    for _ in range(2):
        volume.unstage()
    assert not os.listdir(volume.path)
    assert cluster.dfs("cat", f"{volume.id}/dir/user").stdout == b"user"


def test_an_open_file_is_followed_and_snapshots_can_be_read(cluster, controller, node):
    volume = Staged(controller, node, flags=["strict"])
    (volume.path / "a").write_bytes(b"1")
    controller.CreateSnapshot(source_volume_id=volume.id, name="s")
    with (volume.path / "a").open("ab") as file:
        cluster.dfs("mv", f"{volume.id}/a", f"{volume.id}/b")
        file.write(b"2")
    assert (volume.path / "b").read_bytes() == b"12"
    assert as_user(1234, (volume.path / ".snap/csi-s/a").read_bytes) == b"1"


def test_a_dead_mount_is_replaced_at_its_targets(controller, node):
    volume = Staged(controller, node)
    target = volume.publish("a")
    (target / "f").write_bytes(b"kept")
    for _ in range(3):
        pid = pid_of_mount(node)
        os.kill(pid, signal.SIGKILL)
        until(lambda pid=pid: pid_of_mount(node) != pid and os.path.exists(target / "f"), "the repair")
    assert (volume.publish("b") / "f").read_bytes() == b"kept"
    volume.unpublish(target)
    assert not target.exists()


def test_an_attached_volume_is_not_deleted_and_a_new_attachment_replaces_the_mount(controller, node):
    volume = Staged(controller, node)
    (volume.publish("a") / "f").write_bytes(b"kept")
    assert code_of(controller.DeleteVolume, volume_id=volume.id) == "FAILED_PRECONDITION"
    volume.detach()
    volume.attach()
    (volume.publish("b") / "g").write_bytes(b"new")
    assert sorted(os.listdir(node.dir / "a")) == ["f", "g"]


def test_an_open_file_outlives_an_upgrade_of_the_plugin(controller, node):
    volume = Staged(controller, node)
    target = volume.publish("a")
    pid = pid_of_mount(node)
    with (target / "f").open("wb", buffering=0) as file:
        file.write(b"1")
        assert node.stop() == 0
        node.command[0] = shutil.copy(node.command[0], node.dir / "dfs")
        with open(node.command[0], "ab") as program:
            program.write(b"another build")
        node.start()
        until(lambda: "upgraded its mount" in node.log(), "the takeover")
        until(lambda: not os.path.exists(f"/proc/{pid}/fd/2"), "the old process ends")
        file.write(b"2")
    assert (target / "f").read_bytes() == b"12"


def test_privileges_and_inline_volumes_are_refused(controller, node):
    volume = Staged(controller, node)
    for flag in ("suid", "dev", "identity=/etc/dfs/admin.dfs"):
        assert code_of(volume.stage, volume_capability=capability(flags=[flag])) == "INVALID_ARGUMENT"
    inline = {"csi.storage.k8s.io/ephemeral": "true"}
    assert code_of(volume.publish, "a", volume_context=inline) == "INVALID_ARGUMENT"
    volume.unstage()
    assert code_of(volume.publish, "a") == "FAILED_PRECONDITION"
    assert not (node.dir / "a").exists()


def test_unstage_waits_for_the_last_commits(cluster, controller, node):
    volume = Staged(controller, node)
    file = os.open(volume.path / "f", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    os.write(file, b"open")
    volume.unstage()
    assert cluster.dfs("cat", f"{volume.id}/f").stdout == b"open"
    errno_of(os.close, file)
