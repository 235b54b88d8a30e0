"""The commands that move, remove and copy trees, in and around versioned and locked trees."""

import json

import pytest

from e2e.harness import MIB, Shell, random_bytes, run, sh, versions

RETENTION = ["--object-lock", "--retain-for", "1h", "--retention-mode", "governance", "-y"]
NO_CHANGES = {"copied": 0, "updated": 0, "deleted": 0, "conflicts": 0, "failed": 0}.items()


@pytest.fixture
def v(cluster, directory):
    """A versioned directory in `directory`."""
    cluster.dfs("mkdir", f"{directory}/v")
    cluster.dfs("policy", "set", f"{directory}/v", "--versioning", "enabled")
    return f"{directory}/v"


def put(cluster, path, data=b"x", user=()):
    cluster.api("PUT", f"/v1/dirs{path.rpartition('/')[0]}?parents=true")
    cluster.dfs(*user, "put", "--overwrite", "-", path, input=data)


def read(cluster, path):
    response = cluster.api("GET", f"/v1/files{path}")
    return None if response.status == 404 else response.body


def kinds(cluster, path):
    return [it["kind"] for it in sorted(versions(cluster, path), key=lambda it: it["version"])]


def names(cluster, top):
    paths = cluster.dfs("find", top).stdout.decode().split()
    return sorted(filter(None, (path.removeprefix(top).strip("/") for path in paths)))


def assert_retained(cluster, *args):
    result = cluster.dfs("--json", *args, status=5)
    assert b'"retained"' in result.stdout + result.stderr


