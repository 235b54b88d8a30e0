"""Access keys of other S3 stores, whose ids and secrets do not look like those of dfs."""

import json
import urllib.parse

import pytest

from e2e.harness import Key, until


def import_key(cluster, key, *args, status=0):
    command = ["key", "create", "--access-key", key.access_key, "--secret-file", "-", *args]
    result = cluster.dfs("-vvv", *command, input=f"{key.secret_key}\n".encode(), status=status)
    output = (result.stdout + result.stderr).decode()
    assert key.secret_key not in output
    return output


@pytest.mark.parametrize(
    "key",
    [
        Key("app", "8 b:t/s+"),
        Key("GK" + "3f" * 12, "9c" * 32),
        Key("ann.lee+%41&#?@example.com".ljust(64, "x"), "s" * 128),
    ],
    ids=["shortest", "garage", "longest"],
)
def test_an_imported_key_works_at_once_wherever_a_generated_one_does(cluster, key):
    cluster.dfs("user", "add", "migrant")
    import_key(cluster, key, "--user", "migrant")
    for node in range(3):
        assert json.loads(cluster.api("GET", "/v1/whoami", node=node, key=key).body)["user"] == "migrant"
    bucket = cluster.bucket(key)
    s3 = cluster.s3(key=key, signature_version="s3v4")
    body = bytes(300_000)
    s3.put_object(Bucket=bucket, Key="k", Body=body, ACL="public-read")
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
    for target in [url.removeprefix(cluster.nodes[0].s3_url), f"/{bucket}/k"]:
        assert cluster.raw("GET", target, signed=False).body == body
    link = json.loads(cluster.api("POST", f"/v1/links/s3/{bucket}/k", key=key).body)["url"]
    assert cluster.api("GET", link, headers={"authorization": None}).body == body
    assert cluster.api("DELETE", f"/v1/keys/{urllib.parse.quote(key.access_key)}").status == 204


def test_an_id_has_one_key_until_that_is_removed(cluster, bucket):
    old, new = Key("rotated", "the-old-secret"), Key("rotated", "the-new-secret")
    cluster.dfs("user", "add", "migrant")
    for _ in range(2):
        import_key(cluster, old, "--ttl", "1h")
    assert "another secret" in import_key(cluster, new, "--ttl", "1h", status=4)
    assert "another prefix" in import_key(cluster, old, "--ttl", "1h", "--read-only", status=4)
    assert "exists for admin" in import_key(cluster, old, "--user", "migrant", status=4)
    assert cluster.raw("PUT", f"/{bucket}/k", key=old).status == 200

    cluster.dfs("key", "rm", "rotated")
    import_key(cluster, new)
    until(lambda: cluster.raw("GET", f"/{bucket}/k", key=new).status == 200, "the new secret works")
    assert cluster.raw("GET", f"/{bucket}/k", key=old).status == 403
    cluster.dfs("key", "rm", "rotated")


def test_bad_keys_are_rejected_and_no_file_of_a_node_has_a_secret(new_cluster):
    cluster = new_cluster(1, args=["-vv"])
    key = Key("audited", "ONLYTHEAPPKNOWSTHIS1")
    for bad in ["ab", "x" * 65, "a/b", "a:b", "a b", "äbc", "DFS0123456789ABCDEF0"]:
        import_key(cluster, Key(bad, key.secret_key), status=2)
    for bad in ["7-bytes", "s" * 129, "first\nsecond"]:
        import_key(cluster, Key("audited", bad), status=2)
    cluster.dfs("key", "create", "--access-key", "audited", status=2)
    import_key(cluster, key, *cluster.login("ann"), status=5)
    import_key(cluster, key, "--json")
    for wrong in [Key("audited", "wrong"), Key(key.secret_key, "audited")]:
        assert cluster.raw("GET", "/", key=wrong).status == 403
    cluster.dfs("key", "rm", "audited")

    [node] = cluster.nodes
    node.stop()
    lines = [json.loads(line) for log in node.data.glob("audit/*") for line in log.read_text().splitlines()]
    named = {(it["action"], it["outcome"]) for it in lines if it.get("args", {}).get("key") == "audited"}
    assert named >= {
        ("key import", "ok"),
        ("key import", "denied"),
        ("key check", "denied"),
        ("key rm", "ok"),
    }
    for file in [node.log_file, *node.data.rglob("*")]:
        assert not file.is_file() or key.secret_key.encode() not in file.read_bytes(), file
