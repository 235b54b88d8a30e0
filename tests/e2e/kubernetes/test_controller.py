"""The controller plugin, called directly."""

import grpc

from e2e.harness import MIB, background, until

from .csi import capability, code_of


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
    assert "delete its VolumeSnapshots" in controller.log() and "rm --all" not in controller.log()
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


def test_a_volume_limits_its_entries_and_gets_a_lost_quota_back(cluster, controller):
    volume = create(controller).volume_id

    def limits_after_expansion(size):
        controller.ControllerExpandVolume(volume_id=volume, capacity_range={"required_bytes": size})
        [quota] = [it for it in cluster.json("quota", "get", volume)["quotas"] if it.get("path") == volume]
        return quota["max_bytes"], quota["max_entries"]

    assert limits_after_expansion(MIB) == (MIB, 1024)
    assert limits_after_expansion(64 * MIB) == (64 * MIB, 16384)
    cluster.dfs("quota", "rm", volume)
    assert limits_after_expansion(128 * MIB) == (128 * MIB, 32768)


def test_no_volume_is_created_where_names_keep_their_history(cluster, controller, root):
    cluster.dfs("mkdir", "--mode", "700", root)
    cluster.dfs("policy", "set", root, "--versioning", "enabled")
    assert code_of(create, controller) == "FAILED_PRECONDITION"


def test_no_volume_is_created_where_other_users_could_reach_it(cluster, controller, root):
    cluster.dfs("mkdir", root)
    assert code_of(create, controller) == "FAILED_PRECONDITION"
    cluster.dfs("chmod", "700", root)
    cluster.dfs("chown", "4321", root)
    assert code_of(create, controller) == "FAILED_PRECONDITION"
    cluster.dfs("chown", "admin", root)
    create(controller)


def test_a_killed_clone_is_completed_and_a_failed_one_leaves_nothing(cluster, controller, root, tmp_path):
    for number in range(300):
        (tmp_path / f"tree/{number}").mkdir(parents=True)
        (tmp_path / f"tree/{number}/f").write_bytes(b"x" * 1000)
    volume = create(controller).volume_id
    cluster.dfs("put", "-r", tmp_path / "tree", f"{volume}/tree")
    source = {"volume_content_source": {"volume": {"volume_id": volume}}}
    names = lambda: cluster.dfs("ls", root).stdout.decode().replace("/", "").split()

    killed = background(code_of, create, controller, "clone", **source)
    until(lambda: names() != ["a"], "the copy has begun", interval=0)
    controller.kill()
    killed.exception()
    controller.start()
    clone = create(controller, "clone", **source).volume_id
    assert cluster.dfs("find", clone, "--type", "f").stdout.count(b"\n") == 300

    before = names()
    cluster.dfs("quota", "set", root, "--bytes", "700000")
    assert code_of(create, controller, "third", **source) == "RESOURCE_EXHAUSTED"
    assert names() == before
    controller.DeleteVolume(volume_id=volume)


def test_concurrent_calls_create_one_volume_or_are_told_to_wait(controller):
    def outcome():
        try:
            return create(controller).volume_id
        except grpc.RpcError as error:
            return error.code().name

    outcomes = {call.result() for call in [background(outcome) for _ in range(8)]}
    assert outcomes - {"ABORTED"} == {it.volume.volume_id for it in controller.ListVolumes().entries} != set()
