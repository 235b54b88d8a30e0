"""Versioned buckets: ids, delete markers, suspension and listings."""

import pytest

from e2e.harness import MIB, error_of, keys_of, random_bytes

from .test_forms import post, sign
from .test_policy import start_upload

NO_KEY = (404, "NoSuchKey")
FAILED = (412, "PreconditionFailed")


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def listed(cluster, bucket, query=""):
    """Returns the element's name, the key and the id of each version, in the order of the XML."""
    root = cluster.raw("GET", f"/{bucket}?versions{query}").xml()
    assert root.tag == "ListVersionsResult"
    return [(it.tag, it.findtext("Key"), it.findtext("VersionId")) for it in root if it.findtext("Key")]


def read(s3, key, **options):
    return s3.get_object(**key, **options)["Body"].read()


@pytest.fixture
def key(s3, bucket):
    """The arguments for the key `k`. It enables versioning for `bucket`."""
    set_versioning(s3, bucket)
    return {"Bucket": bucket, "Key": "k"}


def test_a_configuration_that_cannot_be_enforced_changes_nothing(cluster, s3, bucket):
    enabled = "<Status>Enabled</Status>"
    for xml, status in [
        (f"{enabled}<MfaDelete>Enabled</MfaDelete>", 501),
        (f"{enabled}<ExcludeFolders>true</ExcludeFolders>", 400),
        ("<Status>Off</Status>", 400),
    ]:
        body = f"<VersioningConfiguration>{xml}</VersioningConfiguration>".encode()
        assert cluster.raw("PUT", f"/{bucket}?versioning", body).status == status
    for options in [["--read-only"], ["--prefix", f"/s3/{bucket}/d"]]:
        assert error_of(set_versioning, cluster.s3(0, cluster.key(*options)), bucket)[0] == 403
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    assert error_of(set_versioning, s3, "no-such-bucket") == (404, "NoSuchBucket")


def test_without_versioning_the_id_null_moves_the_object_to_the_trash(cluster, s3, bucket):
    key = {"Bucket": bucket, "Key": "k"}
    for body in [b"1", b"2"]:
        assert "VersionId" not in s3.put_object(**key, Body=body)
    assert "DeleteMarker" not in s3.delete_object(**key, VersionId="null")
    assert listed(cluster, bucket) == []
    cluster.dfs("undelete", f"/s3/{bucket}/k")
    assert read(s3, key) == b"2"


def test_every_write_returns_its_id_and_the_last_commit_is_the_latest(cluster, s3, bucket, key):
    upload, large = start_upload(s3, bucket, "k"), random_bytes(MIB)
    ids = [s3.put_object(**key, Body=large)["VersionId"]]
    ids.append(post(cluster, bucket, sign(cluster, bucket)).headers["x-amz-version-id"])
    copy = s3.copy_object(**key, CopySource=key | {"VersionId": ids[0]})
    assert copy["CopySourceVersionId"] == ids[0]
    ids += [copy["VersionId"], s3.complete_multipart_upload(**upload)["VersionId"]]
    assert s3.complete_multipart_upload(**upload)["VersionId"] == ids[3] == s3.head_object(**key)["VersionId"]
    assert listed(cluster, bucket) == [("Version", "k", it) for it in reversed(ids)]
    assert [read(s3, key, VersionId=it) for it in ids] == [large, b"abc", large, b"part"]
    assert s3.copy_object(Bucket=bucket, Key="c", CopySource=key)["CopySourceVersionId"] == ids[3]


def test_each_delete_adds_a_marker_and_the_listing_interleaves_them(cluster, s3, bucket, key):
    expected = []
    for name in ["z/never", "k"]:
        for tag in ["DeleteMarker", "Version", "DeleteMarker", "DeleteMarker"]:
            change = s3.put_object if tag == "Version" else s3.delete_object
            expected.insert(0, (tag, name, change(Bucket=bucket, Key=name)["VersionId"]))
    assert listed(cluster, bucket) == expected
    assert error_of(s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
    objects = [{"Key": name, "VersionId": version} for _, name, version in expected]
    deleted = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})["Deleted"]
    assert ["DeleteMarker" in it for it in deleted] == [it[0] == "DeleteMarker" for it in expected]
    s3.delete_bucket(Bucket=bucket)


def test_a_marker_is_404_or_by_its_id_405(cluster, s3, bucket, key):
    s3.put_object(**key, Body=b"kept")
    marker = s3.delete_object(**key)["VersionId"]
    for method in ["GET", "HEAD"]:
        for query, status in [("", 404), (f"?versionId={marker}", 405)]:
            got = cluster.raw(method, f"/{bucket}/k{query}")
            names = ["x-amz-delete-marker", "x-amz-version-id", "content-type"]
            assert [got.status, *map(got.headers.get, names)] == [status, "true", marker, "application/xml"]
    assert cluster.raw("GET", f"/{bucket}/never").headers["x-amz-delete-marker"] == "false"
    assert error_of(s3.copy_object, **key, CopySource=key | {"VersionId": marker}) == (400, "InvalidRequest")
    assert s3.delete_object(**key, VersionId=marker)["DeleteMarker"]
    assert read(s3, key) == b"kept"


def test_conditions_take_a_marker_for_a_missing_key(s3, key):
    first = s3.put_object(**key, Body=b"1")
    assert error_of(s3.delete_object, **key, IfMatch="other") == FAILED
    assert s3.delete_object(**key, IfMatch=first["ETag"])["DeleteMarker"]
    assert error_of(s3.put_object, **key, IfMatch=first["ETag"]) == NO_KEY
    second = s3.put_object(**key, Body=b"22", IfNoneMatch="*")
    old = key | {"VersionId": first["VersionId"]}
    assert error_of(s3.delete_object, **old, IfMatch=second["ETag"]) == FAILED
    assert error_of(s3.delete_object, **old, IfMatchSize=2) == FAILED
    s3.delete_object(**old, IfMatchSize=1)
    assert error_of(read, s3, old) == (404, "NoSuchVersion")


