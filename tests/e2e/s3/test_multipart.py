"""Multipart uploads through S3."""

import base64
import hashlib
import zlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, error_of, keys_of, random_bytes

# The smallest part that may precede another, and three bytes that no chunk is aligned with.
FIRST = random_bytes(5 * MIB + 3, seed=1)
NO_SUCH_UPLOAD = (404, "NoSuchUpload")
INVALID_PART = (400, "InvalidPart")


class Upload:
    """A multipart upload, and the list of its parts for CompleteMultipartUpload."""

    def __init__(self, s3, bucket, key="d/k", **options):
        self.s3, self.parts = s3, {}
        self.object = {"Bucket": bucket, "Key": key}
        self.id = s3.create_multipart_upload(**self.object, **options)["UploadId"]
        self.names = {**self.object, "UploadId": self.id}

    def put(self, number, body, s3=None, **options):
        response = (s3 or self.s3).upload_part(**self.names, PartNumber=number, Body=body, **options)
        self.parts[number] = {"PartNumber": number, "ETag": response["ETag"]}
        return response

    def copy(self, number, source, **options):
        response = self.s3.upload_part_copy(**self.names, PartNumber=number, CopySource=source, **options)
        self.parts[number] = {"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"]}
        return response["CopyPartResult"]

    def complete(self, parts=None, s3=None, **options):
        parts = [self.parts[number] for number in sorted(self.parts)] if parts is None else parts
        return (s3 or self.s3).complete_multipart_upload(
            **self.names, MultipartUpload={"Parts": parts}, **options
        )

    def listed(self, **options):
        parts = self.s3.list_parts(**self.names, **options).get("Parts", [])
        return [(part["PartNumber"], part["Size"]) for part in parts]

    def read(self, **options):
        return self.s3.get_object(**self.object, **options)["Body"].read()


def etag_of(*parts):
    digests = b"".join(hashlib.md5(part).digest() for part in parts)
    return f'"{hashlib.md5(digests).hexdigest()}-{len(parts)}"'


def crc32(data):
    return zlib.crc32(data).to_bytes(4, "big")


def crc64nvme(data):
    """The CRC of the NVM Command Set Specification. botocore has it only with awscrt."""
    table, ones = list(range(256)), 2**64 - 1
    for _ in range(8):
        table = [(entry >> 1) ^ (0x9A6C9329AC4BC9B5 * (entry & 1)) for entry in table]
    crc = ones
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return (crc ^ ones).to_bytes(8, "big")


def text(digest):
    return base64.b64encode(digest).decode()


def uploads_of(s3, bucket, **options):
    """Returns the keys with their ids, and the common prefixes, of all pages."""
    pages = list(s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, **options))
    uploads = [(entry["Key"], entry["UploadId"]) for page in pages for entry in page.get("Uploads", [])]
    return uploads, [entry["Prefix"] for page in pages for entry in page.get("CommonPrefixes", [])]


def test_upload_continues_through_any_node_and_is_invisible_until_complete(cluster, s3, bucket):
    upload = Upload(s3, bucket, ContentType="text/x-a", Metadata={"m": "1"}, Tagging="t=2")
    upload.put(9, b"replaced", cluster.s3(1))
    upload.put(9, b"end", cluster.s3(2))
    upload.put(4, FIRST, cluster.s3(1))
    upload.put(7, b"left out")
    assert upload.listed() == [(4, len(FIRST)), (7, 8), (9, 3)]
    page = s3.list_parts(**upload.names, MaxParts=1, PartNumberMarker=4)
    assert (len(page["Parts"]), page["IsTruncated"], page["NextPartNumberMarker"]) == (1, True, 7)
    assert "CommonPrefixes" not in s3.list_objects_v2(Bucket=bucket, Delimiter="/")

    del upload.parts[7]
    assert upload.complete(s3=cluster.s3(2))["ETag"] == etag_of(FIRST, b"end")
    head = s3.head_object(**upload.object)
    assert (head["ETag"], head["ContentType"], head["Metadata"]) == (
        etag_of(FIRST, b"end"),
        "text/x-a",
        {"m": "1"},
    )
    assert s3.get_object_tagging(**upload.object)["TagSet"] == [{"Key": "t", "Value": "2"}]
    assert cluster.dfs("cat", f"/s3/{bucket}/d/k").stdout == FIRST + b"end"
    assert upload.read(Range=f"bytes={len(FIRST) - 2}-") == FIRST[-2:] + b"end"
    assert upload.read(PartNumber=2) == b"end"
    assert uploads_of(s3, bucket) == ([], [])


