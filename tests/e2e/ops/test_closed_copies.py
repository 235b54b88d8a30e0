"""A copy is never more open than its source: lost groups, later Deny statements, and stale settings."""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from e2e.harness import Cluster, until

pytestmark = pytest.mark.slow

OTHER_ID = 65534
# The modes of a source, and those of a copy that lacks its group.
MODES = {"private": ("0640", "0600"), "shared": ("0664", "0644"), "shut-out": ("0604", "0600")}

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def sites():
    with Cluster(os.environ["DFS"]) as one, Cluster(os.environ["DFS"]) as other:
        for cluster in (one, other):
            cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
            cluster.start(1)
        one.dfs("user", "create", "ann", "--group", "staff", "--group", "dev")
        one.dfs("group", "create", "hr")
        yield one, other


@pytest.fixture
def top(sites):
    path = f"/tree-{next(_numbers)}"
    sites[0].dfs("mkdir", path)
    return path


def run(cluster, top, commands, *user, status=0):
    """Runs commands in which @ stands for `top`, and returns the standard error of the last."""
    for command in commands.split(";"):
        result = cluster.dfs(*user, *command.replace("@", top).split(), input=b"text", status=status)
    return result.stderr.decode()


def mode_and_group(cluster, path):
    info = cluster.json("stat", path)
    return info["mode"], info["group"]


def put_group_files(cluster, top):
    """Gives Ann files of a group that she is not in, and `of-GROUP` for each of her own."""
    files = [(name, mode, "hr") for name, (mode, _) in MODES.items()]
    for name, mode, group in [*files, ("of-dev", "640", "dev"), ("of-staff", "640", "staff")]:
        run(cluster, f"{top}/d/{name}", f"put -p - @; chown ann:{group} @; chmod {mode} @")
    run(cluster, top, "chown ann:staff @ @/d")


@pytest.mark.parametrize("verb", ["cp -r", "cp", "clone", "restore", "restore versions"])
def test_the_rights_of_a_group_do_not_pass_to_another(verb, sites, top, tmp_path):
    here, _ = sites
    if verb == "restore versions":
        run(here, top, "policy set -y @ --versioning enabled")
    put_group_files(here, top)
    files = " ".join(f"@/d/{name}" for name in [*MODES, "of-dev"])
    restore = f"backup restore -a {tmp_path}/repo latest dfs:@/copy"
    commands = {
        "cp -r": "cp -r -a @/d @/copy",
        "cp": f"mkdir @/copy; cp -a {files} @/copy/",
        "clone": "snapshot create @/d one; snapshot clone @/d one @/copy",
    }.get(verb, f"backup create @/d {tmp_path}/repo; {restore}; {restore}")
    run(here, top, commands, *here.login("ann"))
    for name, (_, mode) in MODES.items():
        assert mode_and_group(here, f"{top}/copy/{name}") == (mode, "staff")
    assert mode_and_group(here, f"{top}/copy/of-dev") == ("0640", "dev")


def test_a_move_that_copies_gives_no_rights_to_another_group(sites, top):
    here, _ = sites
    run(here, top, "mkdir @/d; policy set -y @/d --versioning enabled")
    put_group_files(here, top)
    run(here, top, "mv @/d/private @/d/of-dev @/", *here.login("ann"))
    assert mode_and_group(here, f"{top}/private") == ("0600", "staff")
    assert mode_and_group(here, f"{top}/of-dev") == ("0640", "dev")


@pytest.mark.skipif(os.geteuid() != 0, reason="it changes the group of local files")
@pytest.mark.parametrize("verb", ["put -r -a", "sync -a"])
def test_an_upload_gives_only_the_rights_of_the_users_own_group(verb, sites, top, tmp_path):
    here, _ = sites
    for name, group in [("own", os.getegid()), ("foreign", OTHER_ID)]:
        (tmp_path / name).write_text("text")
        (tmp_path / name).chmod(0o640)
        os.chown(tmp_path / name, -1, group)
    run(here, top, "chown ann @")
    run(here, top, f"{verb} {tmp_path} dfs:@/copy", *here.login("ann"))
    assert mode_and_group(here, f"{top}/copy/own") == ("0640", "staff")
    assert mode_and_group(here, f"{top}/copy/foreign") == ("0600", "staff")


