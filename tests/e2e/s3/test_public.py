"""Public ACLs: what they let everyone read."""

from e2e.harness import error_of

DENIED = (403, "AccessDenied")


def unsigned(cluster, target, method="GET"):
    return cluster.raw(method, target, signed=False, node=1)


def permissions(acl):
    return [grant["Permission"] for grant in acl["Grants"]]


def test_only_the_current_version_of_a_public_object_can_be_read(cluster, s3, bucket):
    where, target = {"Bucket": bucket, "Key": "k"}, f"/{bucket}/k"
    s3.put_object(**where, Body=b"1", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="private", Body=b"2")
    assert unsigned(cluster, target).body == b"1"
    assert unsigned(cluster, target, "HEAD").status == 200
    assert permissions(s3.get_object_acl(**where)) == ["READ", "FULL_CONTROL"]
    others = [f"{target}?{query}" for query in ["versionId=null", "response-content-type=a", "acl"]]
    others += [f"/{bucket}/private", f"/{bucket}/missing", f"/{bucket}", "/missing/k", "/"]
    reads = [unsigned(cluster, other) for other in others]
    writes = [unsigned(cluster, it, method) for it in [target, "/missing/k"] for method in ["PUT", "DELETE"]]
    for responses in (reads, writes):
        assert {response.error for response in responses} == {DENIED}
        assert len({response.xml().findtext("Message") for response in responses}) == 1

    s3.put_object_acl(**where, ACL="private")
    assert unsigned(cluster, target).error == DENIED
    assert permissions(s3.get_object_acl(**where)) == ["FULL_CONTROL"]
    s3.put_object_acl(**where, ACL="public-read")
    assert unsigned(cluster, target).body == b"1"
    assert error_of(s3.put_object_acl, **where, ACL="bucket-owner-read") == (501, "NotImplemented")


def test_no_copy_or_new_content_inherits_the_acl(cluster, s3, bucket):
    for key in ["s3", "native"]:
        s3.put_object(Bucket=bucket, Key=key, Body=b"1", ACL="public-read")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/s3")
    s3.put_object(Bucket=bucket, Key="s3", Body=b"1")
    cluster.dfs("put", "--overwrite", "-", f"/s3/{bucket}/native", input=b"2")
    for key in ["s3", "native", "copy"]:
        assert unsigned(cluster, f"/{bucket}/{key}").error == DENIED, key
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/native", ACL="public-read")
    assert unsigned(cluster, f"/{bucket}/copy").body == b"2"


def test_a_multipart_upload_keeps_the_acl_of_its_start(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "k"}
    where["UploadId"] = s3.create_multipart_upload(**where, ACL="public-read")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**where, PartNumber=1, Body=b"1")["ETag"]}
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [part]})
    assert unsigned(cluster, f"/{bucket}/k").body == b"1"


def test_a_public_bucket_can_be_listed_but_its_objects_stay_private(cluster, s3):
    s3.create_bucket(Bucket="published", ACL="public-read")
    s3.put_object(Bucket="published", Key="k", Body=b"1")
    assert unsigned(cluster, "/published?list-type=2").xml().findtext("Contents/Key") == "k"
    assert permissions(s3.get_bucket_acl(Bucket="published")) == ["READ", "FULL_CONTROL"]
    assert unsigned(cluster, "/published/missing").error == (404, "NoSuchKey")
    for target in ["/published/k", "/published?versions", "/published?uploads"]:
        assert unsigned(cluster, target).error == DENIED
    s3.put_bucket_acl(Bucket="published", ACL="private")
    assert unsigned(cluster, "/published").error == DENIED


def test_an_acl_also_admits_users_with_a_key(cluster, s3, bucket):
    other = cluster.key(user="public-reader")
    for acl, statuses in {
        "public-read": (200, 200),
        "public-read-write": (200, 200),
        "authenticated-read": (200, 403),
        "private": (403, 403),
    }.items():
        target = f"/{bucket}/d/{acl}"
        s3.put_object(Bucket=bucket, Key=f"d/{acl}", ACL=acl)
        assert (cluster.raw("GET", target, key=other).status, unsigned(cluster, target).status) == statuses
        assert cluster.raw("PUT", target, key=other).error == DENIED


def test_an_object_is_public_only_in_its_bucket(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    other = cluster.bucket()
    cluster.dfs("mv", f"/s3/{bucket}/k", f"/s3/{other}/k")
    assert unsigned(cluster, f"/{other}/k").error == DENIED
    assert permissions(s3.get_object_acl(Bucket=other, Key="k")) == ["FULL_CONTROL"]
