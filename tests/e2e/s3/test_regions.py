"""Signatures for regions whose names s3s rejects. test_requests.py has their signed chunks."""

from urllib.parse import urlsplit

import pytest

from e2e.harness import Key, error_of, keys_of, wire
from e2e.harness.sessions import ROLE, aws_client

WRONG_SIGNATURE = (403, "SignatureDoesNotMatch")


def send(cluster, region, method, target, body=b"", key=None, change=None):
    """Signs a request for a region, and then changes some of its headers."""
    headers = wire.with_defaults({"x-amz-meta-a": "one  two"}, cluster.nodes[0].s3_address, method, body)
    headers = wire.sign(key or cluster.admin_key, method, target, headers, body, region)
    return cluster.raw(method, target, body, headers | (change or {}), signed=False)


@pytest.mark.parametrize("region", ["RegionOne", "dc_1", "s3.example.com"])
def test_any_region_signs_requests(cluster, s3, bucket, region):
    assert send(cluster, region, "PUT", f"/{bucket}/a%20%2B%C3%BC", b"text").status == 200
    assert keys_of(s3, bucket) == ["a +ü"]
    assert b"<KeyCount>1<" in send(cluster, region, "GET", f"/{bucket}?prefix=a%20%2B&list-type=2").body


def test_such_a_signature_is_verified(cluster, s3, bucket):
    def put(**options):
        return send(cluster, "US", "PUT", f"/{bucket}/k", b"text", **options).error

    assert put(key=Key(cluster.admin_key.access_key, "wrong")) == WRONG_SIGNATURE
    assert put(change={"x-amz-meta-a": "other"}) == WRONG_SIGNATURE
    assert put(key=Key("DFSUNKNOWN", "wrong")) == (403, "InvalidAccessKeyId")
    assert keys_of(s3, bucket) == []


def test_boto3_creates_uploads_and_presigns_in_such_a_region(cluster, bucket):
    s3, name = cluster.s3(region_name="RegionOne", signature_version="s3v4"), f"{bucket}-located"
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "RegionOne"})
    assert s3.get_bucket_location(Bucket=name)["LocationConstraint"] == "RegionOne"
    s3.put_object(Bucket=name, Key="a b", Body=b"text")
    assert error_of(s3.get_object, Bucket=name, Key="missing") == (404, "NoSuchKey")
    where = {"Bucket": name, "Key": "a b", "ResponseContentType": "a/b; c"}
    url = urlsplit(s3.generate_presigned_url("get_object", where))
    response = cluster.raw("GET", f"{url.path}?{url.query}", signed=False)
    assert (response.body, response.headers["content-type"]) == (b"text", "a/b; c")
    longer = url.query.replace("Expires=3600", "Expires=3601")
    assert cluster.raw("GET", f"{url.path}?{longer}", signed=False).error == WRONG_SIGNATURE


def test_sts_and_its_sessions_work_in_such_a_region(cluster, bucket):
    sts = aws_client(cluster, "sts", cluster.admin_key, region_name="RegionOne")
    session = sts.assume_role(**ROLE)["Credentials"]
    aws_client(cluster, "s3", session, region_name="RegionOne").put_object(
        Bucket=bucket, Key="k", Body=b"text"
    )