@contextlib.contextmanager
def other_local_user(cluster, top):
    """Yields that user's home directory, and a function that runs a command there as Ann."""
    if os.geteuid() != 0:
        pytest.skip("it runs dfs as another local user")
    with tempfile.TemporaryDirectory() as home:
        binary = shutil.copy(cluster.binary, home)
        identity = shutil.copy(cluster.login("ann")[1], home)
        for path in [home, identity]:
            os.chown(path, OTHER_ID, OTHER_ID)

        def dfs(command):
            args = [binary, "--json", "--identity", identity, *command.replace("@", top).split()]
            user = {"user": OTHER_ID, "group": OTHER_ID, "extra_groups": [], "env": {"HOME": home}}
            return subprocess.run(args, cwd=home, stdout=subprocess.PIPE, check=True, **user).stdout

        yield home, dfs


@pytest.mark.parametrize("verb", ["get", "sync", "restore"])
def test_a_download_gives_only_the_rights_of_the_users_own_group(verb, sites, top):
    here, _ = sites
    put_group_files(here, top)
    with other_local_user(here, top) as (home, dfs):
        if verb == "restore":
            dfs("backup create @/d repo")
        commands = {"get": "get -r -a @/d copy", "sync": "sync -a dfs:@/d copy"}
        command = commands.get(verb, "backup restore -a repo latest copy")
        dfs(command)
        again = dfs(command)
        assert verb != "sync" or json.loads(again)["updated"] == 0, again
        modes = {it.name: f"{it.stat().st_mode & 0o777:04o}" for it in Path(home, "copy").iterdir()}
    expected = {name: mode for name, (_, mode) in MODES.items()}
    assert modes == expected | {"of-dev": "0600", "of-staff": "0600" if verb == "restore" else "0640"}


