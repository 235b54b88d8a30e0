"""Valid requests that boto3 does not send, but mc, s3cmd, s3fs, browsers and other SDKs do."""

import base64
import hashlib
import urllib.parse

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from e2e.harness import S3_DOMAIN, Key, error_of, keys_of, wire

NOT_IMPLEMENTED = (501, "NotImplemented")
NO_KEY = (404, "NoSuchKey")


def presign(cluster, method, path, query):
    """Returns the path and query of a URL with a signature of version 4."""
    key, origin = cluster.admin_key, cluster.nodes[0].s3_url
    request = AWSRequest(method, f"{origin}{path}?{urllib.parse.urlencode(query)}")
    S3SigV4QueryAuth(Credentials(key.access_key, key.secret_key), "s3", wire.REGION).add_auth(request)
    return request.url.removeprefix(origin)


def is_public(cluster, path):
    return cluster.raw("GET", path, signed=False).status == 200


def test_a_read_ignores_unknown_query_names_but_no_subresource(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    for query in ["v=4.7.0", "1699999", "tag=a&tag=b"]:
        assert is_public(cluster, f"/{bucket}/k?{query}"), query
    assert cluster.raw("GET", f"/{bucket}/?list-type=2&metadata=true").xml().findtext("Contents/Key") == "k"
    for rest in ["?metadataConfiguration", "?logging", "/k?annotation", "/k?response-set-cookie=a"]:
        assert cluster.raw("GET", f"/{bucket}{rest}").error == NOT_IMPLEMENTED, rest
    assert cluster.raw("GET", f"/{bucket}?prefix=a&prefix=b").status == 400
    assert cluster.raw("DELETE", f"/{bucket}/k?v=1").error == NOT_IMPLEMENTED


def test_signed_query_names_act_as_headers(cluster, s3, bucket):
    def put(query, body=b"", key="k"):
        return cluster.raw("PUT", presign(cluster, "PUT", f"/{bucket}/{key}", query), body, signed=False)

    query = {
        "x-amz-meta-Owner": "a b",
        "x-amz-tagging": "a=b",
        "X-Amz-Acl": "public-read",
        "x-amz-checksum-sha256": base64.b64encode(hashlib.sha256(b"1").digest()),
        "response-content-type": "image/png",
    }
    assert put(query, b"2").error == (400, "BadDigest")
    assert put({"x-amz-server-side-encryption": "AES256"}).error == NOT_IMPLEMENTED
    assert put({"x-amz-expected-bucket-owner": "1"}).status == 403
    assert put({"x-amz-meta-a": "1", "X-Amz-Meta-A": "2"}).status == 400
    assert put({"x-amz-meta-a": "1\n2"}).status == 400
    assert keys_of(s3, bucket) == []
    assert (
        put({"x-amz-checksum-crc32": "AAAAAA==", "x-amz-sdk-checksum-algorithm": "CRC32"}, b"0").status == 200
    )
    assert put(query, b"1").status == 200 and is_public(cluster, f"/{bucket}/k")
    assert put({"x-amz-copy-source": f"{bucket}/k"}, key="copy").status == 200
    got = s3.get_object(Bucket=bucket, Key="copy")
    assert (got["Body"].read(), got["Metadata"], got["TagCount"]) == (b"1", {"owner": "a b"}, 1)


@pytest.mark.parametrize("version, status", [("s3", 501), ("s3v4", 403)])
@pytest.mark.parametrize("expires", [None, "0"])
def test_a_name_that_is_added_to_a_signed_url_changes_nothing(cluster, s3, bucket, version, status, expires):
    url = cluster.s3(signature_version=version).generate_presigned_url(
        "put_object", {"Bucket": bucket, "Key": "k"}
    )
    target = url.removeprefix(cluster.nodes[0].s3_url)
    options = {"headers": {"expires": expires}, "signed": False}
    assert cluster.raw("PUT", f"{target}&x-amz-acl=public-read", **options).status == status
    assert keys_of(s3, bucket) == []
    assert cluster.raw("PUT", target, **options).status == 200


def test_expires_is_text_and_a_read_ignores_a_condition_that_is_no_date(cluster, bucket):
    target, past, future = f"/{bucket}/k", "Tue, 9 Aug 2022 01:01:01 GMT", "Fri, 1 Jan 2100 00:00:00 GMT"
    for value in [past, "0"]:
        assert cluster.raw("PUT", target, b"x", {"expires": value}).status == 200
        assert cluster.raw("GET", target, headers={"if-modified-since": value}).headers["expires"] == value
    assert cluster.raw("GET", f"{target}?response-expires=-1").headers["expires"] == "-1"
    assert cluster.raw("GET", target, headers={"if-modified-since": future}).status == 304
    assert cluster.raw("GET", target, headers={"if-unmodified-since": past}).status == 412
    for value, status in [(past, 412), ("0", 400), (future, 200)]:
        headers = {"x-amz-copy-source": target, "x-amz-copy-source-if-unmodified-since": value}
        assert cluster.raw("PUT", f"{target}2", headers=headers).status == status
    for options in [{"signed": False}, {"key": Key(cluster.admin_key.access_key, "wrong")}]:
        assert cluster.raw("GET", target, headers={"if-modified-since": "0"}, **options).status == 403


def test_a_range_outside_an_object_gets_its_size(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")
    response = cluster.raw("GET", f"/{bucket}/k", headers={"range": "bytes=0-9"})
    assert (response.status, response.headers["content-type"]) == (416, "application/xml")
    assert response.xml().findtext("ActualObjectSize") == "0"


def test_a_key_that_cannot_exist_is_missing(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a/b")
    for call in [s3.get_object, s3.get_object_acl, s3.get_object_tagging]:
        assert error_of(call, Bucket=bucket, Key="a//b") == NO_KEY
    assert error_of(s3.copy_object, Bucket=bucket, Key="c", CopySource=f"{bucket}/a//b") == NO_KEY
    assert error_of(s3.get_object, Bucket="missing", Key="a//b") == (404, "NoSuchBucket")
    assert cluster.raw("GET", f"/{bucket}/a//b", signed=False).status == 403
    s3.delete_object(Bucket=bucket, Key="a//b")
    assert keys_of(s3, bucket) == ["a/b"]


def test_the_location_of_a_completed_upload_is_its_url(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "a b"}
    upload = s3.create_multipart_upload(**where)["UploadId"]
    etag = s3.upload_part(**where, UploadId=upload, PartNumber=1)["ETag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    xml = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    host = f"{bucket}.{S3_DOMAIN}"
    for origin, path, headers in [
        (cluster.nodes[0].s3_url, f"/{bucket}/a%20b", {}),
        (f"https://{host}", "/a%20b", {"host": host, "x-forwarded-proto": "https"}),
    ]:
        response = cluster.raw("POST", f"{path}?uploadId={upload}", xml, headers)
        assert response.xml().findtext("Location") == origin + path


@pytest.mark.parametrize("key", ["", "/k", "/d/"])
def test_an_acl_that_was_read_can_be_put_back(cluster, bucket, key):
    path = f"/{bucket}{key}"
    assert cluster.raw("PUT", path, headers={"x-amz-acl": "public-read"}).status == 200
    public = cluster.raw("GET", f"{path}?acl").body
    cluster.raw("PUT", f"{path}?acl", headers={"x-amz-acl": "private"})
    private = cluster.raw("GET", f"{path}?acl").body
    for document in [public, private]:
        assert cluster.raw("PUT", f"{path}?acl", document).status == 200
        assert is_public(cluster, path) == (document is public)
    for old, new in [(b">READ<", b">WRITE<"), (b"AllUsers", b"LogDelivery"), (b"<ID>0<", b"<ID>7<")]:
        assert cluster.raw("PUT", f"{path}?acl", public.replace(old, new)).error == NOT_IMPLEMENTED


@pytest.mark.parametrize("is_shard", [False, True])
def test_a_directory_key_keeps_its_metadata(cluster, s3, bucket, is_shard):
    where = {"Bucket": bucket, "Key": "d/"}
    s3.put_object(Bucket=bucket, Key="d/k")
    if is_shard:
        cluster.dfs("shard", "split", f"/s3/{bucket}/d")
    s3.put_object(**where, Metadata={"mode": "1"}, ACL="public-read")
    assert is_public(cluster, f"/{bucket}/d/") and not is_public(cluster, f"/{bucket}/d/k")
    s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.copy_object(Bucket=bucket, Key="e/", CopySource=where)
    got = s3.get_object(Bucket=bucket, Key="e/")
    assert (got["Metadata"], got["TagCount"], got["ContentType"]) == (
        {"mode": "1"},
        1,
        "application/x-directory",
    )
    s3.copy_object(**where, CopySource=where, MetadataDirective="REPLACE", Metadata={"uid": "2"})
    assert error_of(s3.put_object, **where, Metadata={"uid": "3"}, IfNoneMatch="*")[0] == 412
    assert s3.head_object(**where)["Metadata"] == {"uid": "2"}
    assert not is_public(cluster, f"/{bucket}/d/") and not is_public(cluster, f"/{bucket}/e/")


def test_another_user_puts_the_key_of_a_sticky_directory_but_not_its_metadata(cluster, s3, bucket):
    where = {"Bucket": bucket, "Key": "tmp/"}
    s3.put_object(**where, Metadata={"mode": "1"})
    cluster.dfs("chmod", "-R", "1777", f"/s3/{bucket}")
    writer = cluster.s3(key=cluster.key(user="s3-writer"))
    writer.put_object(**where, ContentType="application/octet-stream")
    assert error_of(writer.put_object, **where, Metadata={"mode": "2"})[0] == 403
    assert s3.head_object(**where)["Metadata"] == {"mode": "1"}
