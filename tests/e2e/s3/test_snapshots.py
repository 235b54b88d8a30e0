"""S3 never shows a snapshot: a deleted object must not stay readable, least of all in public."""

import pytest

from e2e.harness import error_of, keys_of

OLD = ".snap/s/dir/secret"


def test_no_request_reaches_a_snapshot_and_its_bucket_stays(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "dir/secret"}
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    s3.put_object(**where, Body=b"1", ACL="public-read")
    cluster.dfs("snapshot", "create", f"/s3/{bucket}", "s")
    s3.put_object(**where, Body=b"2")
    newer = cluster.json("stat", f"/s3/{bucket}/dir/secret")["etag"]
    s3.delete_object(**where)
    assert cluster.api("GET", f"/v1/files/s3/{bucket}/{OLD}").body == b"1"

    assert cluster.raw("GET", f"/{bucket}/%2E{OLD[1:]}", signed=False).status == 404
    for signed in (True, False):
        for key in (OLD, ".snap/", ".snap/s/"):
            assert cluster.raw("GET", f"/{bucket}/{key}", signed=signed).error == (404, "NoSuchKey")
        for query in ("delimiter=%2F", "prefix=.snap%2F", "prefix=.snap%2Fs%2F", "marker=.snap%2Fs%2Fa"):
            listing = cluster.raw("GET", f"/{bucket}?{query}", signed=signed)
            assert listing.status == 200, listing
            assert b"<Contents>" not in listing.body and b"<CommonPrefixes>" not in listing.body
    assert "Versions" not in s3.list_object_versions(Bucket=bucket, KeyMarker=OLD, VersionIdMarker=newer)
    assert error_of(s3.get_object_tagging, Bucket=bucket, Key=OLD)[0] in (400, 404)
    upload = {"UploadId": s3.create_multipart_upload(**where)["UploadId"], **where}
    for source in (f"{bucket}/{OLD}", f".snap/s/{bucket}/dir/secret"):
        assert error_of(s3.copy_object, **where, CopySource=source)[0] in (400, 404)
        assert error_of(s3.upload_part_copy, **upload, PartNumber=1, CopySource=source)[0] in (400, 404)
    s3.abort_multipart_upload(**upload)

    # A clone is not public.
    clone = f"{bucket}-clone"
    cluster.dfs("snapshot", "clone", f"/s3/{bucket}", "s", f"/s3/{clone}")
    assert cluster.raw("GET", f"/{clone}/dir/secret").body == b"1"
    assert cluster.raw("GET", f"/{clone}/dir/secret", signed=False).status == 403

    assert keys_of(s3, bucket) == []
    refused = cluster.raw("DELETE", f"/{bucket}")
    assert refused.error == (409, "BucketNotEmpty")
    assert "snapshots" in refused.xml().findtext("Message")
    cluster.dfs("snapshot", "rm", "--yes", f"/s3/{bucket}", "s")
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.slow
def test_copies_of_a_snapshot_have_the_same_directory_keys(cluster, s3, bucket, tmp_path):
    top = f"/s3/{bucket}"
    cluster.dfs("mkdir", f"{top}/empty", f"{top}/plain")
    for key in ("gone/deep/x", "marked/", "marked/x", "plain/x", "prefix/x", "shard/deep/x"):
        s3.put_object(Bucket=bucket, Key=key, Metadata={"a": "b"})
    cluster.dfs("shard", "split", f"{top}/shard/deep")
    for key in ("gone/deep/x", "shard/deep/x"):
        s3.delete_object(Bucket=bucket, Key=key)
    cluster.dfs("snapshot", "create", top, "s")

    def mirror():
        cluster.dfs("mirror", "--to", cluster.dir / ".config/dfs/identity.dfs", top, f"{top}-mirror")
        assert keys_of(s3, f"{bucket}-mirror") == keys_of(s3, bucket)

    mirror()
    cluster.dfs("snapshot", "clone", top, "s", f"{top}-clone")
    cluster.dfs("backup", "create", top, str(tmp_path / "repo"))
    for _ in range(2):
        cluster.dfs("backup", "restore", "-a", str(tmp_path / "repo"), "latest", f"dfs:{top}-restored")

    for key in ("empty/", "marked/", "prefix/x"):
        s3.delete_object(Bucket=bucket, Key=key)
    for key in ("gone/", "plain/", "shard/deep/"):
        s3.put_object(Bucket=bucket, Key=key)
    mirror()
    # The target prunes `prefix` before the source does, which is no foreign change.
    cluster.dfs("rmdir", f"{top}-mirror/prefix")
    cluster.dfs("snapshot", "rollback", top, "s")
    mirror()

    for copy in (bucket, f"{bucket}-clone", f"{bucket}-mirror", f"{bucket}-restored"):
        assert keys_of(s3, copy) == ["empty/", "marked/", "marked/x", "plain/x", "prefix/x"], copy
        assert s3.head_object(Bucket=copy, Key="marked/")["Metadata"] == {"a": "b"}, copy
        for key in ("marked/x", "plain/x", "prefix/x"):
            s3.delete_object(Bucket=copy, Key=key)
        assert keys_of(s3, copy) == ["empty/", "marked/", "plain/"], copy
