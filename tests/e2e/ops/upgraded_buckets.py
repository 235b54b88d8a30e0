"""What test_upgrade.py checks in buckets while nodes or clients are from before versioning."""

import contextlib
import itertools
import os
import re

import pytest
from botocore.exceptions import ClientError

from e2e.harness import Mount, errno_of, error_of, keys_of, run

OLD_NODE = r"node \d runs dfs"
TAGS = [{"Key": "a", "Value": "1"}]
LOCK = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
RULES = {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}]}
SETTINGS = [
    ("put_bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}}),
    ("put_bucket_lifecycle_configuration", {"LifecycleConfiguration": RULES}),
    ("put_object_lock_configuration", {"ObjectLockConfiguration": LOCK}),
]


def versions_of(s3, bucket, prefix):
    """Returns the arguments that name each version. Every page ends after one."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=prefix, MaxKeys=1)
    listed = [version for page in pages for version in page.get("Versions", [])]
    return [{"Bucket": bucket, "Key": it["Key"], "VersionId": it["VersionId"]} for it in listed]


def history(s3, bucket, prefix):
    return [s3.get_object(**version)["Body"].read() for version in versions_of(s3, bucket, prefix)]


def check_objects(cluster, bucket):
    """Each gateway uses the version ids of each other one."""
    where = {"Bucket": bucket, "Key": "d/k"}
    for s3, other in itertools.permutations(map(cluster.s3, range(3)), 2):
        assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
        assert error_of(s3.get_object, **where) == (404, "NoSuchKey")
        s3.put_object(**where, Body=b"put")
        s3.copy_object(**where, CopySource=f"{bucket}/early")
        upload = where | {"UploadId": other.create_multipart_upload(**where)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        assert history(s3, bucket, "d/") == [b"part", b"second", b"put"]
        latest, middle, oldest = versions_of(other, bucket, "d/")
        for target in [where, latest]:
            s3.put_object_tagging(**target, Tagging={"TagSet": TAGS})
            assert other.get_object_tagging(**target)["TagSet"] == TAGS
            s3.delete_object_tagging(**target)
        s3.delete_object(**oldest)
        assert error_of(s3.get_object, **oldest) == (404, "NoSuchVersion")
        s3.delete_objects(
            Bucket=bucket, Delete={"Objects": [{"Key": "d/k", "VersionId": middle["VersionId"]}]}
        )
        assert history(other, bucket, "d/") == [b"part"]
        s3.delete_object(**where, VersionId="null")
        assert keys_of(other, bucket) == ["early"]
        s3.delete_bucket(Bucket=cluster.bucket())


def check_rejections(cluster, bucket, old_version, new_nodes):
    top = f"/s3/{bucket}"
    for command in [
        f"policy set {top} --versioning enabled",
        f"policy set {top} --object-lock --yes",
        f"retention hold {top}/early",
        f"retention set {top}/early --for 1h --yes",
    ]:
        assert re.search(OLD_NODE, cluster.dfs(*command.split(), status=4).stderr.decode()), command
    for command in [f"versions {top}/early", f"policy get {top}", f"stat {top}/early"]:
        cluster.dfs(*command.split())
    for node in new_nodes:
        s3 = cluster.s3(node)
        for method, arguments in SETTINGS[:-1]:  # The last needs the first.
            with pytest.raises(ClientError, match=OLD_NODE):
                getattr(s3, method)(Bucket=bucket, **arguments)
        held = error_of(s3.put_object, Bucket=bucket, Key="held", ObjectLockLegalHoldStatus="ON")
        assert held[0] in (400, 409)
        with pytest.raises(ClientError, match=OLD_NODE):
            s3.create_bucket(Bucket="refused", ObjectLockEnabledForBucket=True)
        if old_version < (0, 28):
            tags = "<Tags><Tag><Key>a</Key><Value>1</Value></Tag></Tags>"
            body = f"<CreateBucketConfiguration>{tags}</CreateBucketConfiguration>".encode()
            existing = cluster.bucket()
            for name in ["refused", existing]:
                assert re.search(OLD_NODE, cluster.raw("PUT", f"/{name}", body, node=node).body.decode())
            s3.head_bucket(Bucket=existing)
            policy = '{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*"}}'
            with pytest.raises(ClientError, match=OLD_NODE):
                s3.put_bucket_policy(Bucket=bucket, Policy=policy)
        assert cluster.raw("HEAD", "/refused").status == 404


def enable(cluster, bucket, is_locked):
    for node, (method, arguments) in enumerate(SETTINGS if is_locked else SETTINGS[:-1]):
        getattr(cluster.s3(node), method)(Bucket=bucket, **arguments)
    s3 = cluster.s3()
    assert s3.delete_object(Bucket=bucket, Key="early")["DeleteMarker"]
    assert history(s3, bucket, "early") == [b"second", b"first"]


def check_old_client(cluster, old, bucket, is_locked):
    def dfs(command, input=b"", status=0):
        args = command.replace("TOP", f"/s3/{bucket}").split()
        return cluster.dfs(*args, input=input, status=status, binary=old).stdout

    dfs("mkdir TOP/cli")
    dfs("put - TOP/cli/a", b"1")
    dfs("put --overwrite - TOP/cli/a", b"2")
    dfs("rm TOP/cli/a")
    assert dfs("ls TOP/cli") == b""
    assert b"a" in dfs("undelete --list TOP/cli").split()
    dfs("--json undelete --list TOP/cli")
    dfs("undelete TOP/cli/a")
    assert dfs("cat TOP/cli/a") == b"2"
    dfs("--json rm TOP/cli/a")
    dfs("put - TOP/cli/a", b"3")
    dfs("cp TOP/cli/a TOP/cli/b")
    for command in ["policy get TOP", "ls -lR TOP", "stat TOP/cli/a", "versions TOP/cli/a", "du TOP"]:
        dfs(command)
    dfs(f"get -r TOP/cli {cluster.dir / bucket}")
    assert (cluster.dir / bucket / "b").read_bytes() == b"3"
    # It writes back a policy without the field that it does not know.
    dfs("policy set TOP --reset")
    dfs("policy set TOP --keep-versions 1 --keep-for 0s --max-versions 1 --trash-for 0s")
    dfs("mv --overwrite TOP/cli/b TOP/cli/a", status=5 if is_locked else 2)
    dfs("mv TOP/cli/a /outside", status=5 if is_locked else 2)
    dfs("mv TOP/cli/b TOP/cli/c", status=5 if is_locked else 0)
    if is_locked:
        for command in ["rm --purge TOP/cli/a", "rm -r --purge TOP", "rm -r /s3", "mv TOP /outside"]:
            dfs(command, status=5)
    dfs("rm -r TOP/cli", status=4)
    dfs("gc --now")
    assert history(cluster.s3(), bucket, "cli/") == [b"3", b"2", b"1", b"3"]


def check_old_mount(cluster, old, versioned, locked):
    s3 = cluster.s3()
    s3.put_object(Bucket=locked, Key="mount", Body=b"kept")
    with contextlib.closing(Mount(cluster, "/s3", binary=old)) as mount:
        mount.start()
        top = mount.path / versioned / "mount"
        top.mkdir()
        for name, body in [("a", b"1"), ("a", b"2"), ("b", b"3")]:
            (top / name).write_bytes(body)
        (top / "b").rename(top / "c")
        run("mv", top / "c", top / "a")
        assert (top / "a").read_bytes() == b"3"
        (top / "a").unlink()
        assert os.listdir(top) == []
        assert errno_of(top.rmdir) == "ENOTEMPTY"

        file = mount.path / locked / "mount"
        assert file.read_bytes() == b"kept"
        for change in [file.unlink, lambda: file.rename(top / "out"), lambda: file.write_bytes(b"x")]:
            assert errno_of(change) in ("EPERM", "EIO")
    # A mount may commit a new file before its content.
    assert list(filter(None, history(s3, versioned, "mount/a"))) == [b"3", b"2", b"1"]
    assert history(s3, locked, "mount") == [b"kept"]
