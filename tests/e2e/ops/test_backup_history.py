"""Backups of versioned trees and of access keys: an S3 application goes on after a restore."""

import datetime
import json
import os
import shutil
import signal

import pytest

from e2e.harness import MIB, Cluster, error_of, random_bytes, stores, until, versions
from e2e.ops.test_backup import started
from e2e.ops.test_lost_chunks import lose

LARGE = random_bytes(MIB + 1)
DENIED = (403, "AccessDenied")


def in_days(days):
    return datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=days)


def put(s3, bucket, key, body, **fields):
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **fields).get("VersionId", "null")


def get(s3, bucket, key, **fields):
    return s3.get_object(Bucket=bucket, Key=key, **fields)["Body"].read()


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def history_of(s3, bucket):
    """Returns all that an application sees of the versions and markers of a bucket, from small pages."""
    seen = []
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 3})
    for page in pages:
        seen += page.get("DeleteMarkers", [])
        for listed in page.get("Versions", []):
            version = {"Bucket": bucket, "Key": listed["Key"], "VersionId": listed["VersionId"]}
            read = s3.get_object(**version)
            del read["ResponseMetadata"]
            read["Body"] = read["Body"].read()
            read["Tags"] = s3.get_object_tagging(**version)["TagSet"]
            read["Grants"] = s3.get_object_acl(**version)["Grants"]
            seen.append(listed | {"Read": read})
    return seen


def write_history(s3, bucket):
    """Fills a new bucket without Object Lock. Returns the ids of the versions of `doc`."""
    put(s3, bucket, "doc", b"before versioning")
    put(s3, bucket, "only-null", b"null")
    set_versioning(s3, bucket)
    ids = [put(s3, bucket, "doc", body, Tagging=f"n={len(body)}") for body in [b"erased", LARGE, b""]]
    s3.delete_object(Bucket=bucket, Key="doc", VersionId=ids.pop(0))
    s3.delete_object(Bucket=bucket, Key="doc")
    ids.append(put(s3, bucket, "doc", b"new", ACL="public-read", ContentType="a/b", Metadata={"m": "1"}))
    for key in ["gone/file", "taken"]:
        put(s3, bucket, key, LARGE)
        s3.delete_object(Bucket=bucket, Key=key)
    put(s3, bucket, "taken/by-a-directory", b"x")
    s3.delete_object(Bucket=bucket, Key="never-existed")
    return ids


@pytest.fixture(scope="module")
def own_cluster():
    """One node. Each backed-up directory becomes a shard, which would slow the shared cluster down."""
    with Cluster(os.environ["DFS"]) as cluster:
        cluster.start(nodes=1, env={"DFS_LOG_SEGMENT_SIZE": "2MiB", "DFS_CHUNK_SIZE": "1MiB"})
        yield cluster


class Bucket:
    """A bucket, a local repository for it, and the name of its copy."""

    def __init__(self, cluster, work):
        self.cluster = cluster
        self.s3 = cluster.s3()
        self.name = cluster.bucket()
        self.copy = f"{self.name}-copy"
        self.path = f"/s3/{self.name}"
        self.repository = work / "repository"

    def enable_object_lock(self):
        self.cluster.dfs("policy", "set", self.path, "--object-lock", "-y")

    def back_up(self, *args):
        result = self.cluster.dfs("--json", "backup", "create", *args, self.path, self.repository)
        return json.loads(result.stdout)

    def restore_args(self, *args, target=None):
        return ["backup", "restore", *args, self.repository, "latest", f"dfs:/s3/{target or self.copy}"]

    def restore(self, *args, status=0, **options):
        result = self.cluster.dfs(*self.restore_args(*args, **options), status=status)
        return (result.stdout + result.stderr).decode()

    def assert_copied(self):
        assert history_of(self.s3, self.copy) == history_of(self.s3, self.name)


@pytest.fixture
def source(own_cluster, tmp_path):
    return Bucket(own_cluster, tmp_path)


