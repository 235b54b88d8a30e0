"""S3 and the command line work on one tree: directories, locks, versions and shards."""

from harness import error_of, keys_of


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