def set_policy(cluster, bucket, effect, principal):
    statement = {"Effect": effect, "Principal": principal, "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    cluster.s3().put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


@pytest.mark.parametrize("verb", ["cp", "clone", "restore"])
@pytest.mark.parametrize("case", ["own snapshot", "nested", "recreated", "recreated, top of the copy"])
def test_the_copy_of_a_snapshot_stays_closed_if_a_deny_was_added_later(verb, case, sites, top, tmp_path):
    here, _ = sites
    is_nested = case != "own snapshot"
    bob = here.login("bob")
    bucket = here.bucket()
    source, file = ("/s3", f"{bucket}/f") if is_nested else (f"/s3/{bucket}", "f")
    name = top[1:]
    run(here, f"/s3/{bucket}", f"put - @/f; chmod -R 755 @; snapshot create {source} {name}")
    if case.startswith("recreated"):
        here.dfs("rm", "-r", f"/s3/{bucket}")
        here.s3().create_bucket(Bucket=bucket)
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    here.dfs(*bob, "cat", f"{source}/.snap/{name}/{file}", status=5)
    if verb == "restore":
        run(here, top, f"backup create --snapshot {name} {source} {tmp_path}/repo")
    command = {
        "cp": f"cp -r {source}/.snap/{name} @/copy",
        "clone": f"snapshot clone {source} {name} @/copy",
        "restore": f"backup restore -a {tmp_path}/repo latest dfs:@/copy",
    }[verb]
    if case.endswith("top of the copy"):
        command = command.replace(f"/.snap/{name}", f"/.snap/{name}/{bucket}")
        command = command.replace("restore -a", f"restore -a --path /{bucket}")
        file = file if verb == "clone" else "f"
    said = run(here, top, command, status=None)
    [copy] = [it for it in here.dfs("find", top).stdout.decode().split() if it.endswith(f"/{file}")]
    here.dfs(*bob, "cat", copy, status=5)
    assert "after the snapshot" in said
    if not is_nested:
        # A rollback is meant to undo a later policy.
        run(here, source, f"snapshot rollback --yes @ {name}")
        here.dfs(*bob, "cat", f"{source}/f")
    here.s3().delete_bucket_policy(Bucket=bucket)


def open_bucket(cluster):
    """Returns the name and the path of a new bucket in which everyone may read `d/f`."""
    bucket = cluster.bucket()
    run(cluster, f"/s3/{bucket}", "put -p - @/d/f; chmod -R 755 @")
    return bucket, f"/s3/{bucket}"


def test_an_incremental_backup_has_a_deny_that_is_later_than_its_snapshot(sites, top, tmp_path):
    here, _ = sites
    bob = here.login("bob")
    bucket, _ = open_bucket(here)
    first, second = f"{top[1:]}-1", f"{top[1:]}-2"
    backup = f"backup create /s3 {tmp_path}/repo --snapshot"
    run(here, top, f"snapshot create /s3 {first}; {backup} {first}; snapshot create /s3 {second}")
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    run(here, top, f"{backup} {second}")
    run(here, top, f"backup restore -a {tmp_path}/repo latest dfs:@/copy", status=10)
    assert here.dfs("cat", f"{top}/copy/{bucket}/d/f").stdout == b"text"
    here.dfs(*bob, "cat", f"{top}/copy/{bucket}/d/f", status=5)
    here.s3().delete_bucket_policy(Bucket=bucket)


def test_a_policy_of_the_target_without_a_deny_does_not_replace_a_later_one(sites, top, tmp_path):
    here, _ = sites
    bob = here.login("bob")
    bucket, source = open_bucket(here)
    run(here, source, "snapshot create @ one")
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    run(here, source, f"backup create --snapshot one @ {tmp_path}/repo")
    here.s3().delete_bucket_policy(Bucket=bucket)
    target = here.bucket()
    set_policy(here, target, "Allow", {"AWS": "ann"})
    here.dfs("chmod", "755", f"/s3/{target}")
    run(here, f"/s3/{target}", f"backup restore -a {tmp_path}/repo latest dfs:@", status=10)
    here.dfs(*bob, "cat", f"/s3/{target}/d/f", status=5)


@pytest.mark.parametrize("verb", ["cp", "clone"])
def test_the_copy_of_a_part_of_a_bucket_stays_closed_if_a_deny_covers_it(verb, sites, top):
    here, _ = sites
    bob = here.login("bob")
    bucket, source = open_bucket(here)
    run(here, source, "snapshot create @/d one")
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    command = {
        "cp": f"cp -r {source}/d @/copy",
        "clone": f"snapshot clone {source}/d one @/copy",
    }[verb]
    assert "only its owner gets access" in run(here, top, command)
    assert here.dfs("cat", f"{top}/copy/f").stdout == b"text"
    here.dfs(*bob, "cat", f"{top}/copy/f", status=5)
    here.s3().delete_bucket_policy(Bucket=bucket)


@pytest.mark.parametrize("command", ["get -r @/d .", "get -r -a @/d .", "sync -a dfs:@/d d"])
def test_a_download_that_a_deny_covers_stays_closed_although_it_lacks_its_group(command, sites):
    here, _ = sites
    bucket, source = open_bucket(here)
    here.login("bob")
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    with other_local_user(here, source) as (home, dfs):
        for _ in range(2):
            dfs(command)
            assert Path(home, "d").stat().st_mode & 0o777 == 0o700
    here.s3().delete_bucket_policy(Bucket=bucket)


@pytest.mark.parametrize("verb", ["get", "cp"])
def test_nothing_that_a_deny_covers_is_copied_into_an_open_directory(verb, sites, top, tmp_path):
    here, _ = sites
    here.login("bob")
    bucket, source = open_bucket(here)
    set_policy(here, bucket, "Deny", {"AWS": "bob"})
    (tmp_path / "d").mkdir()
    run(here, top, "mkdir @/d")
    for mode, status, names in [(0o775, 1, []), (0o700, 0, ["f"])]:
        (tmp_path / "d").chmod(mode)
        run(here, top, f"chmod {mode:o} @/d")
        if verb == "get":
            said = run(here, top, f"get -r {source}/d {tmp_path}/", status=status)
            assert os.listdir(tmp_path / "d") == names
        else:
            said = run(here, top, f"cp -r {source}/d @/", status=status)
            assert here.dfs("ls", f"{top}/d").stdout.decode().split() == names
        assert ("other users have access to it" in said) == (not names)
    here.s3().delete_bucket_policy(Bucket=bucket)


def test_a_stale_get_needs_no_quorum_to_see_a_deny(new_cluster, tmp_path):
    cluster = new_cluster(3)
    cluster.login("bob")
    bucket, source = open_bucket(cluster)
    set_policy(cluster, bucket, "Deny", {"AWS": "bob"})
    cluster.dfs("mkdir", f"{source}/last")
    stale = ["--cluster", cluster.nodes[0].listen, "--read", "stale"]
    until(lambda: cluster.dfs("stat", *stale, f"{source}/last", status=None).returncode == 0, "it has all")
    for node in cluster.nodes[1:]:
        node.kill()
    for name, path in [("bucket", source), ("part", f"{source}/d")]:
        cluster.dfs("get", "-r", *stale, path, tmp_path / name)
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o700
        assert [it.read_text() for it in (tmp_path / name).rglob("f")] == ["text"]


def test_a_mirror_clears_what_one_partial_run_has_set_and_later_ones_have_left(new_cluster):
    here, there = new_cluster(1), new_cluster(1)
    bucket = here.bucket()
    top = f"/s3/{bucket}"
    mirror = f"mirror --to {there.nodes[0].data / 'admin.dfs'} /s3 /s3"
    run(here, top, f"user create late; put - @/f; chmod 600 @/f; mkdir @/d; {mirror}")
    set_policy(here, bucket, "Allow", "*")
    run(here, top, "quota set @/d --entries 5; put - @/g; chown late @/g")
    run(here, top, mirror, status=10)
    run(there, top, "quota set @ --entries 77")
    assert there.raw("GET", f"/{bucket}/f", signed=False).status == 200

    here.s3().delete_bucket_policy(Bucket=bucket)
    run(here, top, "quota rm @/d; acl set user:late:r @")
    for _ in range(3):
        run(here, top, mirror, status=10)
    # Those of the last complete run, of the run that has set the settings, and of the last one.
    assert len(here.json("snapshot", "ls", "/s3")["snapshots"]) <= 3
    there.dfs("user", "create", "late")
    run(here, top, mirror)
    assert there.raw("GET", f"/{bucket}/f", signed=False).status == 403
    assert [it["max_entries"] for it in there.json("quota", "get", f"{top}/d")["quotas"]] == [77]
    assert len(here.json("snapshot", "ls", "/s3")["snapshots"]) == 1


def test_a_mirror_clears_a_setting_although_no_run_was_complete(new_cluster):
    here, there = new_cluster(1), new_cluster(1)
    mirror = f"mirror --to {there.nodes[0].data / 'admin.dfs'} @ @"
    run(here, "/top", "user create late; mkdir -p @/d; quota set @/d --entries 5; put - @/g; chown late @/g")
    run(here, "/top", mirror, status=10)
    assert len(there.json("quota", "get", "/top/d")["quotas"]) == 1
    there.dfs("user", "create", "late")
    run(here, "/top", f"quota rm @/d; {mirror}")
    assert there.json("quota", "get", "/top/d")["quotas"] == []


def test_a_mirror_clears_the_setting_of_a_directory_that_is_renamed_between_partial_runs(new_cluster):
    here, there = new_cluster(1), new_cluster(1)
    mirror = f"mirror --to {there.nodes[0].data / 'admin.dfs'} @ @"
    run(here, "/top", f"user create late; mkdir -p @/a; {mirror}; put - @/g; chown late @/g")
    for change in ["mv @/a @/b; quota set @/b --entries 5", "quota rm @/b; acl set user:late:r @/b"]:
        run(here, "/top", change)
        run(here, "/top", mirror, status=10)
    run(here, "/top", "mv @/b @/c")
    run(here, "/top", mirror, status=10)
    there.dfs("user", "create", "late")
    run(here, "/top", mirror)
    assert there.json("quota", "get", "/top/c")["quotas"] == []


def test_a_restore_and_a_rollback_raise_no_ceiling(sites, top, tmp_path):
    here, _ = sites
    run(here, top, "ceiling set @ --max-retention 100d; snapshot create @ one")
    run(here, top, f"backup create @ {tmp_path}/repo; ceiling set @ --max-retention 1d")
    for command in [f"backup restore -a {tmp_path}/repo latest dfs:@", "snapshot rollback --yes @ one"]:
        said = run(here, top, command)
        assert here.json("ceiling", "get", top)["policy"]["max_retention_ms"]["value"] == 86_400_000
        assert "settings left out: ceilings" in said
