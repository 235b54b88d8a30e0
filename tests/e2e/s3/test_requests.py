"""What is checked before an operation takes effect: its support, its signature and its body."""

import base64
import email.utils
import hashlib
import hmac
import socket
import time
import urllib.parse
import zlib

import pytest

from e2e.harness import MIB, S3_DOMAIN, Key, error_of, keys_of, random_bytes, read_response, wire

NOT_IMPLEMENTED = (501, "NotImplemented")
BAD_DIGEST = (400, "BadDigest")
INCOMPLETE = (400, "IncompleteBody")


def b64(digest):
    return base64.b64encode(digest).decode()


def crc32(data):
    return b64(zlib.crc32(data).to_bytes(4, "big"))


def target_of(url):
    return urllib.parse.urlsplit(url)._replace(scheme="", netloc="").geturl()


def test_unknown_query_names_change_nothing(cluster, s3, bucket):
    empty = cluster.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    for method in ["PUT", "DELETE"]:
        for query in ["annotation", "encryption", "partNumber=1", "restore", "uploads"]:
            assert cluster.raw(method, f"/{bucket}/k?{query}").error == NOT_IMPLEMENTED, query
    assert cluster.raw("DELETE", f"/{bucket}/k?renameObject").error == NOT_IMPLEMENTED
    assert cluster.raw("PUT", f"/{bucket}/k?renameObject").status == 400
    for query in ["metadataConfiguration", "versioning", "website", "acl"]:
        assert cluster.raw("DELETE", f"/{empty}?{query}").error == NOT_IMPLEMENTED, query
    s3.head_bucket(Bucket=empty)
    assert cluster.raw("GET", f"/{bucket}/k?x-id=GetObject").body == b"kept"


def test_headers_of_missing_features_change_nothing(cluster, s3, bucket):
    for name, value in {
        "x-amz-acl": "bucket-owner-read",
        "x-amz-grant-read": "id=1",
        "x-amz-server-side-encryption": "AES256",
        "x-amz-object-lock-other": "ON",
        "x-amz-storage-class": "GLACIER",
        "x-amz-write-offset-bytes": "1",
        "x-amz-checksum-xxhash64": "AAAAAAAAAAA=",
        "x-amz-rename-source": "other",
        "x-amz-meta-snowball-auto-extract": "true",
        "x-amz-replication-status": "REPLICA",
        "x-amz-object-ownership": "BucketOwnerEnforced",
        "x-amz-if-generation": "1",
        "x-minio-source-mtime": "2001-01-01T00:00:00Z",
        "x-goog-if-generation-match": "0",
        "x-oss-forbid-overwrite": "true",
        "content-range": "bytes 1-1/2",
        "if-match": '"a", "b"',
    }.items():
        assert cluster.raw("PUT", f"/{bucket}/k", b"x", {name: value}).error == NOT_IMPLEMENTED, name
    assert keys_of(s3, bucket) == []
    s3.put_object(Bucket=bucket, Key="k", ACL="private", StorageClass="STANDARD")


def test_an_error_has_the_id_of_its_request(cluster, bucket):
    response = cluster.raw("GET", f"/{bucket}/missing")
    assert response.xml().findtext("RequestId") == response.headers["x-amz-request-id"]
    assert f"/s3/{bucket}/missing" in response.xml().findtext("Message")


def test_errors_of_the_signature_and_the_path_say_what_is_wrong(cluster, bucket):
    def message(target, **options):
        return cluster.raw("PUT", target, **options).xml().findtext("Message", "")

    assert "secret key" in message(f"/{bucket}/k", key=Key(cluster.admin_key.access_key, "wrong"))
    assert "lowercase" in message("/My_Bucket")
    assert "1,024" in message(f"/{bucket}/" + "a/" * 512 + "k")


def test_only_a_valid_signature_is_accepted(cluster, bucket):
    def get(**options):
        return cluster.raw("GET", f"/{bucket}", **options).error

    assert get(signed=False) == (403, "AccessDenied")
    assert get(key=Key(cluster.admin_key.access_key, "wrong")) == (403, "SignatureDoesNotMatch")
    assert get(key=Key("UNKNOWN", "wrong")) == (403, "InvalidAccessKeyId")
    old = cluster.s3(signature_version="s3")
    old.put_object(Bucket=bucket, Key="k", Body=b"1", Metadata={"a": "1"})
    assert old.get_object(Bucket=bucket, Key="k")["Body"].read() == b"1"


def test_version_2_must_sign_the_path_of_a_bucket_as_it_is_sent(cluster, bucket):
    def get(sent, signed, **headers):
        key, date = cluster.admin_key, email.utils.formatdate(usegmt=True)
        digest = hmac.digest(key.secret_key.encode(), f"GET\n\n\n{date}\n{signed}".encode(), "sha1")
        headers |= {"date": date, "authorization": f"AWS {key.access_key}:{b64(digest)}"}
        return cluster.raw("GET", f"{sent}?list-type=2", headers=headers, signed=False)

    path = f"/{bucket}"
    assert get(path, path).status == get(f"{path}/", f"{path}/").status == 200
    assert get("/", f"{path}/", host=f"{bucket}.{S3_DOMAIN}").status == 200
    # boto3 does this: see findings/botocore-sigv2-bucket-path.sh.
    assert get(path, f"{path}/").error == (403, "SignatureDoesNotMatch")


