"""Object Lock through S3: its configuration, retentions, legal holds, and who may set or bypass them."""

from datetime import UTC, datetime, timedelta

import pytest

from e2e.harness import error_of, keys_of, until

from .test_forms import post, sign
from .test_policy import put_policy, rule, start_upload
from .test_versioning import set_versioning

DENIED = (403, "AccessDenied")
MODE, UNTIL, HOLD = (f"x-amz-object-lock-{it}" for it in ["mode", "retain-until-date", "legal-hold"])
BYPASS = {"BypassGovernanceRetention": True}


def set_lock(s3, bucket, **default):
    configuration = {"ObjectLockEnabled": "Enabled"}
    if default:
        configuration["Rule"] = {"DefaultRetention": default}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    return configuration


def retention(days, mode="GOVERNANCE"):
    return {"Mode": mode, "RetainUntilDate": datetime.now(UTC).replace(microsecond=0) + timedelta(days)}


def as_headers(wanted):
    return {f"ObjectLock{name}": value for name, value in wanted.items()}


def put(s3, key, **options):
    """Writes a version, and returns the arguments that name it."""
    return key | {"VersionId": s3.put_object(**key, **options)["VersionId"]}


@pytest.fixture
def key(s3, bucket):
    """The arguments for the key `k`. It enables Object Lock for the existing `bucket`."""
    set_versioning(s3, bucket)
    set_lock(s3, bucket)
    return {"Bucket": bucket, "Key": "k"}


def test_a_denied_lock_leaves_no_bucket(cluster, s3, bucket):
    create = {"Bucket": f"{bucket}-locked", "ObjectLockEnabledForBucket": True}
    assert error_of(cluster.s3(0, cluster.key(user="lock-bob")).create_bucket, **create) == DENIED
    assert error_of(s3.head_bucket, Bucket=create["Bucket"])[0] == 404
    s3.create_bucket(**create)
    wanted = set_lock(s3, create["Bucket"], Mode="COMPLIANCE", Years=100)
    s3.create_bucket(**create)
    assert s3.get_object_lock_configuration(Bucket=create["Bucket"])["ObjectLockConfiguration"] == wanted
    assert error_of(set_versioning, s3, create["Bucket"], "Suspended") == (409, "InvalidBucketState")


def test_a_bucket_without_object_lock_takes_no_lock(s3, bucket):
    assert error_of(s3.create_bucket, Bucket=bucket, ObjectLockEnabledForBucket=True)[0] == 409
    assert error_of(set_lock, s3, bucket) == (409, "InvalidBucketState")
    assert error_of(s3.get_object_lock_configuration, Bucket=bucket)[0] == 404
    for write in [s3.put_object, s3.create_multipart_upload]:
        assert error_of(write, Bucket=bucket, Key="k", **as_headers(retention(1))) == (400, "InvalidRequest")
    assert keys_of(s3, bucket) == []


def test_invalid_values_change_nothing(cluster, s3, bucket, key):
    for period in [{"Days": -1}, {"Years": 101}, {"Years": 2**31 - 1}, {"Days": 1, "Years": 1}, {}]:
        assert error_of(set_lock, s3, bucket, Mode="GOVERNANCE", **period)[0] == 400
    assert error_of(set_lock, s3, bucket, Mode="governance", Days=1) == (400, "MalformedXML")
    valid = {MODE: "GOVERNANCE", UNTIL: "2099-01-01T00:00:00Z"}
    dates = [{UNTIL: it} for it in ["2001-01-01T00:00:00Z", "9999-01-01T00:00:00Z", "soon", None]]
    for change in [{MODE: "STRICT"}, {MODE: None}, {HOLD: "yes"}, *dates]:
        assert cluster.raw("PUT", f"/{bucket}/k", headers=valid | change).status == 400, change
    assert cluster.raw("PUT", f"/{bucket}/d/", headers=valid).status == 400
    assert keys_of(s3, bucket) == []
    s3.put_object(**key)
    assert error_of(s3.put_object_retention, **key, Retention=retention(-1))[0] == 400
    assert (
        cluster.raw("PUT", f"/{bucket}/k?retention", b"<Retention><Days>1</Days></Retention>").status == 400
    )
    assert error_of(s3.get_object_retention, **key) == (404, "NoSuchObjectLockConfiguration")


