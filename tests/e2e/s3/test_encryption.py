"""Server-side encryption, which stands for the setting `encrypted_disks`, and what doctor sees."""

import fcntl
import json
import os
import struct
import subprocess

import pytest

from e2e.harness import MIB, error_of, keys_of, until

HEADER = "x-amz-server-side-encryption"
AES256 = {"ServerSideEncryption": "AES256"}
NOT_IMPLEMENTED = (501, "NotImplemented")
INVALID = (400, "InvalidArgument")
NO_CONFIGURATION = (404, "ServerSideEncryptionConfigurationNotFoundError")

# From linux/fscrypt.h.
FS_IOC_ADD_ENCRYPTION_KEY = 0xC0506617
FS_IOC_SET_ENCRYPTION_POLICY = 0x800C6613


def configuration(algorithm="AES256", **more):
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm, **more}}
    return {"ServerSideEncryptionConfiguration": {"Rules": [rule]}}


def declare(cluster, value):
    cluster.dfs("config", "set", "encrypted_disks", value)
    target = f"/{cluster.bucket()}/k"
    until(lambda: (HEADER in cluster.raw("PUT", target).headers) == (value == "yes"), "the node knows")


def post_form(cluster, bucket):
    fields = {HEADER: "AES256"}
    form = cluster.s3(signature_version="s3v4").generate_presigned_post(bucket, "form", fields, [fields])
    parts = [
        f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in (form["fields"] | {"file": "x"}).items()
    ]
    headers = {"content-type": "multipart/form-data; boundary=b"}
    return cluster.raw("POST", f"/{bucket}", "".join([*parts, "--b--\r\n"]).encode(), headers, signed=False)


def test_without_the_declaration_nothing_is_stored_or_reported_as_encrypted(cluster, s3, bucket):
    assert HEADER not in cluster.raw("PUT", f"/{bucket}/plain").headers
    assert HEADER not in cluster.raw("GET", f"/{bucket}/plain").headers
    asks = {HEADER: "AES256"}
    for response in [
        cluster.raw("PUT", f"/{bucket}/k", b"x", asks),
        cluster.raw("PUT", f"/{bucket}/k", b"", asks | {"x-amz-copy-source": f"{bucket}/plain"}),
        cluster.raw("POST", f"/{bucket}/k?uploads", b"", asks),
        post_form(cluster, bucket),
    ]:
        assert response.error == NOT_IMPLEMENTED and b"encrypted_disks" in response.body
    assert error_of(s3.put_bucket_encryption, Bucket=bucket, **configuration()) == NOT_IMPLEMENTED
    assert error_of(s3.get_bucket_encryption, Bucket=bucket) == NO_CONFIGURATION
    assert keys_of(s3, bucket) == ["plain"]


def test_the_declaration_allows_aes256_and_no_other_encryption(new_cluster):
    cluster = new_cluster(1)
    declare(cluster, "yes")
    s3, bucket = cluster.s3(), cluster.bucket()
    where = {"Bucket": bucket, "Key": "k"}
    created = s3.create_multipart_upload(**where, **AES256)
    upload = where | {"UploadId": created["UploadId"]}
    for response in [
        created,
        s3.put_object(**where, Body=b"x", **AES256),
        s3.copy_object(**where, CopySource=where, **AES256),
        s3.upload_part_copy(**upload, PartNumber=1, CopySource=where),
        part := s3.upload_part(**upload, PartNumber=1, Body=b"y"),
        s3.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
        ),
        s3.head_object(**where),
        s3.get_object(**where),
    ]:
        assert response["ServerSideEncryption"] == "AES256"
    assert post_form(cluster, bucket).headers[HEADER] == "AES256"

    customer = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    new = {"Bucket": bucket, "Key": "new"}
    for options, expected in [
        ({"ServerSideEncryption": "aws:kms"}, NOT_IMPLEMENTED),
        (customer, NOT_IMPLEMENTED),
        (customer | AES256, INVALID),
        (customer | {"SSECustomerKeyMD5": "AAAA"}, INVALID),
        ({"SSECustomerAlgorithm": "AES256"}, INVALID),
        ({"SSEKMSKeyId": "1"}, INVALID),
        ({"SSEKMSKeyId": "1"} | AES256, INVALID),
        ({"ServerSideEncryption": "AES192"}, INVALID),
    ]:
        assert error_of(s3.put_object, **new, **options) == expected, options
    assert error_of(s3.copy_object, **new, CopySource=where, CopySourceSSECustomerKey="k") == NOT_IMPLEMENTED
    assert cluster.raw("GET", f"/{bucket}/k", headers={HEADER: "AES256"}).error == INVALID
    assert keys_of(s3, bucket) == ["form", "k"]