def test_repeated_complete_succeeds_until_the_object_is_replaced(cluster, s3, bucket):
    upload = Upload(s3, bucket, ChecksumAlgorithm="CRC32")
    upload.put(1, b"small")
    clients = [cluster.s3(node) for node in (0, 1, 2)]
    with ThreadPoolExecutor() as pool:
        responses = list(pool.map(lambda client: upload.complete(s3=client, IfNoneMatch="*"), clients))
    responses.append(upload.complete(IfNoneMatch="*"))
    assert len({(it["ETag"], it["ChecksumCRC32"]) for it in responses}) == 1
    assert error_of(upload.complete, [{"PartNumber": 1, "ETag": "0" * 32}]) == NO_SUCH_UPLOAD
    s3.put_object(**upload.object, Body=b"newer")
    assert error_of(upload.complete) == NO_SUCH_UPLOAD
    assert upload.read() == b"newer"


def test_lost_condition_keeps_the_object_and_the_upload(s3, bucket):
    upload = Upload(s3, bucket)
    upload.put(1, b"new")
    assert error_of(upload.complete, IfMatch="0" * 32) == (404, "NoSuchKey")
    etag = s3.put_object(**upload.object, Body=b"old")["ETag"]
    for condition in ({"IfNoneMatch": "*"}, {"IfMatch": "0" * 32}):
        assert error_of(upload.complete, **condition) == (412, "PreconditionFailed")
    assert upload.read() == b"old"
    upload.complete(IfMatch=etag)
    assert upload.read() == b"new"


def test_lock_stops_the_completion_but_not_the_parts(cluster, s3, bucket):
    upload, path = Upload(s3, bucket), f"/s3/{bucket}/d/k"
    token = cluster.json("lock", path)["token"]
    upload.put(1, FIRST[:MIB])
    assert error_of(upload.complete) == (423, "Locked")
    cluster.dfs("unlock", "--token", token, path)
    upload.complete()


def test_native_append_outdates_all_that_described_the_parts(cluster, s3, bucket):
    upload = Upload(s3, bucket, ChecksumAlgorithm="CRC32")
    upload.put(1, b"a")
    etag = upload.complete()["ETag"]
    cluster.dfs("append", "-", f"/s3/{bucket}/d/k", input=b"b")
    head = s3.head_object(**upload.object, ChecksumMode="ENABLED")
    assert head["ETag"] != etag and "ChecksumCRC32" not in head
    assert upload.read(PartNumber=1) == b"ab"
    assert error_of(upload.complete) == NO_SUCH_UPLOAD


def test_bad_list_of_parts_gets_an_error_status(s3, bucket):
    upload = Upload(s3, bucket)
    upload.put(1, b"a")
    upload.put(2, b"b")
    one, two = upload.parts[1], upload.parts[2]
    for parts, error in [
        ([], (400, "MalformedXML")),
        ([{"PartNumber": 1}], (400, "MalformedXML")),
        ([two, one], (400, "InvalidPartOrder")),
        ([one, one], (400, "InvalidPartOrder")),
        ([{**one, "PartNumber": 3}], INVALID_PART),
        ([{**one, "ETag": two["ETag"]}], INVALID_PART),
        ([{**one, "ChecksumCRC32": text(crc32(b"other"))}], INVALID_PART),
        ([one, two], (400, "EntityTooSmall")),
    ]:
        assert error_of(upload.complete, parts) == error, parts
    assert error_of(upload.complete, [two], MpuObjectSize=2) == (400, "InvalidRequest")
    assert keys_of(s3, bucket) == []
    upload.complete([{**two, "ETag": two["ETag"].strip('"')}], MpuObjectSize=1)
    assert upload.read() == b"b"


def test_bad_part_keeps_its_predecessor(s3, bucket):
    upload = Upload(s3, bucket)
    upload.put(1, b"good")
    for body in (b"small", FIRST[:MIB]):
        assert error_of(upload.put, 1, body, ContentMD5=text(bytes(16))) == (400, "BadDigest")
    for number in (0, 10_001, 65_535):
        assert error_of(upload.put, number, b"x") == (400, "InvalidArgument")
    assert upload.listed() == [(1, 4)]