def test_versions_and_markers_come_back_with_their_ids(source):
    s3, copy = source.s3, source.copy
    large, empty, latest = write_history(s3, source.name)
    backup = source.back_up()
    assert (backup["old_versions"], backup["delete_markers"]) == (6, 3)
    source.cluster.dfs("backup", "prune", "--keep-last", "1", source.repository)
    source.cluster.dfs("backup", "verify", source.repository)
    source.restore("-a")
    source.assert_copied()
    assert source.cluster.raw("GET", f"/{copy}/doc", signed=False).body == b"new"
    assert "transferred 0B" in source.restore("-a")
    source.assert_copied()

    old = {"Bucket": copy, "Key": "doc", "VersionId": large}
    assert s3.put_object_tagging(**old, Tagging={"TagSet": []})["VersionId"] == large
    assert s3.copy_object(Bucket=copy, Key="again", CopySource=old)["CopySourceVersionId"] == large
    assert put(s3, copy, "doc", b"next") not in (large, empty, latest)
    assert s3.delete_object(**old)["VersionId"] == large
    assert error_of(s3.head_object, **old)[0] == 404
    marker = s3.list_object_versions(Bucket=copy, Prefix="gone/")["DeleteMarkers"][0]["VersionId"]
    removed = s3.delete_object(Bucket=copy, Key="gone/file", VersionId=marker)
    assert removed["DeleteMarker"]
    assert get(s3, copy, "gone/file") == LARGE
    source.cluster.dfs("fsck", "--quick")


@pytest.mark.slow
def test_an_incremental_backup_misses_no_change_of_history_or_of_a_lock(source):
    s3, name = source.s3, source.name
    source.enable_object_lock()
    keys = ["d/erased", "d/held", "d/gone", "d/same"]
    old = {key: {"Bucket": name, "Key": key, "VersionId": put(s3, name, key, b"old")} for key in keys}
    for key in keys:
        put(s3, name, key, b"new")
    s3.delete_object(Bucket=name, Key="d/gone")
    source.back_up()
    assert source.back_up()["fetched_bytes"] == 0
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(2)}
    for number, change in enumerate(
        [
            lambda: s3.delete_object(**old["d/erased"]),
            lambda: s3.put_object_legal_hold(**old["d/held"], LegalHold={"Status": "ON"}),
            lambda: s3.put_object_retention(**old["d/gone"], Retention=retention),
            lambda: s3.delete_object(Bucket=name, Key="d/gone"),
        ]
    ):
        change()
        assert source.back_up()["fetched_bytes"] <= len(b"oldnew")
        source.copy = f"{name}-copy-{number}"
        source.restore("-a")
        source.assert_copied()
    assert error_of(s3.delete_object, **old["d/held"] | {"Bucket": source.copy}) == DENIED


def test_a_backup_of_a_snapshot_has_the_history_of_that_time(source):
    s3, name, cluster = source.s3, source.name, source.cluster
    set_versioning(s3, name)
    keys = ["erased", "moved", "recreated", "removed", "d/written"]
    oldest = {key: put(s3, name, key, b"1") for key in keys}
    for key in keys:
        put(s3, name, key, b"2")
    s3.delete_object(Bucket=name, Key="recreated")
    cluster.dfs("snapshot", "create", source.path, "then")
    s3.delete_object(Bucket=name, Key="erased", VersionId=oldest["erased"])
    expected = history_of(s3, name)
    for key in ["recreated", "d/written", "new"]:
        put(s3, name, key, b"3")
    s3.delete_object(Bucket=name, Key="removed")
    cluster.dfs("mv", f"{source.path}/moved", f"{source.path}/elsewhere")
    cluster.dfs("mv", f"{source.path}/d", f"{source.path}/e")
    result = cluster.dfs("backup", "create", "--snapshot", "then", source.path, source.repository)
    assert "erased: the backup lacks 1 of its old versions" in result.stderr.decode()
    source.restore("-a")
    assert sorted(map(repr, history_of(s3, source.copy))) == sorted(map(repr, expected))


