"""The ownership controls `BucketOwnerEnforced`, which disable ACLs."""

import pytest

from e2e.harness import error_of

NO_ACLS = (400, "AccessControlListNotSupported")
HAS_ACL = (400, "InvalidBucketAclWithObjectOwnership")
ENFORCED = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}


def test_acls_grant_nothing_and_cannot_be_set_until_the_controls_are_deleted(cluster, s3, bucket):
    def statuses():
        return {cluster.raw("GET", f"/{bucket}/k", node=node, signed=False).status for node in range(3)}

    where, other = {"Bucket": bucket, "Key": "k"}, cluster.s3(node=1)
    other.put_object(**where, ACL="public-read")
    assert statuses() == {200}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)
    assert other.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == ENFORCED
    assert statuses() == {403}
    assert [it["Permission"] for it in other.get_object_acl(**where)["Grants"]] == ["FULL_CONTROL"]
    assert error_of(other.put_object, **where, ACL="public-read") == NO_ACLS
    assert error_of(other.put_object, **where, GrantRead="id=1") == NO_ACLS
    assert error_of(other.create_multipart_upload, **where, ACL="public-read") == NO_ACLS
    assert error_of(other.copy_object, **where, CopySource=f"{bucket}/k", ACL="public-read") == NO_ACLS
    assert error_of(other.put_object_acl, **where, ACL="private") == NO_ACLS
    assert error_of(other.put_bucket_acl, Bucket=bucket, ACL="public-read") == NO_ACLS
    assert error_of(other.create_bucket, Bucket=bucket, ACL="public-read") == NO_ACLS
    for acl in ["private", "bucket-owner-full-control"]:
        other.put_object(Bucket=bucket, Key="new", ACL=acl)

    stranger = cluster.s3(key=cluster.key(user="ownership-stranger"))
    assert error_of(stranger.put_object, **where, ACL="public-read") == (403, "AccessDenied")
    assert error_of(stranger.delete_bucket_ownership_controls, Bucket=bucket) == (403, "AccessDenied")
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    assert statuses() == {200}


def test_a_bucket_with_a_public_acl_or_another_ownership_is_rejected(s3, bucket):
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert error_of(s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls=ENFORCED) == HAS_ACL
    new = {"Bucket": f"{bucket}-new", "ObjectOwnership": "BucketOwnerEnforced"}
    assert error_of(s3.create_bucket, **new, ACL="public-read") == HAS_ACL
    assert error_of(s3.head_bucket, Bucket=new["Bucket"])[0] == 404
    for name, status in [("ObjectWriter", 501), ("Other", 400)]:
        controls = {"Rules": [{"ObjectOwnership": name}]}
        assert (
            error_of(s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls=controls)[0] == status
        )


def test_the_owner_of_a_bucket_that_is_created_with_the_controls_owns_its_objects(cluster, s3, bucket):
    owner, name = cluster.s3(key=cluster.key(user="ownership-owner")), f"{bucket}-owned"
    owner.create_bucket(Bucket=name, ObjectOwnership="BucketOwnerEnforced")
    assert owner.get_bucket_ownership_controls(Bucket=name)["OwnershipControls"] == ENFORCED
    s3.put_object(Bucket=name, Key="k")
    [listed] = owner.list_objects(Bucket=name)["Contents"]
    assert listed["Owner"] == owner.get_object_acl(Bucket=name, Key="k")["Owner"]
    assert listed["Owner"]["DisplayName"] == "ownership-owner"


@pytest.mark.slow
def test_a_rollback_restores_the_controls(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)
    cluster.dfs("snapshot", "create", f"/s3/{bucket}", "s")
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    cluster.dfs("snapshot", "rollback", f"/s3/{bucket}", "s")
    assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == ENFORCED
    assert cluster.raw("GET", f"/{bucket}/k", signed=False).status == 403