def test_ended_or_unknown_upload_is_not_found(s3, bucket):
    aborted, other = Upload(s3, bucket), Upload(s3, bucket, "other")
    aborted.put(1, b"x")
    s3.abort_multipart_upload(**aborted.names)
    parts = {"Parts": list(aborted.parts.values())}
    for names, error in [
        (aborted.names, NO_SUCH_UPLOAD),
        ({**other.names, "Key": "not/its/key"}, NO_SUCH_UPLOAD),
        ({**other.names, "UploadId": "malformed"}, NO_SUCH_UPLOAD),
        ({**other.names, "Bucket": "no-such-bucket"}, (404, "NoSuchBucket")),
    ]:
        assert error_of(s3.upload_part, **names, PartNumber=1, Body=b"x") == error
        assert error_of(s3.list_parts, **names) == error
        assert error_of(s3.complete_multipart_upload, **names, MultipartUpload=parts) == error
        assert error_of(s3.abort_multipart_upload, **names) == error
    assert error_of(aborted.put, 1, FIRST[:MIB]) == NO_SUCH_UPLOAD
    s3.delete_bucket(Bucket=bucket)


def test_key_that_the_tree_cannot_hold_is_refused(s3, bucket):
    upload = Upload(s3, bucket, "a")
    upload.put(1, b"x")
    s3.put_object(Bucket=bucket, Key="a/b", Body=b"")
    for key, status in [("a", 409), ("a/b/c", 409), ("d/", 400), ("d//k", 400)]:
        assert error_of(Upload, s3, bucket, key)[0] == status
    assert error_of(upload.complete)[0] == 409
    # The directory of an open upload is not listed, but a file may not replace it.
    Upload(s3, bucket, "open/k")
    assert error_of(s3.put_object, Bucket=bucket, Key="open", Body=b"")[0] == 409
    assert error_of(Upload, s3, "no-such-bucket") == (404, "NoSuchBucket")


def test_checksum_of_the_object_follows_from_those_of_its_parts(s3, bucket):
    s3.put_object(Bucket=bucket, Key="first", Body=FIRST)
    digests = [hashlib.sha256(part).digest() for part in (FIRST, b"end")]
    composite = text(hashlib.sha256(b"".join(digests)).digest()) + "-2"
    for algorithm, kind, expected, last in [
        ("SHA256", "COMPOSITE", composite, digests[1]),
        ("CRC32", "FULL_OBJECT", text(crc32(FIRST + b"end")), crc32(b"end")),
    ]:
        field = "Checksum" + algorithm
        upload = Upload(s3, bucket, ChecksumAlgorithm=algorithm, ChecksumType=kind)
        upload.copy(1, f"{bucket}/first")
        assert upload.put(2, b"end", ChecksumAlgorithm=algorithm)[field] == text(last)
        assert error_of(upload.complete, **{field: text(last)}) == (400, "BadDigest")
        assert upload.complete(**{field: expected})["ChecksumType"] == kind
        assert s3.head_object(**upload.object, ChecksumMode="ENABLED")[field] == expected
        parts = s3.get_object_attributes(**upload.object, ObjectAttributes=["ObjectParts"])["ObjectParts"]
        assert parts["Parts"][1] == {"PartNumber": 2, "Size": 3, field: text(last)}
    refused = error_of(Upload, s3, bucket, ChecksumAlgorithm="SHA256", ChecksumType="FULL_OBJECT")
    assert refused == (400, "InvalidRequest")


@pytest.mark.slow
def test_crc64nvme_of_the_object_is_that_of_all_its_bytes(s3, bucket):
    assert crc64nvme(b"123456789").hex() == "ae8b14860a799888"
    field = "ChecksumCRC64NVME"
    first, last, whole = (text(crc64nvme(data)) for data in (FIRST, b"end", FIRST + b"end"))
    upload = Upload(s3, bucket, ChecksumAlgorithm="CRC64NVME")
    assert error_of(upload.put, 2, b"end", **{field: first}) == (400, "BadDigest")
    for number, body, checksum in [(1, FIRST, first), (2, b"end", last)]:
        assert upload.put(number, body, **{field: checksum})[field] == checksum
        upload.parts[number][field] = checksum
    assert [part[field] for part in s3.list_parts(**upload.names)["Parts"]] == [first, last]
    assert error_of(upload.complete, **{field: last}) == (400, "BadDigest")
    completed = upload.complete(**{field: whole}, ChecksumType="FULL_OBJECT")
    for response in (completed, s3.head_object(**upload.object, ChecksumMode="ENABLED")):
        assert (response[field], response["ChecksumType"]) == (whole, "FULL_OBJECT")
    refused = error_of(Upload, s3, bucket, ChecksumAlgorithm="CRC64NVME", ChecksumType="COMPOSITE")
    assert refused == (400, "InvalidRequest")


