"""Uploads from HTML forms, and the settings for signature version 2 and public writes."""

import base64
import hashlib
import json

import pytest

from e2e.harness import MIB, S3_DOMAIN, Key, error_of, keys_of, random_bytes, read_response, until

from .test_serve import denials

DENIED = (403, "AccessDenied")
FORM = {"content-type": "multipart/form-data; boundary=boundary"}
PART = '--boundary\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n'
END = b"\r\n--boundary--\r\n"


def sign(cluster, bucket, name="k", fields=None, conditions=(), seconds=600, key=None, version="s3v4"):
    """Returns the fields of a form whose policy names all of `fields`."""
    conditions = [*conditions, *({field: value} for field, value in (fields or {}).items())]
    signer = cluster.s3(key=key, signature_version=version)
    return signer.generate_presigned_post(bucket, name, fields, conditions, seconds)["fields"]


def start_of(fields, filename="a.txt"):
    text = "".join(PART.format(name, "") + f"{value}\r\n" for name, value in fields.items())
    return (text + PART.format("file", f'; filename="{filename}"')).encode()


def post(cluster, bucket, fields, content=b"abc", filename="a.txt", end=END, headers=None):
    body = start_of(fields, filename) + content + end
    return cluster.raw("POST", f"/{bucket}", body, FORM | (headers or {}), signed=False)


def put_policy(s3, bucket, effect, prefix):
    resource = f"arn:aws:s3:::{bucket}/{prefix}*"
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:PutObject", "Resource": resource}
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


@pytest.mark.parametrize(("version", "size"), [("s3", 0), ("s3v4", MIB)])
def test_a_form_stores_its_file_with_all_its_fields(cluster, s3, bucket, version, size):
    content = random_bytes(size)
    checksum = base64.b64encode(hashlib.sha256(content).digest()).decode()
    fields = {
        "acl": "public-read",
        "Content-Type": "a/b",
        "Content-Disposition": "attachment; filename=é",
        "Expires": "0",
        "x-amz-meta-a": "1",
        "x-amz-checksum-algorithm": "SHA256",
        "x-amz-checksum-sha256": checksum,
        "tagging": "<Tagging><TagSet><Tag><Key>a b</Key><Value>1</Value></Tag></TagSet></Tagging>",
    }
    fields = sign(cluster, bucket, "in/${filename}", fields, version=version)
    stored = post(cluster, bucket, fields, content, filename="c:\\d\\é +?.txt")
    assert (stored.status, stored.headers["etag"]) == (204, f'"{hashlib.md5(content).hexdigest()}"')
    path = f"/{bucket}/in/%C3%A9%20%2B%3F.txt"
    assert stored.headers["location"] == cluster.nodes[0].s3_url + path
    got = cluster.raw("GET", path, signed=False)
    assert got.body == content
    assert [got.headers[name] for name in ("content-type", "expires", "x-amz-meta-a")] == ["a/b", "0", "1"]
    names = {"Bucket": bucket, "Key": "in/é +?.txt"}
    assert s3.get_object_tagging(**names)["TagSet"] == [{"Key": "a b", "Value": "1"}]
    assert s3.head_object(**names, ChecksumMode="ENABLED")["ChecksumSHA256"] == checksum


def test_a_form_chooses_its_response(cluster, s3, bucket):
    host, etag = f"{bucket}.{S3_DOMAIN}", hashlib.md5(b"abc").hexdigest()

    def send(**fields):
        return post(cluster, "", sign(cluster, bucket, "a&b", fields), headers={"host": host})

    assert [send(success_action_status=it).status for it in ("200", "201", "404")] == [200, 201, 204]
    texts = {it.tag: it.text for it in send(success_action_status="201").xml()}
    assert texts == {"Location": f"http://{host}/a%26b", "Bucket": bucket, "Key": "a&b", "ETag": f'"{etag}"'}
    moved = send(success_action_redirect="https://a.test/?n=1#top")
    url = f"https://a.test/?n=1&bucket={bucket}&key=a%26b&etag=%22{etag}%22#top"
    assert (moved.status, moved.headers["location"]) == (303, url)
    assert send(success_action_redirect="javascript:alert(1)").status == 204
    assert send(**{"If-None-Match": "*"}).status == 412
    assert s3.head_object(Bucket=bucket, Key="a&b")["ContentType"] == "application/octet-stream"


