"""Buckets and prefixes that are divided by name range."""

import itertools

import pytest

from e2e.harness import error_of, keys_of

# Keys and names sort differently around `/`.
KEYS = ["a", "g!", "g-1/x", "g.txt", "g/a", "g/n/x", "g/z", "g0", "m/", "m.x", "t", "z/y/x", "é"]


@pytest.fixture
def cluster(new_cluster):
    return new_cluster(nodes=1)


def divide(cluster, path, *names):
    for name in names:
        cluster.dfs("shard", "split", f"/s3/{path}", "--at", name)


def pages(s3, bucket, operation, size, **query):
    found = s3.get_paginator(operation).paginate(Bucket=bucket, PaginationConfig={"PageSize": size}, **query)
    fields = ("Contents", "Versions", "Uploads", "CommonPrefixes")
    return [
        [it.get("Key") or it["Prefix"] for field in fields for it in page.get(field, [])] for page in found
    ]


@pytest.mark.slow
def test_listings_are_the_same_after_splits(cluster, s3, bucket):
    for key in [*KEYS, "t"]:
        s3.put_object(Bucket=bucket, Key=key)
    for key in ("b", "g/u", "g.u", "u"):
        s3.create_multipart_upload(Bucket=bucket, Key=key)

    def listings():
        operations = ("list_objects_v2", "list_object_versions", "list_multipart_uploads")
        cases = itertools.product(operations, (2, 1000), ("", "g", "g/"), ("", "/", "."))
        found = {it: pages(s3, bucket, *it[:2], Prefix=it[2], Delimiter=it[3]) for it in cases}
        return found | {key: keys_of(s3, bucket, StartAfter=key) for key in KEYS}

    before = listings()
    divide(cluster, bucket, "g", "t", "g.", "g0", "m.", "n", "g-")
    divide(cluster, f"{bucket}/g", "n")
    assert listings() == before


def test_a_multipart_upload_continues_across_a_split(cluster, s3, bucket):
    upload = {"Bucket": bucket, "Key": "z"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    divide(cluster, bucket, "g")
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]
    divide(cluster, bucket, "t")
    assert len(s3.list_parts(**upload)["Parts"]) == 1
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    s3.copy_object(Bucket=bucket, Key="h", CopySource=f"{bucket}/z")
    assert s3.get_object(Bucket=bucket, Key="h")["Body"].read() == b"data"


@pytest.mark.parametrize("prefix", ["", "p/q/"])
def test_only_an_emptied_bucket_can_be_deleted(cluster, s3, bucket, prefix):
    keys = [{"Key": prefix + name} for name in ("a", "h/x", "z")]
    for key in keys:
        s3.put_object(Bucket=bucket, **key)
    divide(cluster, f"{bucket}/{prefix}", "g", "t")
    assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": keys[:2]})
    assert pages(s3, bucket, "list_objects_v2", 9, Delimiter="/") == [[prefix[:2] or "z"]]
    assert error_of(s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
    s3.delete_object(Bucket=bucket, **keys[2])
    assert pages(s3, bucket, "list_objects_v2", 9, Delimiter="/") == [[]]
    s3.delete_bucket(Bucket=bucket)
    cluster.dfs("fsck")


def test_a_directory_from_mkdir_is_a_key_while_all_its_ranges_are_empty(cluster, s3, bucket):
    cluster.dfs("mkdir", f"/s3/{bucket}/d")
    divide(cluster, f"{bucket}/d", "g", "t")
    s3.put_object(Bucket=bucket, Key="d/z")
    assert keys_of(s3, bucket) == ["d/z"]
    s3.delete_object(Bucket=bucket, Key="d/z")
    for prefix, delimiter in itertools.product(("", "d", "d/"), ("", "/")):
        assert pages(s3, bucket, "list_objects_v2", 1, Prefix=prefix, Delimiter=delimiter) == [["d/"]]
    s3.head_object(Bucket=bucket, Key="d/")
    assert error_of(s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
    s3.delete_object(Bucket=bucket, Key="d/")
    assert keys_of(s3, bucket) == []
    s3.delete_bucket(Bucket=bucket)
