"""The HTTP API under bucket policies, and what a writer cannot do to a bucket's owner."""

import pytest

from e2e.harness import MIB, keys_of
from e2e.http.test_administration import call
from e2e.http.test_coordination import watch
from e2e.s3.test_policy import new_bucket, put_policy, rule

WRITER = "http-policy-writer"


@pytest.fixture(scope="module")
def owner(cluster):
    return cluster.key(user="http-policy-owner")


@pytest.fixture(scope="module")
def writer(cluster):
    return cluster.key(user=WRITER)


@pytest.fixture
def writable(cluster, owner, writer):
    """A bucket with the object `k`, whose modes admit all users."""
    bucket = new_bucket(cluster, owner, "k")
    cluster.dfs("chmod", "-R", "777", f"/s3/{bucket}")
    return bucket


def test_each_route_works_under_an_allow_alone(cluster, owner, writer):
    s3, bucket = cluster.s3(0, owner), new_bucket(cluster, owner, "k", "k")
    top = f"/s3/{bucket}"
    put_policy(s3, bucket, rule("Allow", WRITER, "*", "*"))
    copy = {"op": "cp", "from": f"{top}/k", "to": f"{top}/d/copy"}
    for status, method, target, body in [
        *[(200, "GET", f"{it}{top}", b"") for it in ["dirs", "entries", "find", "trash", "snapshots"]],
        *[(200, "GET", f"{it}{top}", b"") for it in ["policies", "versioning", "quotas", "schedules"]],
        *[(200, "GET", f"{it}{top}/k", b"") for it in ["files", "entries", "versions", "retention"]],
        (201, "PUT", f"dirs{top}/d", b""),
        (201, "PUT", f"files{top}/d/large", bytes(MIB)),
        (200, "POST", "batch", {"operations": [copy]}),
        (200, "POST", "rename", {"from": f"{top}/d/copy", "to": f"{top}/moved"}),
        (200, "DELETE", f"files{top}/moved", b""),
        (200, "POST", f"undelete{top}/moved", b""),
        (200, "POST", f"restore{top}/k?version=1", b""),
        (200, "DELETE", f"dirs{top}/d?recursive=true", b""),
        (200, "POST", f"locks{top}/k", b""),
    ]:
        response = cluster.api(method, f"/v1/{target}", body, key=writer)
        assert response.status == status, (method, target, response.body)
    with watch(cluster, top, key=writer) as events:
        s3.put_object(Bucket=bucket, Key="seen")
        assert next(events)[2]["path"] == f"{top}/seen"


def test_a_link_has_the_facts_of_the_request_that_follows_it(cluster, owner, writer):
    bucket = new_bucket(cluster, owner, "k")
    condition = {
        "StringEquals": {"aws:Referer": "page", "aws:UserAgent": "app"},
        "IpAddress": {"aws:SourceIp": "127.0.0.0/8"},
        "Bool": {"aws:SecureTransport": "false"},
    }
    put_policy(cluster.s3(0, owner), bucket, rule("Allow", WRITER, "GetObject", "/k", **condition))
    headers = {"referer": "page", "user-agent": "app"}
    link = call(cluster, 200, "POST", f"/v1/links/s3/{bucket}/k", headers=headers, key=writer)["url"]
    assert cluster.api("GET", link, headers=headers).body == b"k"
    for name in headers:
        assert cluster.api("GET", link, headers=headers | {name: "other"}).status == 403


def test_a_denied_user_releases_an_earlier_lock_but_does_not_renew_it(cluster, owner, writer, writable):
    lock = f"/v1/locks/s3/{writable}/k"
    headers = {"lock-token": call(cluster, 200, "POST", lock, key=writer)["token"]}
    put_policy(cluster.s3(0, owner), writable, rule("Deny", WRITER, "PutObject", "/*"))
    assert cluster.api("PUT", f"{lock}?ttl=24h", headers=headers, key=writer).status == 403
    call(cluster, 200, "DELETE", lock, headers=headers, key=writer)


def test_a_link_does_not_replace_an_object_that_may_not_be_deleted(cluster, owner, writer, writable):
    s3 = cluster.s3(0, owner)
    put_policy(s3, writable, rule("Deny", WRITER, "DeleteObject", "/*"))
    link = {"op": "symlink", "path": f"/s3/{writable}/k", "target": "nowhere", "overwrite": True}
    call(cluster, 403, "POST", "/v1/batch", {"operations": [link]}, key=writer)
    assert keys_of(s3, writable) == ["k"]


def test_a_tenants_policy_does_not_block_the_settings_of_the_cluster(new_cluster):
    cluster = new_cluster(nodes=1)
    tenant = cluster.key(user="tenant")
    tls_only = rule("Deny", "*", "*", "*", Bool={"aws:SecureTransport": "false"})
    put_policy(cluster.s3(0, tenant), cluster.bucket(tenant), tls_only)
    call(cluster, 204, "PUT", "/v1/settings/upload_ttl", {"value": "2h"})


def test_an_allow_takes_no_access_away(cluster, s3, bucket, owner, writer):
    cluster.dfs("chown", f"admin:{WRITER}", f"/s3/{bucket}")
    cluster.dfs("chmod", "2770", f"/s3/{bucket}")
    # As if another member had created it. The bucket's owner is no member.
    cluster.dfs("mkdir", "--mode", "2775", f"/s3/{bucket}/d")
    cluster.dfs("chown", "http-policy-owner", f"/s3/{bucket}/d")
    assert cluster.raw("PUT", f"/{bucket}/d/before", key=writer).status == 200
    put_policy(s3, bucket, rule("Allow", WRITER, "*", "*"))
    for key in ["d/before", "d/after", "d/new/k"]:
        assert cluster.raw("PUT", f"/{bucket}/{key}", key=writer).status == 200


def test_a_writers_attributes_leave_space_for_a_policy(cluster, owner, writable):
    cluster.dfs(*cluster.login(WRITER), "xattr", "set", f"/s3/{writable}", "user.fill", "x" * 65_400)
    put_policy(cluster.s3(0, owner), writable, rule("Deny", WRITER, "*", "*"))


def test_a_writer_cannot_close_a_prefix_that_it_has_created(cluster, owner, writer, writable):
    s3 = cluster.s3(0, owner)
    cluster.s3(0, writer).put_object(Bucket=writable, Key="d/first")
    s3.put_object(Bucket=writable, Key="d/second")
    cluster.dfs(*cluster.login(WRITER), "chmod", "700", f"/s3/{writable}/d", status=5)
    assert keys_of(s3, writable) == ["d/first", "d/second", "k"]