def test_a_part_of_a_versioned_tree_is_backed_up_with_its_history(source):
    write_history(source.s3, source.name)
    source.path += "/taken"
    put(source.s3, source.name, "taken/by-a-directory", b"y")
    assert source.back_up()["old_versions"] == 1
    local = source.repository.parent / "local"
    result = source.cluster.dfs("backup", "restore", "-a", source.repository, "latest", local)
    assert b"1 version history" in result.stdout
    assert (local / "by-a-directory").read_bytes() == b"y"


def test_an_old_version_is_no_more_open_than_in_the_source(source):
    cluster, path = source.cluster, source.path
    bob = cluster.login("bob")
    set_versioning(source.s3, source.name)

    def write(name, mode="644"):
        cluster.dfs("put", "--overwrite", "-", f"{path}/{name}", input=os.urandom(8))
        cluster.dfs("chmod", mode, f"{path}/{name}")

    write("replaced-in-private")
    write("replaced-in-private")
    cluster.dfs("chmod", "755", path)
    for name, mode in [("open", "644"), ("guarded", "600")]:
        write(name)
        write(name, mode)
        cluster.dfs("rm", f"{path}/{name}")
        write(name)
    source.back_up()
    source.restore("-a")
    for top in [path, f"/s3/{source.copy}"]:
        for name, status in [("open", 0), ("guarded", 5), ("replaced-in-private", 5)]:
            cluster.dfs(*bob, "cat", f"{top}/{name}")
            cluster.dfs(*bob, "cat", "--version", "1", f"{top}/{name}", status=status)


def test_a_restore_with_archive_completes_one_without(source):
    write_history(source.s3, source.name)
    source.back_up()
    assert "version histories" in source.restore()
    source.restore("-a")
    source.assert_copied()


@pytest.mark.slow
def test_a_later_backup_continues_the_restore_of_an_earlier_one(source):
    s3, name = source.s3, source.name
    write_history(s3, name)
    source.back_up()
    source.restore("-a")
    for key in ["doc", "doc", "gone/file"]:
        put(s3, name, key, b"later")
    s3.delete_object(Bucket=name, Key="only-null")
    source.cluster.dfs("ln", "-s", "doc", f"{source.path}/link")
    source.cluster.dfs("rm", f"{source.path}/link")
    set_versioning(s3, name, "Suspended")
    s3.delete_object(Bucket=name, Key="suspended")
    source.back_up()
    source.restore("-a")
    source.assert_copied()
    source.cluster.dfs("fsck", "--quick")

    # A backup of the copy has the same ids.
    source.cluster.dfs("backup", "create", f"/s3/{source.copy}", source.repository.with_name("second"))
    source.repository = source.repository.with_name("second")
    source.copy += "-of-copy"
    source.restore("-a")
    source.assert_copied()


def test_a_restore_in_place_brings_erased_versions_back(source):
    s3, name = source.s3, source.name
    set_versioning(s3, name)
    ids = [put(s3, name, "key", b"%d" % number, ContentType="a/b") for number in range(4)]
    source.back_up()
    for erased in [ids[1], ids[3]]:
        s3.delete_object(Bucket=name, Key="key", VersionId=erased)
    assert "--overwrite" in source.restore("-a", target=name, status=None)
    for _ in range(2):
        source.restore("-a", "--overwrite", target=name)
        assert len(versions(source.cluster, f"{source.path}/key")) == 5
    assert [get(s3, name, "key", VersionId=it) for it in ids] == [b"0", b"1", b"2", b"3"]
    assert get(s3, name, "key") == b"3"
    source.cluster.dfs("fsck", "--quick")


@pytest.mark.slow
def test_a_ceiling_binds_a_restored_retention_but_costs_no_version(source):
    s3, cluster = source.s3, source.cluster
    source.enable_object_lock()
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": in_days(30)}
    version = put(s3, source.name, "key", b"old", **lock)
    put(s3, source.name, "key", b"new")
    source.back_up()
    copy = f"/s3/{source.copy}"
    cluster.dfs("mkdir", copy)
    cluster.dfs("ceiling", "set", copy, "--max-retention", "1d")
    assert "version 1 is restored without its retention" in source.restore("-a", status=10)
    assert "ObjectLockMode" not in s3.head_object(Bucket=source.copy, Key="key", VersionId=version)
    cluster.dfs("ceiling", "set", copy, "--max-retention", "90d")
    source.restore("-a")
    source.assert_copied()


