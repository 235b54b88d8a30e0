"""Access keys that are limited to some actions."""

import pytest

from e2e.harness import MIB, error_of, random_bytes
from e2e.s3.test_policy import DENIED, put_policy, rule, start_upload


def test_a_key_that_only_writes_uploads_and_nothing_else(cluster, s3, bucket):
    key = cluster.key("--prefix", f"/s3/{bucket}", "--actions", "write")
    uploader, where = cluster.s3(0, key), {"Bucket": bucket, "Key": "d/k"}
    for body in [b"small", random_bytes(MIB)]:
        uploader.put_object(**where, Body=body)
        assert s3.get_object(**where)["Body"].read() == body
        assert cluster.api("PUT", f"/v1/files/s3/{bucket}/{len(body)}", body, key=key).status == 201
    uploader.complete_multipart_upload(**start_upload(uploader, bucket, "d/k"))
    assert error_of(uploader.get_object, **where) == DENIED
    assert error_of(uploader.delete_object, **where) == DENIED
    assert error_of(uploader.put_object, **where, ACL="public-read") == DENIED
    assert error_of(uploader.list_objects_v2, Bucket=bucket) == DENIED
    assert s3.get_object(**where)["Body"].read() == b"part"


@pytest.mark.parametrize("limit", ["prefix", "ttl"])
def test_a_limited_key_creates_its_bucket_and_changes_no_settings_unless_asked(cluster, limit):
    bucket, user = f"limited-by-{limit}", "key-actions"
    flags = ["--prefix", f"/s3/{bucket}"] if limit == "prefix" else ["--ttl", "1h"]
    key = cluster.key(*flags, user=user)
    limited = cluster.s3(0, key)
    asked = cluster.s3(0, cluster.key(*flags, "--actions", "default,settings", user=user))
    limited.create_bucket(Bucket=bucket)
    asked.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    assert error_of(limited.delete_public_access_block, Bucket=bucket) == DENIED
    assert error_of(put_policy, limited, bucket, rule("Allow", "*", "GetObject", "/*")) == DENIED
    assert error_of(limited.put_bucket_acl, Bucket=bucket, ACL="public-read") == DENIED
    chmod = {"op": "chmod", "path": f"/s3/{bucket}", "mode": "777"}
    assert cluster.api("POST", "/v1/batch", {"operations": [chmod]}, key=key).status == 403
    # A new bucket of this name would have no block.
    assert error_of(limited.delete_bucket, Bucket=bucket) == DENIED