def test_suspension_replaces_only_the_version_null(cluster, s3, bucket):
    key = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**key, Body=b"before")
    set_versioning(s3, bucket)
    kept = ("Version", "k", s3.put_object(**key)["VersionId"])
    assert read(s3, key, VersionId="null") == b"before"
    set_versioning(s3, bucket, "Suspended")
    s3.put_object(**key)
    assert listed(cluster, bucket) == [("Version", "k", "null"), kept]
    assert s3.delete_object(**key)["VersionId"] == "null"
    assert listed(cluster, bucket) == [("DeleteMarker", "k", "null"), kept]
    for _ in range(2):
        assert listed(cluster, bucket, "&key-marker=k&version-id-marker=null") == [kept]
        s3.delete_object(**key, VersionId="null")
    assert listed(cluster, bucket) == [kept]


def test_a_directory_key_is_never_versioned(cluster, s3, bucket, key):
    for options in [{}, {"VersionId": "null"}]:
        for _ in range(2):
            assert "VersionId" not in s3.put_object(Bucket=bucket, Key="d/")
        assert listed(cluster, bucket) == [("Version", "d/", "null")]
        s3.delete_object(Bucket=bucket, Key="d/", **options)
        assert listed(cluster, bucket) == []


def test_history_is_neither_a_prefix_nor_occupies_a_name(s3, bucket, key):
    ids = {}
    for name in ["k", "k/below"]:
        ids[name] = s3.put_object(Bucket=bucket, Key=name, Body=name.encode())["VersionId"]
        assert keys_of(s3, bucket) == [name]
        s3.delete_object(Bucket=bucket, Key=name)
    assert "CommonPrefixes" not in s3.list_objects_v2(Bucket=bucket, Delimiter="/")
    assert s3.list_object_versions(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "k/"}]
    s3.put_object(**key)
    assert keys_of(s3, bucket) == ["k"]
    for name, version in ids.items():
        assert read(s3, key | {"Key": name}, VersionId=version) == name.encode()


@pytest.mark.parametrize("size", [1, 3])
def test_paging_continues_after_a_deleted_version(cluster, s3, bucket, size):
    for status, change in [
        ("Enabled", "put"),
        ("Suspended", "put"),
        ("Enabled", "put"),
        ("Enabled", "delete"),
    ]:
        set_versioning(s3, bucket, status)
        for name in ["a", "d/b", "z"]:
            getattr(s3, f"{change}_object")(Bucket=bucket, Key=name)
    s3.put_object(Bucket=bucket, Key="d/")
    cluster.dfs("shard", "split", f"/s3/{bucket}/d")
    expected = sorted(it[1:] for it in listed(cluster, bucket))
    assert len(expected) == 13
    for deletes in [False, True]:
        seen = []
        for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, MaxKeys=size):
            for it in page.get("Versions", []) + page.get("DeleteMarkers", []):
                seen.append((it["Key"], it["VersionId"]))
                if deletes:
                    s3.delete_object(Bucket=bucket, Key=it["Key"], VersionId=it["VersionId"])
        assert sorted(seen) == expected
    s3.delete_bucket(Bucket=bucket)


def test_tags_and_the_acl_belong_to_one_version(s3, key):
    versions = [key | {"VersionId": s3.put_object(**key, Tagging="a=1")["VersionId"]} for _ in range(4)]
    assert s3.delete_object_tagging(**key)["VersionId"] == versions[3]["VersionId"]
    s3.delete_object(**key)
    s3.put_object_tagging(**versions[1], Tagging={"TagSet": [{"Key": "b", "Value": "2"}]})
    s3.put_object_acl(**versions[0], ACL="public-read")
    tags = [[tag["Key"] for tag in s3.get_object_tagging(**it)["TagSet"]] for it in versions]
    assert tags == [["a"], ["b"], ["a"], []]
    assert [len(s3.get_object_acl(**it)["Grants"]) for it in versions] == [2, 1, 1, 1]


def test_a_rename_keeps_the_versions_of_both_keys(cluster, s3, bucket, key):
    replaced = s3.put_object(**key, Body=b"old", Metadata={"old": "1"})
    moved = s3.put_object(Bucket=bucket, Key="a", Body=b"new", Metadata={"new": "1"})
    s3.rename_object(Bucket=bucket, Key="b", RenameSource="a")
    assert error_of(s3.rename_object, **key, RenameSource="b", DestinationIfNoneMatch="*") == FAILED
    assert error_of(s3.rename_object, **key, RenameSource="b", DestinationIfMatch=moved["ETag"]) == FAILED
    conditions = {"SourceIfMatch": moved["ETag"], "DestinationIfMatch": replaced["ETag"]}
    for _ in range(2):
        s3.rename_object(**key, RenameSource="b", ClientToken=bucket, **conditions)
    got = s3.get_object(**key)
    assert (got["Body"].read(), got["ETag"], got["Metadata"]) == (b"new", moved["ETag"], {"new": "1"})
    kept = [it[1:] for it in listed(cluster, bucket) if it[0] == "Version"]
    assert kept == [("b", moved["VersionId"]), ("k", got["VersionId"]), ("k", replaced["VersionId"])]
    assert cluster.raw("PUT", f"/{bucket}/b?renameObject", headers={"x-amz-rename-source": "k"}).status == 200
    assert keys_of(s3, bucket) == ["b"]
