"""boto3 with its default settings. It sends checksums in headers over HTTP, and in trailers over HTTPS."""

import io

import pytest
import urllib3

from e2e.harness import MIB, keys_of, random_bytes


@pytest.fixture(params=["cluster", "tls_cluster"])
def any_cluster(request):
    return request.getfixturevalue(request.param)


# From 8 MiB on, boto3 uploads and copies in parts, and downloads in ranges.
@pytest.mark.parametrize("size", [0, 300_000, pytest.param(20 * MIB + 1, marks=pytest.mark.slow)])
def test_upload_copy_and_download(any_cluster, size):
    s3, bucket, body = any_cluster.s3(), any_cluster.bucket(), random_bytes(size)
    s3.upload_fileobj(io.BytesIO(body), bucket, "a/first", {"ContentType": "text/csv"})
    s3.copy({"Bucket": bucket, "Key": "a/first"}, bucket, "b/second")

    last_node = any_cluster.s3(-1)
    assert keys_of(last_node, bucket) == ["a/first", "b/second"]
    head = last_node.head_object(Bucket=bucket, Key="a/first")
    assert (head["ContentType"], head.get("ContentEncoding")) == ("text/csv", None)
    for key in ("a/first", "b/second"):
        downloaded = io.BytesIO()
        last_node.download_fileobj(bucket, key, downloaded)
        assert downloaded.getvalue() == body


def test_presigned_urls_work_with_a_plain_http_client(any_cluster):
    s3, target = any_cluster.s3(), {"Bucket": any_cluster.bucket(), "Key": "a b+c/ü"}
    http = urllib3.PoolManager(ca_certs=any_cluster.ca_file, retries=False)
    put = http.request("PUT", s3.generate_presigned_url("put_object", target), body=b"content")
    assert put.status == 200, put.data
    assert http.request("GET", s3.generate_presigned_url("get_object", target)).data == b"content"
