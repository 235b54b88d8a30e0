"""S3 and the command line work on one tree: directories, locks, versions and shards."""

from e2e.harness import error_of, keys_of


def test_directories_follow_their_keys(cluster, s3, bucket):
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="d/e/f", Body=b"first")
    assert cluster.dfs("cat", f"{top}/d/e/f").stdout == b"first"
    assert error_of(s3.put_object, Bucket=bucket, Key="d", Body=b"x")[0] == 409
    for key in ["d", "d/", "d/e/f/below", "missing/f"]:
        s3.delete_object(Bucket=bucket, Key=key)
    assert keys_of(s3, bucket) == ["d/e/f"]

    s3.delete_object(Bucket=bucket, Key="d/e/f")
    cluster.dfs("undelete", f"{top}/d/e/f")
    cluster.dfs("rm", f"{top}/d/e/f")
    assert keys_of(s3, bucket) == []
    s3.put_object(Bucket=bucket, Key="d", Body=b"second", IfNoneMatch="*")
    assert cluster.dfs("cat", f"{top}/d").stdout == b"second"


def test_undelete_below_a_deleted_bucket_says_to_undelete_the_bucket(cluster, s3, bucket):
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="d/f", Body=b"1")
    s3.delete_object(Bucket=bucket, Key="d/f")
    s3.delete_bucket(Bucket=bucket)
    message = cluster.dfs("undelete", f"{top}/d/f", status=3).stderr.decode()
    assert f"{top} does not exist; if it was removed, undelete it first" in message
    response = cluster.api("POST", f"/v1/undelete{top}/d/f")
    assert (response.status, response.json()["hint"]) == (404, "if it was removed, undelete it first")
    cluster.dfs("undelete", top)
    cluster.dfs("undelete", f"{top}/d/f")
    assert keys_of(s3, bucket) == ["d/f"]


def test_a_copy_of_an_old_version_has_its_md5_and_metadata_but_a_restore_has_not(cluster, s3, bucket):
    key = {"Bucket": bucket, "Key": "f"}

    def current():
        got = s3.get_object(**key, ChecksumMode="ENABLED")
        return got["Body"].read(), got["Metadata"], got["ETag"]

    etag = s3.put_object(**key, Body=b"1", Metadata={"a": "1"})["ETag"]
    [first] = s3.list_object_versions(Bucket=bucket)["Versions"]
    s3.put_object(**key, Body=b"2", Metadata={"a": "2"})
    cluster.dfs("restore", f"/s3/{bucket}/f", "--version", 1)
    body, metadata, native = current()
    assert (body, metadata) == (b"1", {"a": "2"}) and native.endswith('-1"')
    s3.copy_object(**key, CopySource=key | {"VersionId": first["VersionId"]})
    assert current() == (b"1", {"a": "1"}, etag)


def test_a_lock_stops_s3(cluster, s3, bucket):
    cluster.json("lock", f"/s3/{bucket}/locked")
    for key in ["locked", "locked/below"]:
        assert error_of(s3.put_object, Bucket=bucket, Key=key, Body=b"x")[0] in (409, 423)
    assert keys_of(s3, bucket) == []


def test_deleting_the_current_version_brings_back_the_previous_one(cluster, s3, bucket):
    key = {"Bucket": bucket, "Key": "f"}

    def version_ids():
        return [it["VersionId"] for it in s3.list_object_versions(Bucket=bucket)["Versions"]]

    for body in [b"1", b"2"]:
        s3.put_object(**key, Body=body)
    second, first = version_ids()
    s3.delete_object(**key, VersionId=second)
    assert s3.get_object(**key)["Body"].read() == b"1"
    s3.put_object(**key, Body=b"3")
    third, oldest = version_ids()
    assert oldest == first and third != second
    assert error_of(s3.get_object, **key, VersionId=second)[0] == 404


def test_keys_and_buckets_change_across_shards(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="d/e/f", Body=b"text")
    for root in ["", "/d/e"]:
        cluster.dfs("shard", "split", f"/s3/{bucket}{root}")
    s3.put_object(Bucket=bucket, Key="d/e/")
    assert keys_of(s3, bucket) == ["d/e/", "d/e/f"]
    s3.rename_object(Bucket=bucket, Key="new/f", RenameSource=f"{bucket}/d/e/f")
    assert s3.get_object(Bucket=bucket, Key="new/f")["Body"].read() == b"text"
    s3.delete_object(Bucket=bucket, Key="new/f")
    assert error_of(s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
    s3.delete_object(Bucket=bucket, Key="d/e/")
    s3.delete_bucket(Bucket=bucket)
    assert error_of(s3.put_object, Bucket=bucket, Key="d/e/f") == (404, "NoSuchBucket")