def test_part_is_copied_from_any_range(s3, bucket):
    content = FIRST + FIRST[:MIB]
    etag = s3.put_object(Bucket=bucket, Key="source", Body=content)["ETag"]
    upload, source = Upload(s3, bucket), f"{bucket}/source"
    upload.copy(1, source, CopySourceRange=f"bytes=70001-{5 * MIB + 80000}", CopySourceIfMatch=etag)
    upload.copy(2, source, CopySourceRange="bytes=5-5")
    for options, error in [
        ({"CopySourceRange": f"bytes=0-{len(content)}"}, "InvalidRange"),
        ({"CopySourceRange": "bytes=0-"}, "InvalidArgument"),
        ({"CopySourceRange": "bytes=2-1"}, "InvalidArgument"),
        ({"CopySourceIfMatch": "0" * 32}, "PreconditionFailed"),
    ]:
        assert error_of(upload.copy, 3, source, **options)[1] == error
    assert error_of(upload.copy, 3, f"{bucket}/missing") == (404, "NoSuchKey")
    s3.delete_object(Bucket=bucket, Key="source")
    parts = content[70001 : 5 * MIB + 80001], content[5:6]
    assert upload.complete()["ETag"] == etag_of(*parts)
    assert upload.read() == b"".join(parts)


def test_uploads_are_listed_by_key_and_then_by_age(s3, bucket):
    made = [(key, Upload(s3, bucket, key).id) for key in ["a0", "a/x", "a-b", "a/x", "a/y/z", "a/x", "b/c"]]
    in_order = sorted(made, key=lambda upload: upload[0])
    for size in (1, 2, 1000):
        assert uploads_of(s3, bucket, MaxUploads=size) == (in_order, [])
        assert uploads_of(s3, bucket, MaxUploads=size, Delimiter="/") == ([made[2], made[0]], ["a/", "b/"])
    assert uploads_of(s3, bucket, Prefix="a/", Delimiter="/") == (in_order[1:4], ["a/y/"])
    assert uploads_of(s3, bucket, KeyMarker="a/x") == (in_order[4:], [])
    for prefix in ("c/", "a//", "a/y/zz"):
        assert uploads_of(s3, bucket, Prefix=prefix) == ([], [])
    assert error_of(s3.list_multipart_uploads, Bucket="no-such-bucket") == (404, "NoSuchBucket")


def test_upload_is_closed_to_other_users_and_narrower_keys(cluster, s3, bucket):
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    upload = Upload(s3, bucket, "k")
    upload.put(1, b"x")
    other = cluster.s3(key=cluster.key(user="multipart-other"))
    for client in (other, cluster.s3(key=cluster.key("--prefix", f"/s3/{bucket}/d"))):
        assert error_of(upload.put, 2, b"y", client)[0] == 403
        assert error_of(upload.complete, s3=client)[0] == 403
        assert error_of(client.list_parts, **upload.names)[0] == 403
        assert error_of(client.abort_multipart_upload, **upload.names)[0] == 403
    assert uploads_of(other, bucket) == ([], [])


@pytest.mark.slow
def test_upload_survives_a_split_and_the_loss_of_its_leader(new_cluster):
    cluster = new_cluster()
    bucket = cluster.bucket()
    upload, outside = Upload(cluster.s3(), bucket), Upload(cluster.s3(), bucket, "e")
    upload.put(1, FIRST)
    cluster.dfs("shard", "split", f"/s3/{bucket}/d")
    assert uploads_of(upload.s3, bucket)[0] == [("d/k", upload.id), ("e", outside.id)]
    cluster.dfs("fsck")
    leader = cluster.leader()
    leader.kill()
    survivor = next(at for at, node in enumerate(cluster.nodes) if node is not leader)
    upload.s3 = cluster.s3(survivor, retries={"max_attempts": 10})
    upload.put(2, FIRST[:MIB])
    upload.complete()
    assert upload.read() == FIRST + FIRST[:MIB]
    leader.start()
    cluster.wait_until_healthy()
    cluster.dfs("fsck")


def test_an_upload_continues_when_its_key_becomes_the_root_of_a_shard(cluster, s3, bucket):
    completed, aborted = Upload(s3, bucket, "d/k"), Upload(s3, bucket, "d/k")
    s3.put_object(Bucket=bucket, Key="d/k/below")
    for root in ["d", "d/k"]:
        cluster.dfs("shard", "split", f"/s3/{bucket}/{root}")
    completed.put(1, b"part")
    assert completed.listed() == [(1, 4)]
    s3.abort_multipart_upload(**aborted.names)
    assert [it["UploadId"] for it in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == [completed.id]
    assert error_of(completed.complete) == (409, "KeyConflict")
    s3.delete_object(Bucket=bucket, Key="d/k/below")
    completed.complete()
    assert completed.read() == b"part"