def test_an_object_without_versions_keeps_its_time_its_etag_and_its_public_acl(source):
    s3 = source.s3
    put(s3, source.name, "key", b"x", ACL="public-read")
    original = s3.head_object(Bucket=source.name, Key="key")
    source.back_up()
    later = original["LastModified"] + datetime.timedelta(seconds=1)
    until(lambda: datetime.datetime.now(datetime.UTC) > later, "the next second has begun")
    source.restore()
    source.restore("-a")
    copy = s3.head_object(Bucket=source.copy, Key="key")
    assert (copy["ETag"], copy["LastModified"]) == (original["ETag"], original["LastModified"])
    assert source.cluster.raw("GET", f"/{source.copy}/key", signed=False).status == 200


def test_keys_need_an_administrators_certificate_and_an_encrypted_repository(own_cluster, tmp_path):
    cluster = own_cluster
    create = ["backup", "create", "--keys"]
    cluster.dfs("backup", "keygen", tmp_path / "key")
    encrypted = [*create, "--key-file", tmp_path / "key"]
    assert b"encrypted" in cluster.dfs(*create, "/", tmp_path / "plain", status=2).stderr
    cluster.dfs(*encrypted, "/s3", tmp_path / "part", status=2)
    cluster.dfs("snapshot", "create", "/", "for-keys")
    by_ann = [*cluster.login("ann"), *encrypted, "--snapshot", "for-keys", "/", tmp_path / "ann"]
    assert b"only an administrator" in cluster.dfs(*by_ann, status=5).stderr


def test_a_restore_of_keys_says_that_the_backup_has_none(own_cluster, tmp_path):
    own_cluster.dfs("backup", "create", "/", tmp_path / "repository")
    restore = ["backup", "restore", "-n", "--accounts", tmp_path / "repository", "latest", "dfs:/"]
    assert b"no access keys" not in own_cluster.dfs(*restore).stderr
    assert b"the backup has no access keys" in own_cluster.dfs(*restore, "--keys").stderr


@pytest.mark.slow
def test_a_restore_gives_back_no_access_that_was_revoked(new_cluster, tmp_path):
    old, new = new_cluster(1), new_cluster(1)
    for user in ["app", "gone"]:
        old.dfs("user", "create", user)
    kept, leaked, of_gone = (old.key("--user", user).access_key for user in ["app", "app", "gone"])
    old.dfs("backup", "keygen", tmp_path / "key")
    repository = ["--key-file", tmp_path / "key", tmp_path / "repository"]
    first = old.json("backup", "create", "--keys", "/", *repository)["id"]
    restore = ["backup", "restore", "--accounts", *repository, first, "dfs:/"]

    def keys_after(cluster, *flags):
        cluster.dfs(*restore, *flags)
        listed = cluster.dfs("key", "ls").stdout.decode()
        return [key for key in [kept, leaked, of_gone] if key in listed]

    old.dfs("key", "rm", leaked)
    assert keys_after(old, "--keys") == [kept, of_gone]
    old.dfs("backup", "create", "--keys", "/", *repository)
    old.dfs("user", "rm", "--yes", "gone")
    old.dfs("backup", "create", "/", *repository)
    assert keys_after(new) == []
    assert keys_after(new, "--keys") == [kept]
    assert [it["name"] for it in new.json("user", "ls") if it["disabled"]] == ["gone"]


