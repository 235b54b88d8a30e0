"""PutObject, GetObject, HeadObject, the deletes, tags and RenameObject."""

import hashlib
from datetime import UTC, datetime

import pytest

from e2e.harness import MIB, error_of, keys_of, random_bytes

NO_KEY = (404, "NoSuchKey")
FAILED = (412, "PreconditionFailed")


def read(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


@pytest.mark.parametrize("size", [0, 5, 100_000, MIB + 1])
def test_an_object_is_the_same_through_another_node(cluster, s3, bucket, size):
    data, other = random_bytes(size, 1), cluster.s3(1)
    etag = s3.put_object(Bucket=bucket, Key="a/b/c d+é", Body=data)["ETag"]
    assert etag == f'"{hashlib.md5(data).hexdigest()}"'
    got = other.get_object(Bucket=bucket, Key="a/b/c d+é")
    head = other.head_object(Bucket=bucket, Key="a/b/c d+é")
    [listed] = other.list_objects_v2(Bucket=bucket)["Contents"]
    assert got["Body"].read() == data and head["ContentLength"] == size
    assert got["ETag"] == head["ETag"] == listed["ETag"] == etag
    assert head["LastModified"] == listed["LastModified"]


def test_headers_and_metadata_are_kept_and_replaced(cluster, s3, bucket):
    kept = {
        "ContentType": "text/x-test",
        "CacheControl": "no-cache",
        "ContentEncoding": "gzip",
        "ContentLanguage": "de",
        "ContentDisposition": "inline",
        "Metadata": {"mtime": "1577836800.123456789", "empty": ""},
    }
    s3.put_object(Bucket=bucket, Key="k", Body=b"1", **kept)
    head = s3.head_object(Bucket=bucket, Key="k")
    assert {name: head[name] for name in kept} == kept
    assert b"text/x-test" in cluster.dfs("xattr", "get", f"/s3/{bucket}/k", "user.mime_type").stdout
    assert s3.get_object(Bucket=bucket, Key="k", ResponseContentType="a/b")["ContentType"] == "a/b"
    s3.put_object(Bucket=bucket, Key="k", Body=b"2")
    head = s3.head_object(Bucket=bucket, Key="k")
    assert (head["Metadata"], head["ContentType"]) == ({}, "application/octet-stream")
    huge = {"Bucket": bucket, "Key": "k", "Metadata": {"a": "x" * 9000}}
    assert error_of(s3.put_object, **huge) == (400, "MetadataTooLarge")


def test_a_native_write_changes_the_etag_and_hides_stale_checksums(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "k"}
    old = s3.put_object(**where, Body=b"old", Metadata={"md5chksum": "x", "a": "1"})["ETag"]
    assert "ChecksumCRC32" in s3.head_object(**where, ChecksumMode="ENABLED")
    cluster.dfs("put", "--overwrite", "-", f"/s3/{bucket}/k", input=b"new")
    got = s3.get_object(**where, ChecksumMode="ENABLED")
    assert got["Body"].read() == b"new" and got["ETag"].endswith('-1"')
    assert "ChecksumCRC32" not in got and "md5chksum" not in got["Metadata"]
    assert error_of(s3.put_object, **where, IfMatch=old) == FAILED
    s3.put_object(**where, Body=b"newer", IfMatch=got["ETag"])
    assert cluster.dfs("cat", f"/s3/{bucket}/k").stdout == b"newer"


def test_ranges(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"0123456789")

    def get(text, method="GET", **more):
        headers = {"range": f"bytes={text}", "x-amz-checksum-mode": "ENABLED"} | more
        return cluster.raw(method, f"/{bucket}/k", headers=headers)

    for text, body in [("2-4", b"234"), ("7-", b"789"), ("-2", b"89"), ("8-99999", b"89")]:
        response = get(text)
        assert (response.status, response.body) == (206, body)
        assert response.headers["x-amz-checksum-crc32"] is None
    head = get("2-4", "HEAD")
    assert (head.status, head.headers["content-range"]) == (206, "bytes 2-4/10")
    assert get("10-").error == (416, "InvalidRange")
    assert get("2-4", **{"if-range": '"other"'}).body == b"0123456789"
    assert read(s3, bucket, "k", PartNumber=1) == b"0123456789"
    assert error_of(read, s3, bucket, "k", PartNumber=2) == (400, "InvalidPart")


def test_conditional_reads(cluster, s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"1")["ETag"]

    def get(name, value):
        return cluster.raw("GET", f"/{bucket}/k", headers={name: value})

    assert get("if-match", f'"other", {etag}').status == 200
    assert get("if-match", etag.strip('"')).status == 200
    assert get("if-match", '"other"').error == FAILED
    assert get("if-unmodified-since", "Sat, 29 Oct 1994 19:43:31 GMT").error == FAILED
    cached = get("if-none-match", etag)
    assert (cached.status, cached.headers["etag"], cached.body) == (304, etag, b"")
    assert get("if-modified-since", get("a", "b").headers["last-modified"]).status == 304


def test_conditional_writes(s3, bucket):
    where = {"Bucket": bucket, "Key": "d/k"}
    assert error_of(s3.put_object, **where, IfMatch="*") == NO_KEY
    first = s3.put_object(**where, Body=b"1", IfNoneMatch="*")["ETag"]
    for condition in [{"IfNoneMatch": "*"}, {"IfNoneMatch": first}, {"IfMatch": "other"}]:
        assert error_of(s3.put_object, **where, Body=b"lost", **condition) == FAILED
    assert read(s3, bucket, "d/k") == b"1"
    s3.put_object(**where, Body=b"2", IfMatch=first.strip('"'))
    assert error_of(s3.put_object, **where, IfMatch=first) == FAILED
    s3.put_object(**where, Body=b"3", IfNoneMatch=first)
    s3.put_object(**where, Body=b"4", IfMatch="*")
    assert read(s3, bucket, "d/k") == b"4"


def test_conditional_deletes(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "k"}
    etag = s3.put_object(**where, Body=b"123")["ETag"]
    past = datetime(2015, 1, 1, tzinfo=UTC)
    for condition in [{"IfMatch": "other"}, {"IfMatchSize": 4}, {"IfMatchLastModifiedTime": past}]:
        assert error_of(s3.delete_object, **where, **condition) == FAILED
    assert cluster.raw("DELETE", f"/{bucket}/k", headers={"if-none-match": "*"}).error == FAILED
    stale = {"Objects": [{"Key": "k", "ETag": "other"}]}
    assert s3.delete_objects(Bucket=bucket, Delete=stale)["Errors"][0]["Code"] == FAILED[1]
    s3.delete_object(**where, IfMatch=etag, IfMatchSize=3)
    assert error_of(s3.get_object, **where) == NO_KEY
    s3.delete_object(**where, IfMatch="other")


def test_deleting_a_directory_or_a_missing_key_does_nothing(s3, bucket):
    s3.put_object(Bucket=bucket, Key="d/k")
    keys = ["d", "d/", "missing", "missing/k", "d/k/below"]
    for key in keys:
        s3.delete_object(Bucket=bucket, Key=key)
        assert error_of(s3.get_object, Bucket=bucket, Key=key) == NO_KEY
    objects = [{"Key": key} for key in [*keys, "a//b"]]
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    assert [item["Key"] for item in result["Deleted"]] == [*keys, "a//b"]
    assert keys_of(s3, bucket) == ["d/k"]
    too_many = {"Objects": [{"Key": "d/k"}] * 1001}
    assert error_of(s3.delete_objects, Bucket=bucket, Delete=too_many) == (400, "MalformedXML")


def test_markers(s3, bucket):
    where = {"Bucket": bucket, "Key": "a/d/"}
    for content_type in ["application/x-directory", "text/plain"]:
        s3.put_object(**where, ContentType=content_type)
    assert error_of(s3.put_object, **where, IfNoneMatch="*") == FAILED
    assert error_of(s3.put_object, **where, Body=b"x") == (400, "InvalidArgument")
    assert s3.head_object(**where)["ContentLength"] == 0 and read(s3, bucket, "a/d/") == b""
    s3.copy_object(Bucket=bucket, Key="e/", CopySource=where)
    s3.put_object(Bucket=bucket, Key="a/d/k")
    assert keys_of(s3, bucket) == ["a/d/", "a/d/k", "e/"]
    s3.delete_object(**where)
    assert keys_of(s3, bucket) == ["a/d/k", "e/"]


def test_keys_that_a_tree_cannot_hold_are_rejected(cluster, s3, bucket):
    for key in ["..", "a/../b", "./a", "a//b", "/a", "a/.snap/b", "a%00", "x" * 256]:
        assert cluster.raw("PUT", f"/{bucket}/{key}", b"x").error == (400, "InvalidArgument"), key
    assert cluster.raw("PUT", f"/{bucket}/" + "x/" * 512 + "x").error == (400, "KeyTooLongError")
    assert cluster.dfs("ls", f"/s3/{bucket}").stdout == b""
    s3.put_object(Bucket=bucket, Key="a/b")
    for key in ["a", "a/b/c", "a/b/"]:
        assert error_of(s3.put_object, Bucket=bucket, Key=key) == (409, "KeyConflict")
    s3.delete_object(Bucket=bucket, Key="a/b")
    s3.put_object(Bucket=bucket, Key="a")


def test_versions_can_be_read_and_deleted(s3, bucket):
    for body in [b"1", b"2"]:
        s3.put_object(Bucket=bucket, Key="k", Body=body)
    _, old = (version["VersionId"] for version in s3.list_object_versions(Bucket=bucket)["Versions"])
    assert read(s3, bucket, "k", VersionId=old) == b"1"
    assert read(s3, bucket, "k", VersionId="null") == b"2"
    s3.copy_object(Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "k", "VersionId": old})
    s3.delete_object(Bucket=bucket, Key="k", VersionId=old)
    assert error_of(read, s3, bucket, "k", VersionId=old) == (404, "NoSuchVersion")
    assert (read(s3, bucket, "k"), read(s3, bucket, "c")) == (b"2", b"1")


