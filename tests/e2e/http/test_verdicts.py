"""`dfs access` and its routes."""

import json


def publish(s3, bucket, *more):
    allow = {"Sid": "Web", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    statements = [{**allow, "Resource": f"arn:aws:s3:::{bucket}/web/*"}, *more]
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statements}))


def verdict(document, action):
    (found,) = (it for it in document["actions"] if it["action"] == action)
    return found["allowed"], found["rule"]["text"]


def test_each_verdict_names_its_rule(cluster, s3, bucket, directory):
    key = cluster.key(user="asker")
    file = f"{directory}/f"
    cluster.dfs("put", "-", file)
    cluster.dfs("chmod", "640", file)
    expected = (False, f"other::--- on {file}")
    assert verdict(cluster.json("access", "--user", "asker", file), "read") == expected
    assert verdict(cluster.api("GET", f"/v1/access{file}", key=key).json(), "read") == expected
    assert cluster.api("GET", f"/v1/access{file}?user=admin", key=key).status == 403
    assert cluster.api("GET", f"/v1/access{file}?user=unknown").status == 404
    publish(s3, bucket)
    text = cluster.dfs("access", "--anonymous", f"/s3/{bucket}/web/new").stdout.decode()
    assert f"allowed  statement 1 (Web) of the policy of /s3/{bucket}" in text
    assert "over TLS" in text


def test_object_lock_overrules_the_right_to_erase(cluster, directory):
    file = f"{directory}/f"
    assert cluster.api("PUT", f"/v1/versioning{directory}", body={"object_lock": True}).status == 200
    cluster.dfs("put", "-", file)
    assert cluster.api("PUT", f"/v1/retention{file}", body={"for": "1h"}).status == 200
    allowed, rule = verdict(cluster.json("access", file), "erase")
    assert not allowed
    assert rule.startswith("Object Lock")


def test_the_public_search_crosses_shards_and_fails_if_it_skips_a_part(cluster, s3, bucket):
    top = f"/s3/{bucket}"
    for key in ("private", "web/a", "web/deep/b"):
        s3.put_object(Bucket=bucket, Key=key)
    for key in ("by-acl", "dir/"):
        s3.put_object(Bucket=bucket, Key=key, ACL="public-read")
    publish(s3, bucket)
    cluster.dfs("shard", "split", f"{top}/web/deep")
    found = cluster.json("access", "--public", top)["entries"]
    assert [it["path"] for it in found] == [
        f"{top}/{key}" for key in ("by-acl", "dir", "web/a", "web/deep/b")
    ]
    assert cluster.api("GET", f"/v1/public{top}/web/deep").json()["entries"] == found[3:]
    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:ListBucket",
        "Resource": f"arn:aws:s3:::{bucket}",
    }
    publish(s3, bucket, {**deny, "Condition": {"StringEquals": {"s3:prefix": "web/deep/"}}})
    result = cluster.dfs("access", "--public", top, status=10)
    assert f"{top}/web/a" in result.stdout.decode()
    assert f"{top}/web/deep" in result.stderr.decode()
    s3.delete_bucket_policy(Bucket=bucket)


def test_a_copy_does_not_drop_tags_that_its_user_may_not_read(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="secret=yes")
    publish(
        s3, bucket, {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObjectTagging", "Resource": "*"}
    )
    file = f"/s3/{bucket}/k"
    assert cluster.dfs("cat", file).stdout == b"x"
    assert b"would lose tags" in cluster.dfs("cp", file, f"{file}2", status=5).stderr
    s3.delete_bucket_policy(Bucket=bucket)