@pytest.mark.slow
def test_a_killed_restore_is_finished_without_duplicates(source):
    s3, name = source.s3, source.name
    set_versioning(s3, name)
    for number in range(24):
        put(s3, name, f"key-{number % 3}", random_bytes(300_000 if number % 2 else 50_000, number))
    s3.delete_object(Bucket=name, Key="key-0")
    source.back_up()

    def restored():
        if source.cluster.raw("HEAD", f"/{source.copy}").status != 200:
            return []
        return s3.list_object_versions(Bucket=source.copy).get("Versions", [])

    for count in range(1, 24, 5):
        with started(source.cluster, *source.restore_args("-a", "--bwlimit", "512KiB")):
            until(lambda count=count: len(restored()) >= count, "more versions are restored", interval=0.02)
        for version in restored():
            if version["IsLatest"]:
                latest = s3.head_object(Bucket=name, Key=version["Key"])
                assert version["VersionId"] == latest["VersionId"], "an old version is never current"
    source.restore("-a")
    source.assert_copied()


@pytest.mark.slow
def test_a_directory_that_is_swapped_during_a_restore_gets_no_version(source):
    cluster, copy = source.cluster, f"/s3/{source.copy}"
    bob = cluster.login("bob")
    set_versioning(source.s3, source.name)
    cluster.dfs("mkdir", f"{source.path}/private", copy)
    cluster.dfs("chmod", "700", f"{source.path}/private")
    cluster.dfs("chmod", "777", source.path, copy)
    for number in range(6):
        put(source.s3, source.name, f"private/{number}", os.urandom(400_000))
    source.back_up()
    with started(cluster, *source.restore_args("-a", "-j1", "--bwlimit", "400KiB")) as restore:
        until(lambda: cluster.dfs("stat", f"{copy}/private/0", status=None).returncode == 0, "it has begun")
        restore.send_signal(signal.SIGSTOP)
        cluster.dfs(*bob, "mv", f"{copy}/private", f"{copy}/moved")
        cluster.dfs(*bob, "mkdir", f"{copy}/private")
        restore.send_signal(signal.SIGCONT)
        status = restore.wait(60)
    assert (cluster.dfs("ls", f"{copy}/private").stdout, status) == (b"", 10)


@pytest.mark.slow
def test_histories_cross_child_shards_and_name_ranges(source):
    s3, name, cluster = source.s3, source.name, source.cluster
    write_history(s3, name)
    for number in range(1_100):
        s3.delete_object(Bucket=name, Key=f"m{number:04}")
    cluster.dfs("shard", "split", f"{source.path}/taken")
    cluster.dfs("shard", "split", source.path)
    cluster.dfs("shard", "split", source.path, "--at", "m0600")
    assert source.back_up()["delete_markers"] == 1_103
    cluster.dfs("mkdir", "-p", f"/s3/{source.copy}/taken")
    cluster.dfs("shard", "split", f"/s3/{source.copy}/taken")
    source.restore("-a")
    source.assert_copied()
    cluster.dfs("fsck", "--quick")


@pytest.mark.slow
def test_a_restore_sends_the_lost_chunks_of_old_and_locked_versions_again(new_cluster, tmp_path):
    source = Bucket(new_cluster(3), tmp_path)
    source.enable_object_lock()
    contents = [os.urandom(size) for size in [50_000, 600_000]]
    ids = [put(source.s3, source.name, "key", it, ObjectLockLegalHoldStatus="ON") for it in contents]
    source.back_up()
    source.cluster.wait_until_healthy()
    lose(source.cluster, *contents)
    source.restore("-a", target=source.name)
    assert [get(source.s3, source.name, "key", VersionId=it) for it in ids] == contents
    assert len(versions(source.cluster, f"{source.path}/key")) == 2


# --- The drill ---