@pytest.mark.slow
def test_a_bucket_that_requires_encryption_takes_no_upload_after_the_declaration_ends(new_cluster):
    cluster = new_cluster(1)
    declare(cluster, "yes")
    s3, bucket = cluster.s3(), cluster.bucket()
    put = s3.put_bucket_encryption
    assert error_of(put, Bucket=bucket, **configuration("aws:kms")) == NOT_IMPLEMENTED
    assert error_of(put, Bucket=bucket, **configuration(KMSMasterKeyID="1")) == INVALID
    assert error_of(put, Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [{}]})[0] == 400
    put(Bucket=bucket, **configuration())
    assert configuration().items() <= s3.get_bucket_encryption(Bucket=bucket).items()
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    other = cluster.s3(key=cluster.key(user="other"))
    assert error_of(other.delete_bucket_encryption, Bucket=bucket)[0] == 403
    s3.put_object(Bucket=bucket, Key="k")

    declare(cluster, "no")
    assert error_of(s3.put_object, Bucket=bucket, Key="k") == NOT_IMPLEMENTED
    assert "ServerSideEncryption" not in s3.head_object(Bucket=bucket, Key="k")
    s3.delete_bucket_encryption(Bucket=bucket)
    assert error_of(s3.get_bucket_encryption, Bucket=bucket) == NO_CONFIGURATION
    s3.put_object(Bucket=bucket, Key="k")


@pytest.mark.slow
def test_a_restore_does_not_declare_the_disks_of_another_cluster_encrypted(new_cluster, tmp_path):
    source, target = new_cluster(1), new_cluster(1)
    source.dfs("config", "set", "encrypted_disks", "yes")
    source.dfs("backup", "create", "/", tmp_path / "repository")
    target.dfs("backup", "restore", "--accounts", tmp_path / "repository", "latest", "dfs:/")
    for cluster, value in [(source, 1), (target, 0)]:
        assert cluster.json("config", "show", "encrypted_disks")["settings"][0]["values"][0]["value"] == value


def encrypt_with_fscrypt(directory):
    """Gives an empty directory a policy of version 2 with AES-256 and a random key."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        key = bytearray(struct.pack("I36xI36x", 2, 64) + os.urandom(64))
        fcntl.ioctl(descriptor, FS_IOC_ADD_ENCRYPTION_KEY, key)
        fcntl.ioctl(descriptor, FS_IOC_SET_ENCRYPTION_POLICY, struct.pack("4B4x16s", 2, 1, 4, 0, key[8:24]))
    finally:
        os.close(descriptor)


@pytest.mark.slow
@pytest.mark.root
def test_a_node_under_fscrypt_leaves_no_plain_text_on_its_disk(new_cluster, tmp_path, request):
    if not os.path.exists("/sys/fs/ext4/features/encryption"):
        pytest.skip("the kernel has no fscrypt")
    disk, top = tmp_path / "disk", tmp_path / "mounted"
    top.mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-O", "encrypt", disk, "1500M"], check=True)
    if subprocess.run(["mount", "-o", "loop", disk, top]).returncode:
        pytest.skip("cannot mount a loop device")
    request.addfinalizer(lambda: subprocess.run(["umount", "--lazy", top]))
    (top / "control").write_text("outside-of-the-policy")
    (top / "secret").mkdir()
    encrypt_with_fscrypt(top / "secret")

    cluster = new_cluster(1)
    [node] = cluster.nodes
    node.stop()
    subprocess.run(["cp", "-a", node.data, top / "secret/data"], check=True)
    node.data = top / "secret/data"
    node.start("--chunks", top / "secret/chunks")
    s3, bucket = cluster.s3(), cluster.bucket()
    bodies = {f"confidential-{count}": b"confidential" * count for count in [1, 5_000, MIB]}
    for key, body in bodies.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    node.kill()
    node.start()
    assert all(s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body for key, body in bodies.items())

    report = json.loads(cluster.dfs("--json", "doctor", "--data", top, status=None).stdout)
    *of_node, here = [it["message"] for it in report["findings"] if it["check"] == "encryption"]
    assert set(of_node) == {f"{top}/secret/{name} is encrypted by fscrypt" for name in ["data", "chunks"]}
    assert here.startswith("cannot tell") and "backed by a file" in here
    node.stop()
    subprocess.run(["sync", "--file-system", top], check=True)
    found = subprocess.check_output(
        ["grep", "-zoE", "confidential|outside-of-the-policy", disk], env={"LC_ALL": "C"}
    )
    assert found == b"outside-of-the-policy\0"
