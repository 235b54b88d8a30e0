"""Versioning and Object Lock through the HTTP API."""

import json

import pytest

DENIED = (403, "denied")
RETAINED = (403, "retained")


def outcome(response):
    return response.status if response.status < 300 else (response.status, response.json()["code"])


def test_a_removed_name_keeps_its_versions_until_they_are_erased(cluster, directory):
    api, file, setting = cluster.api, f"{directory}/f", f"/v1/versioning{directory}"
    assert api("GET", setting).json()["versioning"] == "off"
    for bad in ({}, {"versioning": "off"}, {"retain_for": "1d"}, {"object_lock": True, "retain_for": "101y"}):
        assert outcome(api("PUT", setting, bad)) == (400, "usage"), bad
    assert outcome(api("PUT", setting, {"versioning": "enabled"})) == 200
    api("PUT", f"/v1/files{file}", b"one")
    removed = api("DELETE", f"/v1/files{file}").json()
    assert removed["delete_marker"] and "trash_ms" not in removed
    assert api("GET", f"/v1/versions{file}?read=follower").json() == cluster.json("versions", file)
    assert api("GET", f"/v1/files{file}?version=1").body == b"one"
    assert outcome(api("GET", f"/v1/files{file}?version=2")) == (404, "not_found")
    assert outcome(api("PUT", f"/v1/legal-hold{file}?version=1")) == (409, "conflict")

    marker = f"/v1/versions{file}?version=2"
    assert api("DELETE", marker, headers={"if-match": removed["etag"]}).status == 412
    outsider = cluster.key("--prefix", "/nowhere")
    assert outcome(api("GET", f"/v1/retention{file}", key=outsider)) == DENIED
    reader = cluster.key("--prefix", directory, "--read-only")
    assert outcome(api("GET", f"/v1/retention{file}", key=reader)) == 200
    assert [outcome(api("DELETE", marker, key=key)) for key in (outsider, reader)] == [DENIED] * 2
    assert [outcome(api("DELETE", marker)) for _ in range(2)] == [200, (404, "not_found")]
    assert api("GET", f"/v1/files{file}").body == b"one"


def test_only_the_owner_of_the_tree_weakens_a_lock(cluster, directory):
    api, file, writer = cluster.api, f"{directory}/f", cluster.key(user="lock-writer")
    cluster.dfs("chmod", "777", directory)
    api("PUT", f"/v1/versioning{directory}", {"object_lock": True, "retain_for": "1h"})
    assert api("GET", f"/v1/versioning{directory}").json() == {
        "versioning": "enabled",
        "object_lock": True,
        "retain_for_ms": 3_600_000,
        "retention_mode": "governance",
    }
    api("PUT", f"/v1/files{file}", b"x", key=writer)
    retention, hold = f"/v1/retention{file}", f"/v1/legal-hold{file}"
    erase = f"/v1/versions{file}?version=1"
    for method, target, body, expected in [
        ("DELETE", erase, b"", RETAINED),
        ("DELETE", f"/v1/files{file}?purge=true", b"", RETAINED),
        ("DELETE", f"{erase}&bypass_governance=true", b"", DENIED),
        ("DELETE", retention, b"", RETAINED),
        ("PUT", retention, {"for": "1m"}, RETAINED),
        ("PUT", retention, {"until": "2001-01-01T00:00:00Z"}, (400, "usage")),
        ("PUT", retention, {"until": "2090-01-01T02:00:00+02:00"}, 200),
        ("PUT", hold, b"", 200),
        ("DELETE", hold, b"", DENIED),
    ]:
        assert outcome(api(method, target, body, key=writer)) == expected, (method, target, body)
    assert api("GET", retention).json() == {
        "path": file,
        "version": 1,
        "retention": {"mode": "governance", "until": "2090-01-01T00:00:00.000Z"},
        "legal_hold": True,
    }
    assert cluster.json("retention", "get", "--read=follower", file) == api("GET", retention).json()
    steps = [f"{retention}?bypass_governance=true", erase, hold, erase]
    assert [outcome(api("DELETE", target)) for target in steps] == [200, RETAINED, 200, 200]


