"""`dfs bucket`, the list of buckets in the HTTP API, and the metrics of each bucket."""

import json

from e2e.harness import error_of, until

RULES = {"Rules": [{"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}]}


def test_a_bucket_is_created_listed_and_removed(new_cluster):
    cluster = new_cluster(nodes=1)
    s3, ann = cluster.s3(), cluster.login("ann")
    assert cluster.json("bucket", "ls")["buckets"] == []
    assert b"ask an administrator" in cluster.dfs(*ann, "bucket", "create", "first", status=5).stderr
    for _ in range(2):
        assert cluster.json("bucket", "create", "--versioning", "--op-id", "once", "kept")["op_id"] == "once"
    cluster.dfs("bucket", "create", "--versioning", "kept", status=4)
    cluster.dfs("bucket", "create", "Upper", status=2)
    cluster.dfs("bucket", "create", "/elsewhere/name", status=2)
    cluster.dfs(*ann, "bucket", "create", "--object-lock", "locked", status=5)
    cluster.dfs(*ann, "bucket", "create", "s3://anns")
    assert s3.get_bucket_versioning(Bucket="kept")["Status"] == "Enabled"

    for key in ["a", "shard/b"]:
        s3.put_object(Bucket="anns", Key=key, Body=b"123")
    cluster.dfs("shard", "split", "/s3/anns/shard")
    cluster.dfs("shard", "split", "/s3/kept")
    listed = cluster.json("bucket", "ls")
    fields = [[it[name] for name in ["name", "owner", "objects", "bytes"]] for it in listed["buckets"]]
    assert fields == [["anns", "ann", 2, 6], ["kept", "admin", 0, 0]]
    assert cluster.api("GET", "/v1/buckets").json() == listed
    assert cluster.api("GET", "/v1/buckets?after=anns").json()["buckets"] == listed["buckets"][1:]
    limited = cluster.key("--prefix", "/s3/kept")
    assert cluster.api("GET", "/v1/buckets", key=limited).json()["buckets"] == listed["buckets"][1:]
    assert b"kept" not in cluster.dfs(*ann, "bucket", "ls").stdout
    cluster.dfs(*ann, "bucket", "get", "kept", status=5)

    assert b"dfs rm -r /s3/anns" in cluster.dfs("bucket", "rm", "anns", status=4).stderr
    cluster.dfs(*ann, "bucket", "rm", "kept", status=5)
    cluster.dfs("bucket", "rm", "kept")
    cluster.dfs("bucket", "rm", "kept", status=3)
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["anns"]


def test_a_listing_continues_after_its_first_page(new_cluster):
    cluster, names = new_cluster(nodes=1), [f"b{number:03}" for number in range(205)]
    cluster.dfs("mkdir", "-p", "/s3/No_Bucket", *(f"/s3/{name}" for name in names))
    assert [it["name"] for it in cluster.json("bucket", "ls")["buckets"]] == names


def test_a_setting_is_in_force_on_every_gateway_when_the_command_ends(cluster, s3, bucket):
    def change(*args, **options):
        return cluster.dfs("bucket", "set", bucket, *args, **options)

    s3.put_object(Bucket=bucket, Key="tmp/k")
    cluster.dfs("bucket", "get", bucket, "lifecycle", status=3)
    change("lifecycle", "-", input=b"{}", status=2)
    change("lifecycle", "missing.json", status=2)
    change("lifecycle", "-", input=json.dumps(RULES).encode())
    assert 'rule-id="r"' in s3.head_object(Bucket=bucket, Key="tmp/k")["Expiration"]
    assert json.loads(cluster.dfs("bucket", "get", bucket, "lifecycle").stdout) == RULES

    change("acl", "public-read")
    change("ownership", "BucketOwnerEnforced", status=4)
    change("quota", "1KiB")
    change("versioning", "enabled", "--dry-run")
    expected = {"public": True, "max_bytes": 1024, "versioning": "off", "documents": ["acl", "lifecycle"]}
    assert expected.items() <= cluster.json("bucket", "get", bucket).items()
    assert error_of(s3.put_object, Bucket=bucket, Key="k", Body=bytes(2048)) == (403, "QuotaExceeded")

    for setting, value in [("acl", "private"), ("lifecycle", "none"), ("versioning", "enabled")]:
        change(setting, value)
    change("ownership", "BucketOwnerEnforced")
    change("acl", "public-read", status=4)
    expected = {"public": False, "versioning": "enabled", "documents": ["ownership"]}
    assert expected.items() <= cluster.json("bucket", "get", bucket).items()
    cluster.dfs(*cluster.login("bucket-stranger"), "bucket", "set", bucket, "ownership", "none", status=5)


def test_only_an_administrator_sets_a_quota_through_http(cluster):
    key = cluster.key(user="quota-owner")
    target = f"/v1/quotas/s3/{cluster.bucket(key)}"
    assert cluster.api("PATCH", target, {"bytes": "1GiB"}, key=key).status == 403
    assert cluster.api("PATCH", target, {}).status == 400
    assert cluster.api("PATCH", target, {"entries": "7"}).status == 204
    assert cluster.api("GET", target).json()["quotas"][0]["max_entries"] == 7


def test_only_existing_buckets_have_metrics_and_only_for_administrators(new_cluster):
    def series(key=None):
        lines = cluster.api("GET", "/metrics", key=key).body.decode().splitlines()
        return dict(line.split() for line in lines if line.startswith("dfs_bucket_"))

    cluster = new_cluster(nodes=1)
    bucket, gone = cluster.bucket(), cluster.bucket()
    assert cluster.raw("PUT", f"/{bucket}/k", b"12345").status == 200
    assert cluster.raw("GET", f"/{bucket}/k", headers={"range": "bytes=0-2"}).body == b"123"
    assert cluster.raw("HEAD", f"/{bucket}/k").status == 200
    assert cluster.raw("DELETE", f"/{gone}").status == 204
    for signed in [True, False]:
        assert cluster.raw("GET", "/missing/k", signed=signed).status in (403, 404)
    assert series(cluster.key(user="prometheus")) == {}
    assert not any("missing" in name for name in series())

    label = f'bucket="{bucket}"'
    until(lambda: f"dfs_bucket_objects{{{label}}}" in series(), "the buckets are measured")
    assert series() == {
        f'dfs_bucket_requests_total{{{label},status="ok"}}': "3",
        f'dfs_bucket_requests_total{{{label},status="4xx"}}': "0",
        f'dfs_bucket_requests_total{{{label},status="5xx"}}': "0",
        f"dfs_bucket_received_bytes_total{{{label}}}": "5",
        f"dfs_bucket_sent_bytes_total{{{label}}}": "3",
        f"dfs_bucket_size_bytes{{{label}}}": "5",
        f"dfs_bucket_objects{{{label}}}": "1",
    }
