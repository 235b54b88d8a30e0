"""S3 never shows a snapshot: a deleted object must not stay readable, least of all in public."""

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

    # A clone keeps the ETag that the ACL has signed, but is not public.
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