def test_a_deny_applies_by_the_matching_action(new_cluster):
    def deny(resource, *actions, **rest):
        named = {"Action": [f"s3:{it}" for it in actions], "Resource": f"arn:aws:s3:::vault{resource}"}
        return {"Effect": "Deny", "Principal": "*", **named, **rest}

    api = new_cluster(nodes=1).api
    api("PUT", "/v1/buckets/vault")
    api("PUT", "/v1/dirs/s3/vault/d")
    api("PUT", "/v1/versioning/s3/vault", {"object_lock": True})
    for name in "ab":
        api("PUT", f"/v1/files/s3/vault/{name}", b"x")
    too_long = {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "10"}}
    statements = [
        deny("", "PutBucketObjectLockConfiguration"),
        deny("/a", "DeleteObjectVersion", "PutObjectLegalHold", "GetObjectRetention"),
        deny("/b", "BypassGovernanceRetention"),
        deny("/*", "PutObjectRetention", Condition=too_long),
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    assert outcome(api("PUT", "/v1/buckets/vault/policy", {"text": policy})) == 204
    for method, target, body, expected in [
        ("PUT", "versioning/s3/vault", {"versioning": "enabled"}, 200),
        ("PUT", "versioning/s3/vault/d", {"object_lock": True}, DENIED),
        ("PUT", "legal-hold/s3/vault/a", b"", DENIED),
        ("GET", "retention/s3/vault/a", b"", DENIED),
        ("DELETE", "versions/s3/vault/a?version=1", b"", DENIED),
        ("DELETE", "files/s3/vault/a?purge=true", b"", DENIED),
        ("DELETE", "files/s3/vault/a", b"", 200),
        ("POST", "undelete/s3/vault/a", b"", DENIED),
        ("POST", "batch", {"operations": [{"op": "undelete", "path": "/s3/vault/a"}]}, DENIED),
        ("PUT", "retention/s3/vault/b", {"for": "20d"}, DENIED),
        ("PUT", "retention/s3/vault/b", {"for": "5d"}, 200),
        ("DELETE", "retention/s3/vault/b?bypass_governance=true", b"", DENIED),
        ("DELETE", "versions/s3/vault/b?version=1&bypass_governance=true", b"", DENIED),
    ]:
        assert outcome(api(method, f"/v1/{target}", body)) == expected, (method, target, body)


def test_s3_lists_the_markers_of_all_shards_and_ranges(new_cluster):
    cluster, keys = new_cluster(nodes=1), ["a", "d/x", "m", "z"]
    s3, bucket = cluster.s3(), cluster.bucket()
    cluster.api("PUT", f"/v1/versioning/s3/{bucket}", {"versioning": "enabled"})
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key)
        cluster.api("DELETE", f"/v1/files/s3/{bucket}/{key}")
    cluster.dfs("shard", "split", f"/s3/{bucket}/d")
    cluster.dfs("shard", "split", f"/s3/{bucket}", "--at=m")
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, MaxKeys=3))
    for kind in ("Versions", "DeleteMarkers"):
        assert [it["Key"] for page in pages for it in page.get(kind, [])] == keys


@pytest.mark.slow
def test_a_history_whose_link_targets_exceed_a_frame_can_be_listed(new_cluster):
    cluster = new_cluster(nodes=1)
    cluster.dfs("policy", "set", "/", "--versioning", "enabled")
    condition = {}
    for number in range(2_400):
        link = {"op": "symlink", "path": "/link", "target": f"{number:04095}", **condition}
        response = cluster.api("POST", "/v1/batch", {"operations": [link]})
        condition = {"if_match": response.json()["results"][0]["etag"]}
    versions = cluster.json("versions", "/link")["versions"]
    assert len(versions) == 2_400
    assert int(versions[0]["target"]) == 2_399 and "target" not in versions[-1]
