"""ListObjects, ListObjectsV2 and ListObjectVersions."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from e2e.harness import error_of, keys_of

OPERATIONS = ["list_objects", "list_objects_v2", "list_object_versions"]
# In byte order. In the order of the tree, `a/...` would come first.
KEYS = ["a-b", "a.txt", "a/", "a/x", "a/y-/z", "a/y/z", "a0", "b/c/d", "é"]


def put(s3, bucket, keys):
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else b"data")


def items_of(page):
    """Returns the keys and common prefixes of a page; each of the latter is followed by `*`."""
    keys = [entry["Key"] for entry in page.get("Contents", page.get("Versions", []))]
    return sorted(keys + [entry["Prefix"] + "*" for entry in page.get("CommonPrefixes", [])])


def pages_of(s3, operation, bucket, size, **kwargs):
    paginator = s3.get_paginator(operation)
    return list(paginator.paginate(Bucket=bucket, PaginationConfig={"PageSize": size}, **kwargs))


def listed(s3, bucket, **kwargs):
    return items_of(s3.list_objects_v2(Bucket=bucket, **kwargs))


@pytest.fixture(scope="module")
def filled(cluster):
    """A bucket with KEYS, which no test changes."""
    bucket = cluster.bucket()
    put(cluster.s3(), bucket, KEYS)
    return bucket


@pytest.mark.parametrize("operation", OPERATIONS)
@pytest.mark.parametrize(
    "query, expected",
    [
        ({}, KEYS),
        ({"Delimiter": "/"}, ["a-b", "a.txt", "a/*", "a0", "b/*", "é"]),
        ({"Delimiter": "/", "Prefix": "a/"}, ["a/", "a/x", "a/y-/*", "a/y/*"]),
        ({"Delimiter": "/y", "Prefix": "a"}, ["a-b", "a.txt", "a/", "a/x", "a/y*", "a0"]),
    ],
)
def test_pages_are_full_and_in_byte_order(s3, filled, operation, query, expected):
    pages = pages_of(s3, operation, filled, 3, **query)
    assert [items_of(page) for page in pages] == [
        expected[start : start + 3] for start in range(0, len(expected), 3)
    ]


def test_start_after_need_not_be_a_key(s3, filled):
    assert keys_of(s3, filled) == KEYS
    for after in ["a", "a.", "a/", "a/y", "a//", "b/../", "z" * 2000]:
        assert keys_of(s3, filled, StartAfter=after) == [key for key in KEYS if key > after]
    assert listed(s3, filled, StartAfter="a/x", Delimiter="/") == ["a0", "b/*", "é"]


def test_empty_delimiter_means_none(s3, filled):
    page = s3.list_objects_v2(Bucket=filled, Delimiter="", ContinuationToken="")
    assert (items_of(page), page["KeyCount"], page["MaxKeys"]) == (KEYS, len(KEYS), 1000)
    assert "Delimiter" not in page


def test_prefix_that_names_no_directory_has_no_keys(s3, filled):
    for prefix in ["x/y/", "a0/", "a0/x/", "/", "a//", "../", "a/./", "n" * 300 + "/"]:
        assert listed(s3, filled, Prefix=prefix) == []


@pytest.mark.parametrize("operation", OPERATIONS)
def test_bad_requests(s3, filled, operation):
    call = getattr(s3, operation)
    for prefix in ["", "a/b/"]:
        assert error_of(call, Bucket="no-such-bucket", Prefix=prefix) == (404, "NoSuchBucket")
    assert error_of(call, Bucket=filled, MaxKeys=-1) == (400, "InvalidArgument")
    assert error_of(call, Bucket=filled, EncodingType="rot13") == (400, "InvalidArgument")
    page = call(Bucket=filled, MaxKeys=0)
    assert (items_of(page), page["IsTruncated"]) == ([], False)


def test_bad_markers(s3, filled):
    invalid = (400, "InvalidArgument")
    assert error_of(s3.list_objects_v2, Bucket=filled, ContinuationToken="!") == invalid
    assert error_of(s3.list_object_versions, Bucket=filled, VersionIdMarker="1-1") == invalid


def test_listing_agrees_with_head(s3, filled):
    for entry in s3.list_objects(Bucket=filled, Prefix="a/", Delimiter="/")["Contents"]:
        head = s3.head_object(Bucket=filled, Key=entry["Key"])
        assert (entry["ETag"], entry["Size"]) == (head["ETag"], head["ContentLength"])
        # HTTP dates have whole seconds.
        assert entry["LastModified"] == head["LastModified"]
        assert entry["Owner"]["ID"]
    for wanted in [False, True]:
        entry = s3.list_objects_v2(Bucket=filled, FetchOwner=wanted)["Contents"][0]
        assert ("Owner" in entry) == wanted


def test_time_is_that_of_the_write(s3, bucket):
    s3.put_object(Bucket=bucket, Key="old", Metadata={"mtime": "1"})
    (entry,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert datetime.now(UTC) - entry["LastModified"] < timedelta(hours=1)


def test_url_encoding(cluster, s3, bucket):
    keys = ["a b/%41", "a+b", "c\x01\r\n", "d&<é"]
    put(s3, bucket, keys)
    # boto3 asks for the encoding, and decodes unless the caller has asked too.
    for operation in OPERATIONS:
        assert [items_of(page)[0] for page in pages_of(s3, operation, bucket, 1)] == keys
    page = s3.list_objects_v2(Bucket=bucket, EncodingType="url", Prefix="a", Delimiter="/")
    assert items_of(page) == ["a%20b/*", "a%2Bb"]
    assert s3.list_objects(Bucket=bucket, Prefix="d&<é")["Prefix"] == "d&<é"
    assert b"<Key>a b/%41</Key>" in cluster.raw("GET", f"/{bucket}?prefix=a").body


def test_only_objects_and_markers_are_listed(cluster, s3, bucket):
    put(s3, bucket, ["a/b/gone", "z"])
    s3.delete_object(Bucket=bucket, Key="a/b/gone")
    cluster.dfs("ln", "-s", "z", f"/s3/{bucket}/link")
    page = s3.list_objects_v2(Bucket=bucket, Delimiter="/", MaxKeys=1)
    assert (items_of(page), page["IsTruncated"]) == (["z"], False)
    cluster.dfs("mkdir", f"/s3/{bucket}/made")
    assert listed(s3, bucket) == ["made/", "z"]
    cluster.dfs("put", "-", f"/s3/{bucket}/made/file", input=b"native")
    assert listed(s3, bucket) == ["made/file", "z"]


def test_listing_crosses_shards(cluster, s3, bucket):
    put(s3, bucket, KEYS + ["c/gone"])
    s3.delete_object(Bucket=bucket, Key="c/gone")
    for directory in ["a", "a/y", "c"]:
        cluster.dfs("shard", "split", f"/s3/{bucket}/{directory}")
    other = cluster.s3(node=1)
    pages = pages_of(other, "list_objects_v2", bucket, 2)
    assert [key for page in pages for key in items_of(page)] == KEYS
    assert listed(other, bucket, Delimiter="/") == ["a-b", "a.txt", "a/*", "a0", "b/*", "é"]
    assert listed(other, bucket, Prefix="a/y/no/") == []


def test_unreadable_directory_fails_the_listing(cluster, s3, bucket):
    put(s3, bucket, ["a", "private/x", "z"])
    cluster.dfs("chmod", "755", f"/s3/{bucket}")
    cluster.dfs("chmod", "700", f"/s3/{bucket}/private")
    reader = cluster.s3(key=cluster.key(user="lister"))
    for operation in OPERATIONS:
        assert error_of(getattr(reader, operation), Bucket=bucket) == (403, "AccessDenied")
    assert listed(reader, bucket, Delimiter="/") == ["a", "private/*", "z"]


def test_key_lists_only_within_its_prefix(cluster, filled):
    s3 = cluster.s3(key=cluster.key("--prefix", f"/s3/{filled}/b", "--read-only"))
    assert keys_of(s3, filled, Prefix="b/") == ["b/c/d"]
    assert keys_of(s3, filled, Prefix="b/../a") == []
    for prefix in ["", "b", "a/"]:
        assert error_of(s3.list_objects_v2, Bucket=filled, Prefix=prefix) == (403, "AccessDenied")


def test_versions_are_paged_newest_first_while_they_are_deleted(cluster, s3, bucket):
    cluster.dfs("policy", "set", f"/s3/{bucket}", "--keep-versions", 5)
    for key, size in [("a", 1), ("a", 2), ("a", 3), ("b/", 0), ("c", 1), ("c", 2)]:
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    expected = [("a", 3), ("a", 2), ("a", 1), ("b/", 0), ("c", 2), ("c", 1)]
    pages = pages_of(s3, "list_object_versions", bucket, 1)
    versions = [version for page in pages for version in page["Versions"]]
    assert [(version["Key"], version["Size"]) for version in versions] == expected
    assert [version["IsLatest"] for version in versions] == [True, False, False, True, True, False]
    oldest = s3.get_object(Bucket=bucket, Key="a", VersionId=versions[2]["VersionId"])
    assert (oldest["ETag"], oldest["Body"].read()) == (versions[2]["ETag"], bytes(1))

    deleted = []
    paginator = s3.get_paginator("list_object_versions")
    for page in paginator.paginate(Bucket=bucket, PaginationConfig={"PageSize": 2}):
        for version in page["Versions"]:
            s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
            deleted.append((version["Key"], version["Size"]))
    assert deleted == expected
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.slow
def test_page_is_full_after_many_entries_that_are_not_keys(cluster, s3, bucket):
    def create(op, names, **fields):
        lines = [json.dumps({"op": op, "path": f"/s3/{bucket}/{name}"} | fields) for name in names]
        cluster.dfs("batch", "-", input="\n".join(lines).encode())

    keys = [f"z{number:04}" for number in range(1001)]
    for first in range(0, 10_000, 1_000):
        create("symlink", range(first, first + 1_000), target="z0000")
    create("put", keys, data="")
    page = s3.list_objects_v2(Bucket=bucket, MaxKeys=5000)
    assert (items_of(page), page["IsTruncated"]) == (keys[:1000], True)
