"""Buckets, and what other users and limited keys may do with them."""

from e2e.harness import S3_DOMAIN, error_of, keys_of

DENIED = (403, "AccessDenied")
NO_BUCKET = (404, "NoSuchBucket")


def names(s3, **options):
    return [bucket["Name"] for bucket in s3.list_buckets(**options)["Buckets"]]


def test_a_bucket_is_created_again_and_deleted_only_when_empty(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a/b/k")
    s3.create_bucket(Bucket=bucket)
    assert error_of(s3.delete_bucket, Bucket=bucket) == (409, "BucketNotEmpty")
    s3.delete_object(Bucket=bucket, Key="a/b/k")
    s3.delete_bucket(Bucket=bucket)
    assert bucket not in names(s3)
    for call in [s3.delete_bucket, s3.get_bucket_location, s3.get_bucket_tagging]:
        assert error_of(call, Bucket=bucket) == NO_BUCKET
    for call in [s3.put_object, s3.get_object, s3.delete_object]:
        for key in ["k", "d/k", "d/"]:
            assert error_of(call, Bucket=bucket, Key=key) == NO_BUCKET, (call.__name__, key)
    assert error_of(s3.delete_objects, Bucket=bucket, Delete={"Objects": [{"Key": "k"}]}) == NO_BUCKET


def test_bucket_names_follow_the_rules_of_aws(cluster):
    for name in ["ab", "a_b", "Abc", "..", "10.0.0.1"]:
        assert cluster.raw("PUT", f"/{name}").error == (400, "InvalidBucketName")


def test_a_bucket_is_private_until_its_mode_changes(cluster):
    ann_key = cluster.key(user="s3-ann")
    ann, bob = cluster.s3(key=ann_key), cluster.s3(key=cluster.key(user="s3-bob"))
    first, second = sorted(cluster.bucket(ann_key) for _ in range(2))
    ann.put_object(Bucket=first, Key="d/k", Body=b"1")
    assert {first, second} <= set(names(ann)) and first not in names(bob)
    assert error_of(bob.create_bucket, Bucket=first) == (409, "BucketAlreadyExists")
    assert error_of(bob.head_bucket, Bucket=first)[0] == 403
    assert error_of(bob.delete_bucket, Bucket=second) == DENIED
    for call in [bob.get_object, bob.put_object, bob.delete_object]:
        assert error_of(call, Bucket=first, Key="d/k") == DENIED

    acl = ann.get_bucket_acl(Bucket=first)
    assert acl["Owner"]["DisplayName"] == "s3-ann"
    assert [grant["Permission"] for grant in acl["Grants"]] == ["FULL_CONTROL"]
    ann.head_bucket(Bucket=first, ExpectedBucketOwner=acl["Owner"]["ID"])
    assert error_of(ann.put_object, Bucket=first, Key="x", ExpectedBucketOwner="1") == DENIED
    ann.put_bucket_acl(Bucket=first, ACL="private")

    cluster.dfs("chmod", "755", f"/s3/{first}")
    assert first in names(bob)
    assert bob.get_object(Bucket=first, Key="d/k")["Body"].read() == b"1"


def test_buckets_are_listed_in_pages(cluster, s3):
    for name in ["paged-a", "paged-b", "paged-c"]:
        s3.create_bucket(Bucket=name)
    cluster.dfs("mkdir", "/s3/paged-No_Bucket")
    page = s3.list_buckets(Prefix="paged-", MaxBuckets=2)
    assert [bucket["Name"] for bucket in page["Buckets"]] == ["paged-a", "paged-b"]
    page = s3.list_buckets(Prefix="paged-", ContinuationToken=page["ContinuationToken"])
    assert [bucket["Name"] for bucket in page["Buckets"]] == ["paged-c"]
    assert "ContinuationToken" not in page
    assert error_of(s3.list_buckets, ContinuationToken="not/a token") == (400, "InvalidArgument")


def test_a_key_stays_within_its_prefix(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="out", Body=b"secret")
    inside = cluster.s3(key=cluster.key("--prefix", f"/s3/{bucket}/in"))
    # rclone and restic start with these.
    inside.create_bucket(Bucket=bucket)
    inside.head_bucket(Bucket=bucket)
    assert names(inside) == [bucket]
    inside.put_object(Bucket=bucket, Key="in/k")
    for call in [inside.get_object, inside.put_object, inside.delete_object]:
        assert error_of(call, Bucket=bucket, Key="out") == DENIED
    assert error_of(inside.copy_object, Bucket=bucket, Key="in/c", CopySource=f"{bucket}/out") == DENIED
    assert error_of(inside.rename_object, Bucket=bucket, Key="moved", RenameSource="in/k") == DENIED
    assert error_of(inside.create_bucket, Bucket="outside-the-prefix") == DENIED
    result = inside.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "out"}, {"Key": "in/k"}]})
    assert (result["Errors"][0]["Key"], result["Deleted"][0]["Key"]) == ("out", "in/k")
    assert keys_of(s3, bucket) == ["out"]