@pytest.mark.parametrize("name", ["legal-hold", "retention", "renameObject", "encryption", "acl", "tagging"])
def test_the_holder_of_a_url_of_version_2_cannot_choose_another_operation(cluster, bucket, name):
    url = cluster.s3(signature_version="s3").generate_presigned_url(
        "put_object", {"Bucket": bucket, "Key": "k"}
    )
    response = cluster.raw("PUT", f"{target_of(url)}&{name}", signed=False)
    assert response.error == (403, "SignatureDoesNotMatch") or b"does not cover" in response.body


@pytest.mark.parametrize("zone", ["GMT", "+0000"])
@pytest.mark.parametrize("name", ["date", "x-amz-date"])
def test_version_2_takes_each_date_that_clients_send(cluster, bucket, name, zone):
    def get(secret, age=0):
        date = email.utils.formatdate(time.time() - age, usegmt=True).replace("GMT", zone)
        signed = date if name == "date" else f"\nx-amz-date:{date}"
        digest = hmac.digest(secret.encode(), f"GET\n\n\n{signed}\n/{bucket}".encode(), "sha1")
        headers = {name: date, "authorization": f"AWS {cluster.admin_key.access_key}:{b64(digest)}"}
        return cluster.raw("GET", f"/{bucket}", headers=headers, signed=False)

    assert get(cluster.admin_key.secret_key).status == 200
    assert get("wrong").error == (403, "SignatureDoesNotMatch")
    assert get(cluster.admin_key.secret_key, age=3600).error == (403, "RequestTimeTooSkewed")


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_urls(cluster, bucket, version):
    signer = cluster.s3(signature_version=version)

    def send(method, seconds=600, body=b"", headers=None, **params):
        params |= {"Bucket": bucket, "Key": "a b"}
        url = signer.generate_presigned_url(f"{method.lower()}_object", params, seconds)
        return cluster.raw(method, target_of(url), body, headers, signed=False)

    headers = {"content-type": "a/b", "x-amz-meta-a": "1"}
    assert send("PUT", body=b"1", headers=headers, ContentType="a/b", Metadata={"a": "1"}).status == 200
    got = send("GET")
    assert (got.body, got.headers["x-amz-meta-a"]) == (b"1", "1")
    assert send("GET", seconds=-10).error == (403, "AccessDenied")
    assert send("PUT", headers={"x-amz-meta-unsigned": "1"}).status == 403


@pytest.mark.parametrize("size", [10, MIB])
def test_a_body_that_contradicts_its_digest_is_not_stored(cluster, s3, bucket, size):
    data = random_bytes(size, 3)
    for name, value, error in [
        ("content-md5", b64(hashlib.md5(b"other").digest()), BAD_DIGEST),
        ("content-md5", "short", (400, "InvalidDigest")),
        ("x-amz-checksum-crc32", crc32(b"other"), BAD_DIGEST),
        ("x-amz-checksum-sha512", b64(hashlib.sha512(b"other").digest()), BAD_DIGEST),
        ("x-amz-content-sha256", hashlib.sha256().hexdigest(), (400, "XAmzContentSHA256Mismatch")),
    ]:
        assert cluster.raw("PUT", f"/{bucket}/d/k", data, {name: value}).error == error, name
    wrong = {"content-md5": b64(hashlib.md5(b"other").digest())}
    assert cluster.raw("PUT", f"/{bucket}/d/", b"", wrong).error == BAD_DIGEST
    assert keys_of(s3, bucket) == []
    sha512 = b64(hashlib.sha512(data).digest())
    assert cluster.raw("PUT", f"/{bucket}/k", data, {"x-amz-checksum-sha512": sha512}).status == 200
    head = cluster.raw("HEAD", f"/{bucket}/k", headers={"x-amz-checksum-mode": "ENABLED"})
    assert head.headers["x-amz-checksum-sha512"] == sha512


def test_a_body_that_is_cut_off_is_not_stored(cluster, s3, bucket):
    data = random_bytes(MIB, 4)
    with cluster.start_raw("PUT", f"/{bucket}/k", data) as connection:
        connection.sendall(data[:-1])
        connection.shutdown(socket.SHUT_WR)
        assert read_response(connection).error == INCOMPLETE
    assert keys_of(s3, bucket) == []


def test_only_a_small_body_may_lack_its_length(cluster, bucket):
    def put(data):
        sha256 = hashlib.sha256(data).hexdigest()
        headers = {"transfer-encoding": "chunked", "x-amz-content-sha256": sha256}
        return cluster.raw("PUT", f"/{bucket}/k", b"%x\r\n%b\r\n0\r\n\r\n" % (len(data), data), headers)

    assert put(b"small").status == 200
    assert put(bytes(65 << 10)).error == (411, "MissingContentLength")
    assert cluster.raw("GET", f"/{bucket}/k").body == b"small"