def test_copy(cluster, s3, bucket):
    data, other = random_bytes(MIB, 2), cluster.bucket()
    source, target = {"Bucket": bucket, "Key": "k"}, {"Bucket": other, "Key": "d/copy"}
    etag = s3.put_object(**source, Body=data, Metadata={"a": "1"}, Tagging="t=1")["ETag"]
    # pyarrow sends this content type, which must not replace that of the source.
    copied = s3.copy_object(**target, CopySource=source, ContentType="application/xml")
    got = s3.get_object(**target)
    assert copied["CopyObjectResult"]["ETag"] == got["ETag"] == etag and got["Body"].read() == data
    assert (got["Metadata"], got["TagCount"]) == ({"a": "1"}, 1) and "xml" not in got["ContentType"]
    for condition in [{"IfNoneMatch": "*"}, {"IfMatch": "x"}, {"CopySourceIfNoneMatch": etag}]:
        assert error_of(s3.copy_object, **target, CopySource=source, **condition) == FAILED

    assert error_of(s3.copy_object, **source, CopySource=source) == (400, "InvalidRequest")
    s3.copy_object(**source, CopySource=source, MetadataDirective="REPLACE", Metadata={"b": "2"})
    head = s3.head_object(**source, ChecksumMode="ENABLED")
    assert (head["ETag"], head["Metadata"]) == (etag, {"b": "2"}) and "ChecksumCRC32" in head
    s3.copy_object(**target, CopySource=source, ChecksumAlgorithm="SHA256")
    got = s3.get_object(**target, ChecksumMode="ENABLED")
    assert "ChecksumSHA256" in got and got["Body"].read() == data  # boto3 verifies it.