@pytest.mark.parametrize("is_split", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_mv_copies_a_file_with_its_attributes(cluster, directory, v, is_split):
    if is_split:
        cluster.dfs("shard", "split", v)
    outside, inside = f"{directory}/f", f"{v}/f"
    put(cluster, inside, b"old")
    put(cluster, outside, random_bytes(MIB))
    cluster.dfs("chmod", "4710", outside)
    cluster.dfs("xattr", "set", outside, "user.k", "value")
    before = cluster.json("stat", outside)
    assert cluster.dfs("mv", outside, inside, status=None).returncode != 0
    cluster.dfs("mv", "--if-match", cluster.json("stat", inside)["etag"], outside, inside)
    assert read(cluster, outside) is None
    assert cluster.api("POST", "/v1/rename", {"from": inside, "to": outside}).status == 200
    after = cluster.json("stat", outside)
    assert all(after[field] == before[field] for field in ["mode", "modified_ns", "uid", "gid", "hash"])
    assert cluster.dfs("xattr", "get", outside, "user.k").stdout.strip() == b"value"
    assert read(cluster, outside) == random_bytes(MIB)
    assert kinds(cluster, inside) == ["file", "delete_marker"] * 2

    cluster.dfs("mkdir", f"{directory}/d")
    assert b"dfs cp -r" in cluster.dfs("mv", f"{directory}/d", v, status=None).stderr
    cluster.dfs("policy", "set", v, *RETENTION)
    cluster.dfs("mv", outside, inside)
    cluster.dfs("policy", "set", f"{directory}/d", "--versioning", "enabled")
    for target in (outside, f"{directory}/d/f"):
        assert_retained(cluster, "mv", inside, target)


def test_mv_and_rm_happen_once_under_an_id(cluster, directory, v):
    for name, path, command in [
        ("mv", f"{directory}/f", ["--overwrite", f"{directory}/f", v]),
        ("rm", f"{v}/d/f", ["-r", f"{v}/d"]),
    ]:
        command = [name, "--op-id", f"{name}-{directory[1:]}", *command]
        put(cluster, path, b"first")
        first = cluster.json(*command)
        put(cluster, path, b"second")
        assert cluster.json(*command) == first
        assert read(cluster, path) == b"second"
    assert read(cluster, f"{v}/f") == b"first"
    status = json.dumps(cluster.json("op", "status", f"mv-{directory[1:]}"))
    assert cluster.json("stat", f"{v}/f")["etag"] in status


def test_a_moved_file_inherits_nothing_from_the_one_it_replaces(cluster, v):
    user = cluster.login("mover")
    cluster.dfs("chmod", "777", v)
    put(cluster, f"{v}/private", b"secret", user)
    cluster.dfs(*user, "chmod", "600", f"{v}/private")
    before = cluster.json("stat", f"{v}/private")
    put(cluster, f"{v}/shared")
    cluster.dfs("chmod", "666", f"{v}/shared")
    cluster.dfs(*user, "mv", "--overwrite", f"{v}/private", f"{v}/shared")
    after = cluster.json("stat", f"{v}/shared")
    assert (after["uid"], after["mode"]) == (before["uid"], before["mode"])

    put(cluster, f"{v}/foreign")
    cluster.dfs("group", "add", "movers")
    cluster.dfs("user", "set", "mover", "--add-group", "movers")
    cluster.dfs("chown", ":movers", f"{v}/foreign")
    cluster.dfs(*user, "mv", "--overwrite", f"{v}/foreign", f"{v}/shared")
    assert cluster.json("stat", f"{v}/shared").items() >= {"owner": "mover", "group": "movers"}.items()


def test_a_move_that_stores_chunks_again_needs_no_right_on_the_replaced_file(cluster, directory, v):
    user = cluster.login("uploader")
    data = random_bytes(5 * MIB)
    cluster.dfs("mkdir", "--mode", "777", f"{directory}/weak")
    cluster.dfs("policy", "set", f"{directory}/weak", "--replicas", "1", "--allow-lower-tolerance")
    cluster.dfs("chmod", "777", v)
    put(cluster, f"{directory}/weak/f", data, user)
    put(cluster, f"{v}/f")
    cluster.dfs(*user, "mv", "--overwrite", f"{directory}/weak/f", f"{v}/f")
    assert read(cluster, f"{v}/f") == data


def test_a_batch_copies_a_version_from_behind_a_marker(cluster, v):
    put(cluster, f"{v}/f", b"old")
    cluster.dfs("rm", f"{v}/f")
    copy = {"op": "cp", "from": f"{v}/f", "version": 1, "to": f"{v}/g"}
    response = cluster.api("POST", "/v1/batch", {"operations": [copy]})
    assert (response.status, read(cluster, f"{v}/g")) == (200, b"old"), response


def test_rm_r_leaves_markers_and_undelete_r_erases_them(cluster, v):
    put(cluster, f"{v}/d/e/f")
    cluster.dfs("mkdir", "-p", f"{v}/d/empty/too")
    before = names(cluster, v)
    assert cluster.dfs("rm", "-r", f"{v}/d").stderr == b""
    assert names(cluster, v) == []
    cluster.dfs("undelete", "-r", f"{v}/d")
    assert names(cluster, v) == before
    for status in (200, 404):
        assert cluster.api("DELETE", f"/v1/dirs{v}/d/e?recursive=true").status == status
    assert kinds(cluster, f"{v}/d/e/f") == ["file", "delete_marker"]


@pytest.mark.parametrize("is_split", [False, True])
def test_a_purge_that_walks_erases_markers_but_nothing_beside_a_lock(cluster, v, is_split):
    user = cluster.login("mover")
    cluster.dfs("policy", "set", v, "--object-lock", "-y")
    cluster.dfs("chmod", "777", v)
    cluster.dfs(*user, "mkdir", f"{v}/d")
    cluster.api("PUT", f"/v1/dirs{v}/d/foreign?mode=777")
    for name in ["foreign/held", "free", "gone", "foreign/gone"]:
        put(cluster, f"{v}/d/{name}", user=user)
    cluster.dfs("rm", f"{v}/d/gone", f"{v}/d/foreign/gone")
    cluster.dfs("retention", "hold", f"{v}/d/foreign/held")
    if is_split:
        cluster.dfs("shard", "split", f"{v}/d/foreign")
    for identity in ([], user):
        assert_retained(cluster, *identity, "rm", "-r", "--purge", f"{v}/d")
    assert names(cluster, f"{v}/d") == ["foreign", "foreign/held", "free"]
    cluster.dfs("retention", "release", f"{v}/d/foreign/held")
    cluster.dfs(*user, "rm", "-r", "--purge", f"{v}/d")
    assert names(cluster, v) == []


@pytest.mark.slow
def test_more_markers_than_a_page_in_a_child_shard(cluster, v, tmp_path):
    sh("mkdir e; cd e; seq 4200 | xargs touch", cwd=tmp_path)
    cluster.dfs("sync", tmp_path, f"dfs:{v}/d")
    cluster.dfs("shard", "split", f"{v}/d/e")
    cluster.dfs("rm", "-r", f"{v}/d")
    assert names(cluster, v) == []
    cluster.dfs("df")
    cluster.dfs("fsck")
    cluster.dfs("undelete", "-r", v)
    assert len(names(cluster, f"{v}/d/e")) == 4200


def test_sync_leaves_only_a_directory_that_cannot_be_hidden(cluster, v, tmp_path):
    sync = ["sync", "--delete", tmp_path, f"dfs:{v}"]
    sh("mkdir -p d/e g h; touch d/e/f g/f h/f k", cwd=tmp_path)
    cluster.dfs(*sync)
    cluster.dfs("policy", "set", f"{v}/d/e", "--object-lock", "-y")
    sh("rm -r d g h k; mkdir k; touch g", cwd=tmp_path)
    assert cluster.json(*sync)["deleted"] == 6
    assert names(cluster, v) == ["d", "d/e", "g", "k"]
    assert cluster.json(*sync).items() >= NO_CHANGES
    (tmp_path / "d").touch()
    assert b"delete markers" in cluster.dfs(*sync, status=10).stderr
    cluster.dfs("mv", f"{v}/d", f"{v}/old")
    assert cluster.json(*sync)["copied"] == 1


def test_a_rollback_keeps_the_history_and_the_setting(cluster, v):
    put(cluster, f"{v}/f", b"old")
    cluster.dfs("snapshot", "create", v, "s")
    cluster.dfs("policy", "set", v, *RETENTION)
    put(cluster, f"{v}/f", b"new")
    put(cluster, f"{v}/d/e/g")
    rollback = ["snapshot", "rollback", v, "s"]
    cluster.dfs(*rollback, "-y")
    assert (names(cluster, v), read(cluster, f"{v}/f")) == (["f"], b"old")
    assert kinds(cluster, f"{v}/f") == ["file"] * 3
    assert cluster.json(*rollback, "--dry-run").items() >= NO_CHANGES
    assert b"/v/d" not in cluster.dfs("snapshot", "diff", v, "s").stdout
    cluster.dfs("snapshot", "clone", v, "s", f"{v}/clone")
    assert names(cluster, v) == ["clone", "clone/f", "f"]
    assert_retained(cluster, "rm", "--purge", f"{v}/clone/f")

    cluster.dfs("rm", f"{v}/f")
    put(cluster, f"{v}/f/g")
    cluster.dfs(*rollback, "-y")
    assert (read(cluster, f"{v}/f"), kinds(cluster, f"{v}/f/g")) == (b"old", ["file", "delete_marker"])


@pytest.mark.slow
def test_only_a_restore_with_archive_carries_the_setting_or_a_lock(cluster, directory, v, tmp_path):
    cluster.dfs("policy", "set", v, *RETENTION)
    put(cluster, f"{v}/f")
    cluster.dfs("snapshot", "create", v, "s")
    cluster.dfs("backup", "create", v, tmp_path / "repo")
    cluster.dfs("cp", "-ra", v, f"{directory}/cp")
    cluster.dfs("snapshot", "clone", v, "s", f"{directory}/clone")
    cluster.dfs("backup", "restore", tmp_path / "repo", "latest", f"dfs:{directory}/restore")
    for _ in range(2):
        cluster.dfs("mirror", "--to", cluster.login("admin")[1], v, f"{directory}/mirror")
    for copy in ["cp", "clone", "restore", "mirror"]:
        assert b'"enabled"' not in cluster.dfs("--json", "policy", "get", f"{directory}/{copy}").stdout
        cluster.dfs("rm", "--purge", f"{directory}/{copy}/f")
    for _ in range(2):
        cluster.dfs("backup", "restore", "-a", tmp_path / "repo", "latest", f"dfs:{v}/again")
    assert kinds(cluster, f"{v}/again/f") == ["file"]
    cluster.dfs("backup", "restore", "-a", tmp_path / "repo", "latest", f"dfs:{directory}/archive")
    assert_retained(cluster, "rm", "--purge", f"{directory}/archive/f")


@pytest.mark.slow
def test_a_mirror_into_a_locked_tree(cluster, directory, v):
    cluster.dfs("policy", "set", v, *RETENTION)
    mirror = ["mirror", "--to", cluster.login("admin")[1], f"{directory}/source", v]
    put(cluster, f"{directory}/source/d/e/f", random_bytes(MIB))
    cluster.dfs(*mirror)
    cluster.dfs("rm", "-r", f"{directory}/source/d")
    cluster.dfs(*mirror)
    assert cluster.json(*mirror).items() >= NO_CHANGES
    put(cluster, f"{directory}/source/d/g")
    cluster.dfs(*mirror)
    assert names(cluster, v) == ["d", "d/g"]
    assert_retained(cluster, "rm", "--purge", f"{v}/d/e/f")


@pytest.mark.slow
def test_an_import_into_a_locked_tree(cluster, s3, bucket, v, tmp_path):
    cluster.dfs("policy", "set", v, *RETENTION)
    env = Shell(cluster, tmp_path).env | cluster.env

    def sync():
        command = cluster.command("--json", "sync", "--delete", f"s3://{bucket}", f"dfs:{v}")
        return json.loads(run(*command, env=env).stdout)

    s3.put_object(Bucket=bucket, Key="d/k", Body=b"x")
    assert sync()["copied"] == 1
    assert sync().items() >= NO_CHANGES
    s3.delete_object(Bucket=bucket, Key="d/k")
    assert sync()["deleted"] == 1
    assert sync().items() >= NO_CHANGES
    assert_retained(cluster, "rm", "--purge", f"{v}/d/k")


def test_policy_apply_skips_locked_versions_without_a_transfer(cluster, v):
    put(cluster, f"{v}/free", random_bytes(MIB, 1))
    cluster.dfs("policy", "set", v, *RETENTION)
    put(cluster, f"{v}/retained", random_bytes(MIB, 2))
    cluster.dfs("policy", "set", v, "--compress")
    for flags in (["--dry-run"], []):
        report = cluster.json("policy", "apply", "--compress", v, *flags)
        assert report.items() >= {"rewritten": 1, "skipped": 1, "bytes": MIB}.items()


def test_appends_watches_and_locks(cluster, v):
    revision = cluster.api("GET", f"/v1/dirs{v}").json()["revision"]
    put(cluster, f"{v}/f", b"1\n")
    cluster.dfs("append", "-", f"{v}/f", input=b"2\n")
    cluster.dfs("rm", f"{v}/f")
    cluster.dfs("append", "-", f"{v}/f", input=b"3\n")
    assert read(cluster, f"{v}/f") == b"3\n"
    events = cluster.dfs("--json", "watch", v, "--from", revision, "--limit", 4).stdout.splitlines()
    assert [json.loads(it)["kind"] for it in events] == ["create", "update", "remove", "create"]

    put(cluster, f"{v}/new")
    token = cluster.api("POST", f"/v1/locks{v}/f").json()["token"]
    cluster.dfs("mv", "--overwrite", f"{v}/new", f"{v}/f", status=7)
    cluster.dfs("mv", "--overwrite", "--lock-token", token, f"{v}/new", f"{v}/f")