# A request with a value that is no date passes s3s twice.
@pytest.mark.parametrize("expires", [None, "0"])
def test_unsigned_chunks_with_a_trailer(cluster, s3, bucket, expires):
    data = random_bytes(MIB, 5)

    def put(size=len(data), trailer=f"x-amz-checksum-crc32:{crc32(data)}\r\n", last=b"0\r\n"):
        headers = {
            "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            "x-amz-decoded-content-length": size,
            "x-amz-trailer": "x-amz-checksum-crc32",
            "content-encoding": "gzip,aws-chunked",
            "expires": expires,
        }
        body = b"%x\r\n%b\r\n%b%b\r\n" % (len(data), data, last, trailer.encode())
        return cluster.raw("PUT", f"/{bucket}/k", body, headers)

    assert put(size=len(data) - 1).error == put(size=len(data) + 1).error == INCOMPLETE
    assert put(trailer="").error == put(trailer="", last=b"").error == INCOMPLETE
    assert put(trailer=f"x-amz-checksum-crc32:{crc32(b'other')}\r\n").error == BAD_DIGEST
    assert keys_of(s3, bucket) == []
    assert put().status == 200
    got = s3.get_object(Bucket=bucket, Key="k")
    assert (got["Body"].read(), got["ContentEncoding"]) == (data, "gzip")


@pytest.mark.parametrize("region", [wire.REGION, "RegionOne"])
def test_signed_chunks(cluster, s3, bucket, region):
    def put(chunks, alter=lambda body: body, trailer=None):
        node, key, target = cluster.nodes[0], cluster.admin_key, f"/{bucket}/k"
        headers = {
            "host": node.s3_address,
            "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
            "x-amz-decoded-content-length": str(sum(map(len, chunks))),
        }
        if trailer:
            headers["x-amz-content-sha256"] += "-TRAILER"
            headers["x-amz-trailer"] = trailer.partition(":")[0]
        headers = wire.sign(key, "PUT", target, headers, b"", region)
        date, signature = headers["X-Amz-Date"], headers["Authorization"][-64:]
        scope, secret = [date[:8], region, "s3", "aws4_request"], f"AWS4{key.secret_key}".encode()
        for part in scope:
            secret = hmac.digest(secret, part.encode(), "sha256")
        body = b""
        for chunk in [*chunks, b""]:
            hashes = [hashlib.sha256(data).hexdigest() for data in [b"", chunk]]
            text = "\n".join(["AWS4-HMAC-SHA256-PAYLOAD", date, "/".join(scope), signature, *hashes])
            signature = hmac.digest(secret, text.encode(), "sha256").hex()
            body += b"%x;chunk-signature=%b\r\n%b\r\n" % (len(chunk), signature.encode(), chunk)
        if trailer:
            digest = hashlib.sha256(f"{trailer}\n".encode()).hexdigest()
            text = "\n".join(["AWS4-HMAC-SHA256-TRAILER", date, "/".join(scope), signature, digest])
            signature = hmac.digest(secret, text.encode(), "sha256").hex()
            body = body[:-2] + f"{trailer}\r\nx-amz-trailer-signature:{signature}\r\n\r\n".encode()
        return cluster.raw("PUT", target, alter(body), headers, signed=False)

    chunks = [b"one ", b"two"]
    assert put(chunks, lambda body: body.replace(b"two", b"TWO")).error == (403, "SignatureDoesNotMatch")
    trailer = f"x-amz-checksum-crc32:{crc32(b'one two')}"
    assert put(chunks, lambda body: body.replace(b"crc32:", b"crc32:A"), trailer).status == 403
    assert put(chunks, lambda body: body[: body.rindex(b"0;chunk")]).error == INCOMPLETE
    assert keys_of(s3, bucket) == []
    assert put(chunks).status == put(chunks, trailer=trailer).status == 200
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"one two"
    large = [random_bytes(size) for size in [200_000, 5, 140_000]]  # Two need a share of memory.
    assert put(large).status == 200
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"".join(large)


def test_xml_is_verified_and_bounded(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")
    xml = b"<Delete>\n  <Object>\n    <Key>k</Key>\n  </Object>\n</Delete>"

    def delete(body=xml, **headers):
        return cluster.raw("POST", f"/{bucket}?delete", body, headers)

    assert delete(**{"content-md5": b64(hashlib.md5().digest())}).error == BAD_DIGEST
    assert delete(**{"x-amz-content-sha256": hashlib.sha256().hexdigest()}).status == 400
    assert delete(xml[:-3]).error == (400, "MalformedXML")
    assert b"100000 elements" in delete(b"<Delete>" + b"<Object/>" * 100_000).body
    assert b"16384 bytes" in cluster.raw("PUT", f"/{bucket}?acl", b" " * 20_000).body
    assert delete(xml + b" " * (4 * MIB)).error == (400, "MaxMessageLengthExceeded")
    assert keys_of(s3, bucket) == ["k"]
    assert delete(**{"x-amz-checksum-crc32": crc32(xml)}).status == 200
    assert error_of(s3.get_object, Bucket=bucket, Key="k") == (404, "NoSuchKey")