def test_a_form_that_its_policy_does_not_allow_stores_nothing(cluster, s3, bucket):
    good, other = sign(cluster, bucket, "in/${filename}"), cluster.bucket()
    for fields, error in [
        (good | {"key": "out/k"}, DENIED),
        (good | {"acl": "public-read"}, DENIED),
        (good | {"KEY": "out/k"}, (400, "InvalidArgument")),
        (good | {"key": "in/../k"}, (400, "InvalidArgument")),
        (good | {"key": "in/"}, (400, "InvalidArgument")),
        (good | {"policy": sign(cluster, bucket)["policy"], "key": "k"}, (403, "SignatureDoesNotMatch")),
        (good | {"x-ignore-a": "x" * 70_000}, (400, "MaxPostPreDataLengthExceededError")),
        (good | {"x-amz-checksum-crc32": "AAAAAA=="}, (400, "BadDigest")),
        (sign(cluster, bucket, seconds=-10), DENIED),
        (sign(cluster, other), DENIED),
        (sign(cluster, other) | {"bucket": other}, DENIED),
        (sign(cluster, bucket, key=Key("UNKNOWN", "x")), (403, "InvalidAccessKeyId")),
        (sign(cluster, bucket, fields={"x-amz-copy-source": "a/b"}), (501, "NotImplemented")),
        (sign(cluster, bucket, fields={"x-amz-storage-class": "GLACIER"}), (501, "NotImplemented")),
        (sign(cluster, bucket, fields={"x-amz-server-side-encryption": "AES256"}), (501, "NotImplemented")),
        ({"key": "k"}, DENIED),
    ]:
        assert post(cluster, bucket, fields).error == error, fields
    assert post(cluster, bucket, good, headers={"x-amz-acl": "public-read"}).status == 400
    assert keys_of(s3, bucket) == keys_of(s3, other) == []


@pytest.mark.parametrize("size", [10, MIB])
def test_a_file_of_the_wrong_size_or_in_an_incomplete_form_replaces_nothing(cluster, bucket, size):
    fields = sign(cluster, bucket, conditions=[["content-length-range", size, size]])
    kept = random_bytes(size)
    assert post(cluster, bucket, fields, kept).status == 204
    for length, end, code in [
        (size + 1, END, "EntityTooLarge"),
        (size - 1, END, "EntityTooSmall"),
        (size, b"\r\n--boundary", "MalformedPOSTRequest"),
        (size, b"\r\n" + start_of({}) + END, "IncorrectNumberOfFilesInPostRequest"),
    ]:
        assert post(cluster, bucket, fields, bytes(length), end=end).error == (400, code)
    # The response does not wait for the rest of the file.
    huge = FORM | {"content-length": 1 << 40}
    assert post(cluster, bucket, fields, bytes(size + 50_000), end=b"", headers=huge).status == 400
    assert cluster.raw("GET", f"/{bucket}/k").body == kept


def test_scopes_policies_quotas_audit_and_metrics_apply_to_a_form(new_cluster):
    cluster = new_cluster(nodes=1)
    bucket, s3 = cluster.bucket(), cluster.s3()
    scoped, wrong = cluster.key("--prefix", f"/s3/{bucket}/in"), Key(cluster.key().access_key, "wrong")
    cluster.dfs("quota", "set", f"/s3/{bucket}", "--bytes", "5")
    put_policy(s3, bucket, "Deny", "in/closed")

    def send(name, key=scoped):
        return post(cluster, bucket, sign(cluster, bucket, name, key=key)).error

    assert send("out/a") == send("in/closed") == send("in/a", cluster.key(user="ben")) == DENIED
    assert send("in/a", wrong) == (403, "SignatureDoesNotMatch")
    assert send("in/a") == (204, None)
    assert send("in/b") == (403, "QuotaExceeded")
    for line in [
        {"key": scoped.access_key, "path": f"/s3/{bucket}/out/a"},
        {"args": {"key": wrong.access_key}},
    ]:
        until(lambda: any(line.items() <= it.items() for it in denials(cluster.nodes[0])), f"audited: {line}")
    assert b'"PostObject"' in cluster.api("GET", "/metrics").body