def test_a_date_with_an_offset_is_shown_in_utc_and_needs_no_checksum(cluster, bucket, key):
    target = f"/{bucket}/k"
    headers = {MODE: "COMPLIANCE", UNTIL: "2099-01-01T00:00:00.123456+02:00"}
    assert cluster.raw("PUT", target, b"x", headers).status == 200
    assert cluster.raw("GET", target).headers[UNTIL] == "2098-12-31T22:00:00.123Z"
    shown = cluster.raw("GET", f"{target}?retention").body
    for body in [shown, shown.replace(b"Z<", b"-01:00<")]:
        assert cluster.raw("PUT", f"{target}?retention", body).status == 200
    assert b"2098-12-31T23:00:00.123Z" in cluster.raw("GET", f"{target}?retention").body


@pytest.mark.parametrize("is_default", [True, False])
def test_every_kind_of_write_is_locked(cluster, s3, bucket, key, is_default):
    s3.put_object(**key)
    wanted, options, fields = retention(366), {}, {}
    if is_default:
        set_lock(s3, bucket, Mode="GOVERNANCE", Years=1)
    else:
        options = as_headers(wanted) | {"ObjectLockLegalHoldStatus": "ON"}
        fields = {MODE: "GOVERNANCE", UNTIL: wanted["RetainUntilDate"].isoformat(), HOLD: "ON"}
    s3.put_object(Bucket=bucket, Key="put", **options)
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=key, **options)
    cluster.s3(1).complete_multipart_upload(**start_upload(s3, bucket, "parts", **options))
    assert post(cluster, bucket, sign(cluster, bucket, "form", fields)).status == 204
    for name in ["put", "copy", "parts", "form"]:
        got = s3.head_object(Bucket=bucket, Key=name)
        assert (got["ObjectLockRetainUntilDate"] - wanted["RetainUntilDate"]).days == 0
        assert ("ObjectLockLegalHoldStatus" in got) != is_default
        assert error_of(s3.delete_object, Bucket=bucket, Key=name, VersionId=got["VersionId"]) == DENIED
    s3.copy_object(**key, CopySource=key | {"Key": "parts"})
    assert ("ObjectLockMode" in s3.head_object(**key)) == is_default


def test_only_governance_mode_can_be_bypassed(s3, bucket, key):
    governed = put(s3, key, **as_headers(retention(2)))
    strict = put(s3, key, **as_headers(retention(2, "COMPLIANCE")))
    held = put(s3, key, ObjectLockLegalHoldStatus="ON")
    assert error_of(s3.rename_object, Bucket=bucket, Key="moved", RenameSource="k") == DENIED
    s3.delete_object(**key)
    for shorter in [retention(1), {}]:
        assert error_of(s3.put_object_retention, **governed, Retention=shorter) == DENIED
        assert error_of(s3.put_object_retention, **strict, Retention=shorter, **BYPASS) == DENIED
    s3.put_object_retention(**governed, Retention=retention(1), **BYPASS)
    objects = [{"Key": "k", "VersionId": it["VersionId"]} for it in (governed, strict, held)]
    assert "Deleted" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    assert s3.delete_objects(Bucket=bucket, Delete={"Objects": objects}, **BYPASS)["Deleted"] == objects[:1]
    s3.put_object_legal_hold(**held, LegalHold={"Status": "OFF"})
    s3.delete_object(**held)


def test_only_the_owner_of_the_bucket_locks_a_version_that_it_cannot_read(cluster, s3, bucket, key):
    ann, bob = (cluster.s3(0, cluster.key(user=user)) for user in ("lock-ann", "lock-bob"))
    cluster.dfs("chown", "lock-ann", f"/s3/{bucket}")
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    old = put(s3, key)
    s3.put_object(**key)
    cluster.dfs("chmod", "600", f"/s3/{bucket}/k")
    wanted, hold = retention(1), {"Status": "ON"}
    for version in (old, key):
        assert error_of(ann.get_object, **version) == DENIED
        assert error_of(bob.put_object_retention, **version, Retention=wanted) == DENIED
        assert error_of(bob.put_object_legal_hold, **version, LegalHold=hold) == DENIED
        assert s3.get_object_legal_hold(**version)["LegalHold"] == {"Status": "OFF"}
        ann.put_object_retention(**version, Retention=wanted)
        ann.put_object_legal_hold(**version, LegalHold=hold)
        assert s3.get_object_retention(**version)["Retention"] == wanted
        assert s3.get_object_legal_hold(**version)["LegalHold"] == hold