def test_settings(s3, bucket):
    assert s3.get_bucket_location(Bucket=bucket)["LocationConstraint"] is None
    s3.create_bucket(Bucket="located", CreateBucketConfiguration={"LocationConstraint": "home-1"})
    assert s3.get_bucket_location(Bucket="located")["LocationConstraint"] == "home-1"
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    tags = [{"Key": "a", "Value": "1"}]
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
    s3.delete_bucket_tagging(Bucket=bucket)
    assert error_of(s3.get_bucket_tagging, Bucket=bucket) == (404, "NoSuchTagSet")


def test_a_host_below_the_domain_names_a_bucket(cluster, bucket):
    assert cluster.raw("PUT", "/d/k", b"1", {"host": f"{bucket}.{S3_DOMAIN}:9000"}).status == 200
    for host in [S3_DOMAIN, "node1.elsewhere.test"]:
        assert cluster.raw("GET", f"/{bucket}/d/k", headers={"host": host}).body == b"1"


def test_a_bucket_is_created_with_its_tags(cluster, s3, bucket):
    name = f"{bucket}-tagged"
    for value in ["new & first", "again"]:
        tags = [{"Key": "k", "Value": value}]
        s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu", "Tags": tags})
        assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == tags
    for xml, error in [
        ("<Tags><Tag><Value>v</Value></Tag></Tags>", (400, "InvalidTag")),
        ("<Tags><Tag><Key>a<![CDATA[b]]></Key></Tag></Tags>", (501, "NotImplemented")),
        ("<Unknown/>", (501, "NotImplemented")),
    ]:
        body = f"<CreateBucketConfiguration>{xml}</CreateBucketConfiguration>".encode()
        assert cluster.raw("PUT", f"/{bucket}-bad", body).error == error
    assert error_of(s3.head_bucket, Bucket=f"{bucket}-bad")[0] == 404


def test_only_its_owner_creates_a_bucket_again(cluster, s3):
    owner_key = cluster.key(user="s3-owner")
    name = cluster.bucket(owner_key)
    cluster.dfs("chmod", "777", f"/s3/{name}")
    limited = cluster.s3(key=cluster.key("--prefix", f"/s3/{name}/in", user="s3-writer"))
    for other in [s3, cluster.s3(key=cluster.key(user="s3-writer")), limited]:
        assert error_of(other.create_bucket, Bucket=name, ACL="public-read") == (409, "BucketAlreadyExists")
    assert cluster.raw("GET", f"/{name}", signed=False).error == DENIED
    cluster.s3(key=owner_key).create_bucket(Bucket=name)

    owner = s3.get_bucket_acl(Bucket=name)["Owner"]["ID"]
    assert owner == cluster.s3(key=owner_key).list_buckets()["Owner"]["ID"]
    limited.put_object(Bucket=name, Key="in/k", ExpectedBucketOwner=owner)
    assert error_of(limited.put_object, Bucket=name, Key="in/k", ExpectedBucketOwner="0") == DENIED
    copy = {"Bucket": name, "Key": "copy", "CopySource": f"{name}/in/k"}
    assert error_of(s3.copy_object, **copy, ExpectedSourceBucketOwner="0") == DENIED
    s3.copy_object(**copy, ExpectedSourceBucketOwner=owner)