def test_signature_version_2_can_be_turned_off(new_cluster):
    cluster = new_cluster(nodes=1)
    bucket, old = cluster.bucket(), cluster.s3(signature_version="s3")
    url = old.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
    target, form = url.removeprefix(cluster.nodes[0].s3_url), sign(cluster, bucket, version="s3")
    assert post(cluster, bucket, form).status == 204
    cluster.dfs("config", "set", "--yes", "s3_signature_v2", "no")
    until(lambda: cluster.raw("GET", target, signed=False).status == 400, "the URL is rejected")
    assert b"s3_signature_v2" in post(cluster, bucket, form).body
    assert error_of(old.get_object, Bucket=bucket, Key="k") == (400, "InvalidRequest")
    assert post(cluster, bucket, sign(cluster, bucket)).status == 204


def test_an_unsigned_write_needs_the_setting_and_a_grant(new_cluster):
    cluster = new_cluster(nodes=1)
    by_acl, by_policy, s3 = cluster.bucket(), cluster.bucket(), cluster.s3()

    def unsigned(method, target, headers=None):
        return cluster.raw(method, target, headers=headers, signed=False)

    def grant(acl="public-read-write"):
        return cluster.raw("PUT", f"/{by_acl}?acl", headers={"x-amz-acl": acl})

    assert b"s3_public_writes" in grant().body
    assert error_of(s3.create_bucket, Bucket="new", ACL="public-read-write") == DENIED
    assert error_of(s3.head_bucket, Bucket="new")[0] == 404
    cluster.dfs("config", "set", "--yes", "s3_public_writes", "yes")
    until(lambda: grant().status == 200, "the ACL is accepted")
    document = cluster.raw("GET", f"/{by_acl}?acl").body
    assert grant("public-read").status == 200
    assert unsigned("PUT", f"/{by_acl}/k").error == DENIED
    assert cluster.raw("PUT", f"/{by_acl}?acl", document).status == 200
    put_policy(s3, by_policy, "Allow", "")
    for bucket in (by_acl, by_policy):
        assert unsigned("PUT", f"/{bucket}/k").status == 200
        assert post(cluster, bucket, {"key": "form"}).status == 204
        for method, target, headers in [
            ("GET", "/k", {}),
            ("PUT", "/k?acl", {"x-amz-acl": "public-read"}),
            ("PUT", "/copy", {"x-amz-copy-source": f"{bucket}/k"}),
            ("PUT", "/moved?renameObject", {"x-amz-rename-source": "k"}),
            ("DELETE", "/k?versionId=null", {}),
            ("DELETE", "", {}),
        ]:
            assert unsigned(method, f"/{bucket}{target}", headers).error == DENIED, (bucket, target)
        upload = unsigned("POST", f"/{bucket}/k?uploads").xml().findtext("UploadId")
        etag = unsigned("PUT", f"/{bucket}/k?uploadId={upload}&partNumber=1").headers["etag"]
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        parts = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
        assert cluster.raw("POST", f"/{bucket}/k?uploadId={upload}", parts, signed=False).status == 200
    # A denied write is answered without its body.
    announced = {"content-length": 1_000, "expect": "100-continue"}
    with cluster.start_raw("PUT", f"/{cluster.bucket()}/k", headers=announced, signed=False) as connection:
        assert connection.recv(12) == b"HTTP/1.1 403"
    assert unsigned("DELETE", f"/{by_acl}/k").status == 204
    assert [it.text for it in unsigned("GET", f"/{by_acl}").xml().iter("Key")] == ["form"]
    cluster.dfs("config", "unset", "--yes", "s3_public_writes")
    for bucket in (by_acl, by_policy):
        until(lambda: b"s3_public_writes" in unsigned("PUT", f"/{bucket}/k").body, "writes have ended")


@pytest.mark.slow
def test_memory_is_bounded_during_a_large_form_upload(new_cluster):
    cluster, size_mib = new_cluster(nodes=1), 768
    bucket, node, block = cluster.bucket(), cluster.nodes[0], random_bytes(MIB)
    start, md5 = start_of(sign(cluster, bucket)), hashlib.md5()
    headers = FORM | {"content-length": len(start) + size_mib * MIB + len(END)}
    before, peak = node.memory_mib(), 0
    with cluster.start_raw("POST", f"/{bucket}", headers=headers, signed=False) as connection:
        connection.sendall(start)
        for _ in range(size_mib):
            connection.sendall(block)
            md5.update(block)
            peak = max(peak, node.memory_mib())
        connection.sendall(END)
        assert read_response(connection).headers["etag"] == f'"{md5.hexdigest()}"'
    assert peak - before < size_mib / 3