def test_a_policy_grants_each_action_on_locks_separately(cluster, s3, bucket, key):
    bob = cluster.s3(0, cluster.key(user="lock-bob"))
    too_long = {"s3:object-lock-remaining-retention-days": "10"}
    put_policy(
        s3,
        bucket,
        rule("Allow", "lock-bob", "GetObject PutObject DeleteObject", "/*"),
        rule("Allow", "lock-bob", "DeleteObjectVersion", "/k"),
        rule("Allow", "lock-bob", "PutObjectRetention", "/extend"),
        rule("Allow", "lock-bob", "DeleteObjectVersion *Retention", "/all"),
        rule("Deny", "*", "PutObjectRetention", "/*", NumericGreaterThan=too_long),
        rule("Deny", "*", "PutObjectRetention", "/*", StringEquals={"s3:object-lock-mode": "COMPLIANCE"}),
    )
    version = put(s3, key, **as_headers(retention(2)))
    assert "ObjectLockMode" not in bob.head_object(**key)
    assert error_of(bob.delete_object, **version, **BYPASS) == DENIED
    objects = [{"Key": "k", "VersionId": version["VersionId"]}]
    assert "Deleted" not in bob.delete_objects(Bucket=bucket, Delete={"Objects": objects}, **BYPASS)
    for write in [bob.put_object, bob.create_multipart_upload]:
        assert error_of(write, **key, **as_headers(retention(1))) == DENIED
        assert error_of(write, **key, ObjectLockLegalHoldStatus="ON") == DENIED
    assert error_of(bob.put_object_legal_hold, **key, LegalHold={"Status": "ON"}) == DENIED

    extend = key | {"Key": "extend"}
    bob.put_object(**extend)
    for wanted in [retention(10.5), retention(1, "COMPLIANCE")]:
        assert error_of(bob.put_object, **extend, **as_headers(wanted)) == DENIED
        assert error_of(bob.put_object_retention, **extend, Retention=wanted) == DENIED
    bob.put_object_retention(**extend, Retention=retention(10))
    assert error_of(bob.put_object_retention, **extend, Retention={}, **BYPASS) == DENIED
    assert error_of(bob.delete_object, **extend, VersionId="null") == DENIED

    version = put(bob, key | {"Key": "all"}, **as_headers(retention(1)))
    assert "ObjectLockMode" in bob.head_object(Bucket=bucket, Key="all")
    bob.delete_object(**version, **BYPASS)


def test_public_writes_neither_erase_versions_nor_set_locks(new_cluster):
    cluster = new_cluster(1)
    cluster.s3().create_bucket(Bucket="open", ObjectLockEnabledForBucket=True)
    cluster.dfs("config", "set", "--yes", "s3_public_writes", "yes")
    acl = {"x-amz-acl": "public-read-write"}
    until(lambda: cluster.raw("PUT", "/open?acl", headers=acl).status == 200, "the ACL is accepted")
    version = cluster.raw("PUT", "/open/k", signed=False).headers["x-amz-version-id"]
    for headers in [{HOLD: "ON"}, {MODE: "COMPLIANCE", UNTIL: "2099-01-01T00:00:00Z"}]:
        assert cluster.raw("PUT", "/open/k", headers=headers, signed=False).error == DENIED
        assert post(cluster, "open", {"key": "k"} | headers).error == DENIED
    for request in ["PUT /open/k?legal-hold", f"DELETE /open/k?versionId={version}"]:
        assert cluster.raw(*request.split(), signed=False).error == DENIED
    erase = f"<Delete><Object><Key>k</Key><VersionId>{version}</VersionId></Object></Delete>"
    assert cluster.raw("POST", "/open?delete", erase.encode(), signed=False).error == DENIED