def set_up_application(cluster):
    """Returns the key of an application that has filled its bucket `records`."""
    cluster.dfs("group", "create", "object-lock")
    key = cluster.key("--ttl", "30d", "--actions", "all", user="app")
    cluster.dfs("user", "set", "app", "--add-group", "object-lock")
    s3 = cluster.s3(key=key)
    bucket = {"Bucket": "records"}
    s3.create_bucket(**bucket)
    write_history(s3, "records")
    default = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": default}
    s3.put_object_lock_configuration(**bucket, ObjectLockConfiguration=lock)
    put(s3, "records", "ledger", b"2026", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=in_days(400))
    put(s3, "records", "ledger", LARGE, ObjectLockLegalHoldStatus="ON")
    put(s3, "records", "protected/key", b"x")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    deny["Resource"] = "arn:aws:s3:::records/protected/*"
    s3.put_bucket_policy(**bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    rule = {
        "ID": "old",
        "Status": "Enabled",
        "Filter": {},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 90},
    }
    s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    cluster.dfs("quota", "set", "/s3/records", "--bytes", "8MiB")
    cluster.dfs("snapshot", "schedule", "set", "/s3/records", "--every", "1d", "--keep", "7")
    return key


def service_of(cluster, key):
    s3 = cluster.s3(key=key)
    calls = [s3.get_bucket_versioning, s3.get_object_lock_configuration, s3.get_bucket_policy]
    calls.append(s3.get_bucket_lifecycle_configuration)
    documents = [call(Bucket="records") | {"ResponseMetadata": None} for call in calls]
    schedules = cluster.json("snapshot", "schedule", "ls", "/s3/records")["schedules"]
    keys = [it for it in cluster.json("key", "ls") if it["user"] == "app"]
    return history_of(s3, "records"), documents, [it["keep"] for it in schedules], keys


@pytest.mark.slow
def test_an_application_goes_on_after_all_nodes_were_erased(new_cluster, tmp_path):
    old = new_cluster(3)
    key = set_up_application(old)
    reader = old.key("--prefix", "/s3/records/ledger", "--read-only", "--user", "app")
    service = service_of(old, key)
    key_file = ["--key-file", tmp_path / "backup.key"]
    old.dfs("backup", "keygen", key_file[1])
    with stores.minio(tmp_path, "backups") as s3_env:
        old.env |= s3_env
        assert old.json("backup", "create", "--keys", *key_file, "/", "s3://backups/dfs")["keys"] == 3
        logs = [node.data / "audit/admin.log" for node in old.nodes]
        until(lambda: any(it.exists() and "key export" in it.read_text() for it in logs), "it is audited")
        for node in old.running:
            node.kill()
        for path in filter(os.path.isdir, old.dir.iterdir()):
            shutil.rmtree(path)

        new = new_cluster(3)
        new.env |= s3_env
        restore = ["backup", "restore", "-a", "--accounts", *key_file, "s3://backups/dfs", "latest", "dfs:/"]
        for _ in range(2):
            notes = new.dfs(*restore, "--keys").stderr.decode()
            assert f"restored access key {key.access_key} of app" in notes
            assert f"{old.admin_key.access_key} of admin, without its administrator's rights" in notes
            assert service_of(new, key) == service
        marked = [it for it in new.dfs("key", "ls").stdout.decode().splitlines() if "(not admin)" in it]
        assert old.admin_key.access_key in str(marked) and key.access_key not in str(marked)

    s3 = new.s3(node=1, key=key)
    held, retained = (
        {"Bucket": "records", "Key": "ledger", "VersionId": it["VersionId"]}
        for it in service[0]
        if it["Key"] == "ledger"
    )
    assert error_of(s3.delete_object, **retained, BypassGovernanceRetention=True) == DENIED
    assert error_of(s3.delete_object, **held, BypassGovernanceRetention=True) == DENIED
    s3.put_object_legal_hold(**held, LegalHold={"Status": "OFF"})
    assert error_of(s3.delete_object, Bucket="records", Key="protected/key") == DENIED
    put(s3, "records", "ledger", b"2027")
    assert s3.head_object(Bucket="records", Key="ledger")["ObjectLockMode"] == "GOVERNANCE"
    assert "Quota" in error_of(put, s3, "records", "huge", random_bytes(8 * MIB))[1]
    assert get(new.s3(key=reader), "records", "ledger", VersionId=retained["VersionId"]) == b"2026"
    assert error_of(put, new.s3(key=reader), "records", "ledger", b"") == DENIED
    assert error_of(get, new.s3(key=old.admin_key), "records", "ledger") == DENIED
    new.dfs("fsck")
