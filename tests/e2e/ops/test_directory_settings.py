"""Ceilings, and what becomes of the settings of a directory in copies and after the removal of a user."""

from e2e.harness import until


def test_ceilings_bind_the_owner_and_stop_schedules(new_cluster):
    cluster = new_cluster(1)
    ann = cluster.login("ann")
    cluster.dfs("mkdir", "-p", "/t/d")
    cluster.dfs("chown", "-R", "ann", "/t")
    cluster.dfs(*ann, "policy", "set", "/t/d", "--trash-for", "30d")
    cluster.dfs(*ann, "snapshot", "schedule", "set", "/t/d", "--every", "1s", "--keep", "1")
    cluster.dfs("ceiling", "set", "/t", status=2)
    cluster.dfs("ceiling", "set", "/t", "--max-trash", "1h")
    cluster.dfs("ceiling", "set", "/t", "--no-snapshots")
    assert cluster.json("ceiling", "get", "/t/d")["policy"] == {
        "max_trash_ms": {"value": 3_600_000, "from": "/t"},
        "no_snapshots": {"value": True, "from": "/t"},
    }
    assert cluster.json("policy", "get", "/t/d")["policy"]["trash_for_ms"]["value"] == 3_600_000
    for command in ["ceiling rm /t", "policy set /t/d --trash-for 2h", "snapshot create /t/d"]:
        assert b"administrator" in cluster.dfs(*ann, *command.split(), status=5).stderr

    def error():
        return cluster.json("snapshot", "schedule", "ls", "/t/d")["schedules"][0]["error"] or ""

    until(lambda: "forbidden snapshots" in error(), "the schedule has stopped")
    cluster.dfs(*ann, "snapshot", "schedule", "rm", "/t/d")
    cluster.dfs("ceiling", "rm", "/t")
    cluster.dfs(*ann, "snapshot", "schedule", "set", "/t/d", "--every", "1s", "--keep", "1")
    assert b"/t/d: the snapshot schedule of ann stops" in cluster.dfs("user", "rm", "--yes", "ann").stderr
    until(lambda: "ann was removed" in error(), "the schedule has stopped again")


def test_a_rollback_restores_limits_and_copies_name_them(new_cluster, tmp_path):
    cluster = new_cluster(1)
    cluster.dfs("mkdir", "-p", "/t/d")
    cluster.dfs("quota", "set", "/t/d", "--entries", "7")
    cluster.dfs("ceiling", "set", "/t/d", "--no-compliance")
    cluster.dfs("snapshot", "create", "/t", "s")
    cluster.dfs("quota", "rm", "/t/d")
    assert cluster.dfs("snapshot", "diff", "/t", "s").stdout == b"A /t/d\n"
    cluster.dfs("rmdir", "/t/d")
    cluster.dfs("snapshot", "rollback", "--yes", "/t", "s")
    assert cluster.json("quota", "get", "/t/d")["quotas"][0]["max_entries"] == 7
    for command in [
        ["cp", "-r", "/t", "/copy"],
        ["snapshot", "clone", "/t", "s", "/clone"],
        ["sync", "dfs:/t", tmp_path / "synced"],
    ]:
        assert b"/d: settings left out: ceilings" in cluster.dfs(*command).stderr, command