def test_tags(s3, bucket):
    where = {"Bucket": bucket, "Key": "d/k"}
    s3.put_object(**where, Tagging="b=2&a")
    tags = [{"Key": "a", "Value": ""}, {"Key": "b", "Value": "2"}]
    assert s3.get_object_tagging(**where)["TagSet"] == tags
    many = {"TagSet": [{"Key": str(number), "Value": "&="} for number in range(11)]}
    assert error_of(s3.put_object_tagging, **where, Tagging=many) == (400, "InvalidTag")
    del many["TagSet"][10]
    s3.put_object_tagging(**where, Tagging=many)
    assert s3.get_object_tagging(**where)["TagSet"] == many["TagSet"]
    assert error_of(s3.put_object_tagging, Bucket=bucket, Key="d", Tagging=many) == NO_KEY
    for _ in range(2):
        s3.delete_object_tagging(**where)
    assert s3.get_object_tagging(**where)["TagSet"] == []


def test_attributes_have_an_etag_without_quotes(s3, bucket):
    put = s3.put_object(Bucket=bucket, Key="k", Body=b"123")
    names = ["ETag", "Checksum", "ObjectSize", "ObjectParts"]
    got = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=names)
    assert (got["ETag"], got["ObjectSize"]) == (put["ETag"].strip('"'), 3)
    assert got["Checksum"]["ChecksumCRC32"] == put["ChecksumCRC32"]
    assert "ObjectParts" not in got and "StorageClass" not in got


