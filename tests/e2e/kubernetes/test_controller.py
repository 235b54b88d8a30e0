"""The controller plugin, called directly."""

import grpc

from .csi import capability, code_of

MIB = 1 << 20


def create(controller, name="a", size=MIB, **fields):
    fields.setdefault("volume_capabilities", [capability()])
    return controller.CreateVolume(name=name, capacity_range={"required_bytes": size}, **fields).volume


def test_a_volume_is_created_once_expanded_and_moved_to_the_trash(cluster, controller, root):
    volume = create(controller, parameters={"mode": "750", "uid": "1234", "compression": "zstd"})
    assert (volume.volume_id, volume.capacity_bytes) == (f"{root}/a", MIB)
    assert create(controller, parameters={"mode": "750", "uid": "1234", "compression": "zstd"}) == volume
    assert code_of(create, controller) == "ALREADY_EXISTS"
    for size in (2 * MIB, MIB):
        grown = controller.ControllerExpandVolume(
            volume_id=volume.volume_id, capacity_range={"required_bytes": size}
        )
        assert grown.capacity_bytes == 2 * MIB
    assert [it.volume.capacity_bytes for it in controller.ListVolumes().entries] == [2 * MIB]
    assert controller.GetCapacity().available_capacity > 0
    for _ in range(2):
        controller.DeleteVolume(volume_id=volume.volume_id)
    assert not controller.ListVolumes().entries
    cluster.dfs("undelete", volume.volume_id)
    assert controller.stop() == 0


def test_bad_requests_get_their_codes_and_delete_nothing(cluster, controller, root, directory):
    volume = create(controller).volume_id
    block = {"block": {}, "access_mode": {"mode": "SINGLE_NODE_WRITER"}}
    assert code_of(create, controller, "b", volume_capabilities=[block]) == "INVALID_ARGUMENT"
    assert code_of(create, controller, "b", parameters={"size": "1"}) == "INVALID_ARGUMENT"
    assert code_of(create, controller, "") == "INVALID_ARGUMENT"
    for bad in ("", "/", root, f"{root}/../x", f"{volume}/.snap", f"{volume}/", "/elsewhere"):
        assert code_of(controller.DeleteVolume, volume_id=bad) == "INVALID_ARGUMENT", bad
    cluster.dfs("cp", "-ra", volume, f"{root}/copy")
    for foreign in (directory, f"{root}/copy"):
        assert code_of(controller.DeleteVolume, volume_id=foreign) == "FAILED_PRECONDITION"
    controller.DeleteVolume(volume_id="of-another-driver")
    cluster.dfs("ln", "-s", "/", f"{root}/link")
    for missing in (f"{root}/link", f"{root}/link/x", f"{root}/none"):
        fields = {"volume_id": missing, "volume_capabilities": [capability()]}
        assert code_of(controller.ValidateVolumeCapabilities, **fields) == "NOT_FOUND"
    fields = {"volume_id": volume, "node_id": "unknown", "volume_capability": capability()}
    assert code_of(controller.ControllerPublishVolume, **fields) == "NOT_FOUND"
    assert code_of(controller.ListVolumes, starting_token="bad") == "ABORTED"
    assert create(controller, "../x").volume_id.rpartition("/")[0] == root


def test_snapshots_are_restored_and_keep_their_volume(cluster, controller):
    volume, other = create(controller).volume_id, create(controller, "other").volume_id
    cluster.dfs("put", "-", f"{volume}/f", input=b"old")
    snapshot = controller.CreateSnapshot(source_volume_id=volume, name="s").snapshot
    assert controller.CreateSnapshot(source_volume_id=volume, name="s").snapshot == snapshot
    assert code_of(controller.CreateSnapshot, source_volume_id=other, name="s") == "ALREADY_EXISTS"
    assert [it.snapshot for it in controller.ListSnapshots().entries] == [snapshot]
    cluster.dfs("put", "--overwrite", "-", f"{volume}/f", input=b"new")
    of_snapshot = {"snapshot": {"snapshot_id": snapshot.snapshot_id}}
    assert code_of(create, controller, "small", 1, volume_content_source=of_snapshot) == "OUT_OF_RANGE"
    restored = create(controller, "restored", volume_content_source=of_snapshot).volume_id
    clone = create(controller, "clone", volume_content_source={"volume": {"volume_id": volume}}).volume_id
    assert [cluster.dfs("cat", f"{it}/f").stdout for it in (restored, clone)] == [b"old", b"new"]
    assert code_of(controller.DeleteVolume, volume_id=volume) == "FAILED_PRECONDITION"
    for _ in range(2):
        controller.DeleteSnapshot(snapshot_id=snapshot.snapshot_id)
    for each in (volume, restored, clone):
        controller.DeleteVolume(volume_id=each)


def test_an_authority_that_is_a_path_is_rejected_at_once(controller):
    options = [("grpc.default_authority", "csi%2Fcsi.sock")]
    with grpc.insecure_channel(f"unix://{controller.socket}", options) as channel:
        assert code_of(channel.unary_unary("/csi.v1.Identity/Probe"), b"", timeout=30) == "INTERNAL"
    assert controller.Probe().ready.value


def test_a_call_outlives_its_client_and_excludes_others(new_cluster, new_plugin):
    cluster = new_cluster(nodes=1)
    controller = new_plugin("controller", "--timeout", "5s", cluster=cluster)
    cluster.nodes[0].kill()
    assert code_of(create, controller, seconds=1) == "DEADLINE_EXCEEDED"
    assert code_of(create, controller) == "ABORTED"
    assert code_of(create, controller, "other") == "UNAVAILABLE"
    cluster.nodes[0].start()
    assert create(controller).capacity_bytes == MIB
