"""A part of a request that an operation cannot honour is rejected, and never dropped."""

import base64
import hashlib

import pytest

from e2e.harness import keys_of, random_bytes

NOT_IMPLEMENTED = (501, "NotImplemented")
WRONG_MD5 = base64.b64encode(bytes(16)).decode()


def in_http_chunks(data, size):
    pieces = [data[at : at + size] for at in range(0, len(data), size)]
    return b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*pieces, b""])


def test_cdata_does_not_delete_another_key(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a")
    xml = b"<Delete><Object><Key>a<![CDATA[&b]]></Key></Object></Delete>"
    assert cluster.raw("POST", f"/{bucket}?delete", xml).error == NOT_IMPLEMENTED
    assert keys_of(s3, bucket) == ["a"]


def test_an_extension_of_minio_is_not_served_as_the_plain_request(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")
    for method, target, headers in [
        ("DELETE", f"/{bucket}/k", {"x-minio-force-delete": "true"}),
        ("GET", f"/{bucket}?list-type=2&prefix=k/", {"x-minio-extract": "true"}),
        ("GET", f"/{bucket}/k?lambdaArn=redact", {}),
        ("GET", f"/{bucket}?replication-metrics", {}),
        ("GET", "/?bucket-region=eu", {}),
    ]:
        assert cluster.raw(method, target, headers=headers).error == NOT_IMPLEMENTED, target
    fields = {"key": "form", "x-minio-fanout-list": '{"key":"other"}'}
    parts = [f'--b\r\nContent-Disposition: form-data; name="{it}"\r\n\r\n{fields[it]}\r\n' for it in fields]
    form = "".join(parts) + '--b\r\nContent-Disposition: form-data; name="file"\r\n\r\nx\r\n--b--\r\n'
    headers = {"content-type": "multipart/form-data; boundary=b"}
    assert cluster.raw("POST", f"/{bucket}", form.encode(), headers, signed=False).error == NOT_IMPLEMENTED
    assert keys_of(s3, bucket) == ["k"]
    assert cluster.raw("DELETE", f"/{bucket}/k", headers={"x-minio-force-delete": "false"}).status == 204


def test_a_name_that_no_listed_key_holds_is_explained(cluster, s3, bucket):
    s3.create_multipart_upload(Bucket=bucket, Key="d/f")
    assert keys_of(s3, bucket) == []
    response = cluster.raw("PUT", f"/{bucket}/d", b"x")
    assert response.error == (409, "KeyConflict") and b"ListMultipartUploads" in response.body


def test_the_framing_of_chunks_is_not_stored_as_content(cluster, s3, bucket):
    headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": 1}
    response = cluster.raw("PUT", f"/{bucket}/k", b"1\r\nx\r\n0\r\n\r\n", headers)
    assert response.error == (400, "InvalidRequest")
    assert keys_of(s3, bucket) == []


def test_the_size_of_a_signed_chunk_has_at_most_eight_digits(cluster, bucket):
    headers = {
        "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
        "x-amz-decoded-content-length": 0,
    }
    body = b"000000000;chunk-signature=%b\r\n\r\n" % (b"0" * 64)
    assert cluster.raw("PUT", f"/{bucket}/k", body, headers).error == (400, "IncompleteBody")


def test_small_pieces_of_a_body_are_joined_in_order(cluster, bucket):
    data = random_bytes(40_000)
    headers = {"transfer-encoding": "chunked", "x-amz-content-sha256": hashlib.sha256(data).hexdigest()}
    assert cluster.raw("PUT", f"/{bucket}/k", in_http_chunks(data, 999), headers).status == 200
    assert cluster.raw("GET", f"/{bucket}/k").body == data


def test_a_header_or_body_of_another_operation_changes_nothing(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="from", Body=b"0123")
    copy, rename = {"x-amz-copy-source": f"{bucket}/from"}, {"x-amz-rename-source": "from"}
    for query, body, headers, status in [
        ("", b"", copy | {"x-amz-copy-source-range": "bytes=0-1"}, 501),
        ("", b"", copy | {"x-amz-checksum-crc32": "AAAAAA=="}, 501),
        ("", b"content", copy, 400),
        ("", b"x", {"x-amz-if-match-size": 7}, 501),
        ("", b"x", {"x-amz-copy-source-if-match": "e"}, 501),
        ("?renameObject", b"content", rename, 400),
        ("?renameObject", b"", rename | {"x-amz-rename-source-if-unmodified-since": "2001"}, 400),
    ]:
        assert cluster.raw("PUT", f"/{bucket}/to{query}", body, headers).status == status, headers
    assert keys_of(s3, bucket) == ["from"]
    xml = b"<CreateBucketConfiguration><Bucket><Type>Directory</Type></Bucket></CreateBucketConfiguration>"
    assert cluster.raw("PUT", f"/{bucket}-new", xml).error == NOT_IMPLEMENTED


def test_a_source_that_can_mean_two_keys_is_not_renamed(cluster, s3, bucket):
    def rename(source):
        return cluster.raw("PUT", f"/{bucket}/to?renameObject", headers={"x-amz-rename-source": source})

    for key in ["k", f"{bucket}/k"]:
        s3.put_object(Bucket=bucket, Key=key)
    assert rename(f"{bucket}/k").error == (400, "InvalidArgument")
    assert rename(f"{bucket}/{bucket}/k").status == 200
    assert keys_of(s3, bucket) == ["k", "to"]


def test_the_list_of_parts_is_compared_with_its_md5(cluster, s3, bucket):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    etag = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1)["ETag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    xml = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()

    def complete(md5):
        return cluster.raw("POST", f"/{bucket}/k?uploadId={upload}", xml, {"content-md5": md5})

    assert complete(WRONG_MD5).error == (400, "BadDigest")
    assert complete(base64.b64encode(hashlib.md5(xml).digest()).decode()).status == 200


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_query_overrides_the_headers_of_a_read(cluster, s3, bucket, method):
    s3.put_object(Bucket=bucket, Key="k", ContentType="text/plain")
    response = cluster.raw(method, f"/{bucket}/k?response-content-type=a%2Fb")
    assert response.headers.get_all("content-type") == ["a/b"]


def test_a_marker_has_no_versions(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="d/")
    source = {"x-amz-copy-source": f"{bucket}/d/?versionId=1-1"}
    assert cluster.raw("PUT", f"/{bucket}/e/", headers=source).status == 404
    size = {"x-amz-object-attributes": "ObjectSize"}
    assert cluster.raw("GET", f"/{bucket}/d/?attributes&versionId=1-1", headers=size).status == 404


def test_the_http_api_drops_no_body_digest_or_idempotency_key(cluster, directory):
    for method, target, body, headers in [
        ("PUT", f"/v1/dirs{directory}/new", b"content", {}),
        ("POST", f"/v1/locks{directory}/new", b"ttl=1h", {}),
        ("PUT", f"/v1/files{directory}/new", b"x", {"content-md5": WRONG_MD5}),
        ("PUT", f"/v1/files{directory}/new", b"x", {"content-digest": f"md5=:{WRONG_MD5}:"}),
        ("DELETE", f"/v1/locks{directory}?force=true", b"", {"idempotency-key": directory}),
    ]:
        assert cluster.api(method, target, body, headers).status == 400, (target, headers)
    empty = {"transfer-encoding": "chunked"}
    assert cluster.api("PUT", f"/v1/dirs{directory}/new", in_http_chunks(b"", 1), empty).status == 201


def test_an_idempotency_key_gives_no_result_from_outside_the_prefix(cluster, directory):
    request = ("PUT", f"/v1/files{directory}/f", b"x", {"idempotency-key": f"{directory}-scope"})
    assert cluster.api(*request).status == 201
    assert cluster.api(*request, key=cluster.key("--prefix", f"{directory}/in")).status == 403