def test_rename(s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="a/k", Body=b"1", Metadata={"a": "1"})["ETag"]
    s3.put_object(Bucket=bucket, Key="taken", Body=b"2")

    def rename(source, key, **conditions):
        return s3.rename_object(Bucket=bucket, Key=key, RenameSource=source, **conditions)

    assert error_of(rename, "a/k", "taken", DestinationIfNoneMatch="*") == FAILED
    assert error_of(rename, "a/k", "new", SourceIfMatch="other") == FAILED
    for source in ["missing", "a", "taken/below"]:
        assert error_of(rename, source, "new") == NO_KEY
    rename("a/k", "b/c/k", SourceIfMatch=etag, DestinationIfNoneMatch="*")
    assert keys_of(s3, bucket) == ["b/c/k", "taken"]
    rename(f"/{bucket}/b/c/k", "taken")
    got = s3.get_object(Bucket=bucket, Key="taken")
    assert (got["Body"].read(), got["ETag"], got["Metadata"]) == (b"1", etag, {"a": "1"})
    assert keys_of(s3, bucket) == ["taken"]


def test_a_lock_stops_changes_through_s3(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"1")
    cluster.dfs("lock", f"/s3/{bucket}/k")
    for call in [s3.put_object, s3.delete_object]:
        assert error_of(call, Bucket=bucket, Key="k") == (423, "Locked")
    assert read(s3, bucket, "k") == b"1"


@pytest.mark.parametrize("is_conditional", [False, True])
def test_a_repeated_rename_gets_its_first_result(cluster, s3, bucket, is_conditional):
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"1")["ETag"]
    request = {"Bucket": bucket, "Key": "b", "RenameSource": "a", "ClientToken": bucket}
    if is_conditional:
        request |= {"SourceIfMatch": etag, "DestinationIfNoneMatch": "*"}
    s3.rename_object(**request)
    cluster.s3(1).rename_object(**request)
    assert error_of(s3.rename_object, **request | {"ClientToken": f"{bucket}-new"}) == NO_KEY
    assert error_of(s3.rename_object, **request | {"Key": "c"}) == (400, "IdempotencyParameterMismatch")
    s3.put_object(Bucket=bucket, Key="a", Body=b"2")
    s3.rename_object(**request)
    assert (read(s3, bucket, "a"), read(s3, bucket, "b")) == (b"2", b"1")


def test_a_key_with_a_prefix_renames_with_a_token(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="in/a")
    limited = cluster.s3(key=cluster.key("--prefix", f"/s3/{bucket}/in"))
    for _ in range(2):
        limited.rename_object(Bucket=bucket, Key="in/b", RenameSource="in/a", ClientToken="token")
    assert keys_of(s3, bucket) == ["in/b"]
