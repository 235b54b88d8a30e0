"""Users, groups, tokens, directory policies, settings and drains."""

import json

import pytest

from e2e.harness import Key, until

# Each is well-formed, so that only the caller's rights can fail it.
REQUESTS = [
    ("GET", "/v1/users", b""),
    ("POST", "/v1/users", {"name": "intruder", "home": True}),
    ("PATCH", "/v1/users/bob", {"add_groups": ["staff"]}),
    ("DELETE", "/v1/users/bob", b""),
    ("POST", "/v1/groups", {"name": "intruders"}),
    ("DELETE", "/v1/groups/staff", b""),
    ("GET", "/v1/tokens", b""),
    ("POST", "/v1/tokens", {"user": "bob"}),
    ("POST", "/v1/tokens", {"user": "eve"}),
    ("DELETE", "/v1/tokens/1", b""),
    ("POST", "/v1/keys", {"user": "bob", "prefix": "/a", "read_only": True}),
    ("PATCH", "/v1/policies/", {"keep_versions": "9"}),
    ("GET", "/v1/settings", b""),
    ("PUT", "/v1/settings/scan_pause", {"value": "5"}),
    ("PUT", "/v1/settings/grace?dry_run=true", {"value": "5s"}),
    ("DELETE", "/v1/settings/grace", b""),
    ("GET", "/v1/drains/1", b""),
    ("PUT", "/v1/drains/1?dry_run=true", b""),
    ("PUT", "/v1/drains/1", b""),
    ("DELETE", "/v1/drains/1", b""),
]


def call(cluster, status, method, target, body=b"", **options):
    response = cluster.api(method, target, body, **options)
    assert response.status == status, (method, target, body, response.body)
    return response.body and response.json()


def wait_for_audit(cluster, name, **fields):
    """Waits for a line with these fields in the audit log of the first node, and returns the log."""
    file = cluster.nodes[0].data / "audit" / name

    def is_recorded():
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return any(fields.items() <= json.loads(line).items() for line in lines)

    until(is_recorded, f"{name} has {fields}")
    return file.read_text()


def test_only_the_unlimited_key_of_an_administrator_administers(new_cluster):
    cluster = new_cluster(nodes=1)
    cluster.dfs("config", "set", "http_enrollment", "yes")
    call(cluster, 200, "POST", "/v1/users", {"name": "bob"})
    call(cluster, 200, "POST", "/v1/groups", {"name": "staff"})
    keys = [cluster.key(user="eve"), cluster.key("--read-only"), cluster.key("--ttl", "1h")]
    keys.append(cluster.key("--prefix", "/a", "--actions", "all"))
    # All that a form on another site can make a browser send.
    forged = {"authorization": None, "cookie": f"dfs.token={cluster.admin_key.bearer}"}
    for request in REQUESTS:
        call(cluster, 401, *request, headers=forged)
        for key in keys:
            assert call(cluster, 403, *request, key=key)["code"] == "denied"
    for key in keys:
        wait_for_audit(cluster, "access.log", action="user rm", key=key.access_key, outcome="denied")


def test_a_key_gives_access_only_to_ordinary_users_and_only_if_an_identity_allows_it(new_cluster):
    cluster = new_cluster(nodes=1)
    call(cluster, 200, "POST", "/v1/users", {"name": "ann", "home": True})
    call(cluster, 403, "PUT", "/v1/settings/http_enrollment", {"value": "yes"})
    for target in ("/v1/keys", "/v1/tokens"):
        assert "http_enrollment" in call(cluster, 403, "POST", target, {"user": "ann"})["hint"]

    def login(name, token):
        identity = ["--identity", cluster.dir / name]
        cluster.dfs(*identity, "login", cluster.nodes[0].listen, "--token", token)
        return cluster.json(*identity, "whoami")

    cluster.dfs("config", "set", "http_enrollment", "yes")
    login("boss", cluster.token("--user", "boss", "--admin"))
    for target in ("/v1/keys", "/v1/tokens"):
        call(cluster, 403, "POST", target, {"user": "boss"})
        call(cluster, 404, "POST", target, {"user": "unknown"})
        call(cluster, 400, "POST", target, {"user": "ann", "admin": True})

    issuer = cluster.key()
    token = call(cluster, 201, "POST", "/v1/tokens", {"user": "ann"}, key=issuer)
    created = call(cluster, 201, "POST", "/v1/keys", {"user": "ann"}, key=issuer)
    call(cluster, 204, "DELETE", f"/v1/keys/{issuer.access_key}")
    until(lambda: cluster.api("GET", "/v1/whoami", key=issuer).status == 401, "the key is rejected")
    key = Key(created["access_key"], created["secret_key"])
    call(cluster, 201, "PUT", "/v1/files/home/ann/f", b"x", key=key)
    call(cluster, 403, "GET", "/v1/users", key=key)
    me = login("ann", token["token"])
    assert (me["user"], me["admin"]) == ("ann", False)
    for action in ("token create", "key create"):
        log = wait_for_audit(cluster, "admin.log", action=action, key=issuer.access_key, outcome="ok")
    assert token["token"] not in log and key.secret_key not in log

    assert {it["id"]: it["used"] for it in call(cluster, 200, "GET", "/v1/tokens")}[token["id"]]
    for status in (204, 404):
        call(cluster, status, "DELETE", f"/v1/tokens/{token['id']}")


def test_users_and_groups_are_those_of_the_command_line(cluster):
    name, target = "http@user", "/v1/users/http%40user"
    assert call(cluster, 200, "POST", "/v1/groups", {"name": "http-dev", "gid": 4711})["gid"] == 4711
    for _ in range(2):
        call(cluster, 200, "POST", "/v1/users", {"name": name, "uid": 4712, "groups": ["http-staff"]})
    call(cluster, 400, "POST", "/v1/users", {"name": "../x", "home": True})
    call(cluster, 400, "DELETE", target, headers={"idempotency-key": "1"})
    call(cluster, 400, "DELETE", f"{target}?dry_run=true")
    call(cluster, 204, "PATCH", target, {"add_groups": ["http-dev"], "bytes": "1MiB"}, node=1)

    def listed(kind, name):
        both = call(cluster, 200, "GET", f"/v1/{kind}s"), cluster.json(kind, "ls")
        ours, theirs = (next(it for it in rows if it["name"] == name) for rows in both)
        assert ours == theirs
        return ours

    assert listed("user", name).items() >= {"uid": 4712, "bytes_per_second": 2**20}.items()
    assert listed("group", "http-dev")["members"] == [name]
    call(cluster, 409, "DELETE", "/v1/groups/http-staff")
    for status in (204, 404):
        call(cluster, status, "DELETE", "/v1/groups/http-dev")
    call(cluster, 204, "DELETE", target)
    assert listed("user", name).items() >= {"revoked": True, "groups": []}.items()


def test_one_setting_of_a_policy_is_inherited_again_while_the_others_stay(cluster, directory):
    path = f"{directory}/d"
    target = f"/v1/policies{path}"
    call(cluster, 201, "PUT", f"/v1/dirs{path}")
    call(cluster, 204, "PATCH", f"/v1/policies{directory}", {"trash_for": "2h"})
    call(cluster, 204, "PATCH", target, {"trash_for": "3h", "keep_versions": "7"})
    call(cluster, 200, "PUT", f"/v1/versioning{path}", {"versioning": "enabled"})
    for bad in ({"chunk_size": "1"}, {"max_versions": "1001"}, {"compression": "gzip"}, {"trash": "1h"}):
        call(cluster, 400, "PATCH", target, bad)
    call(cluster, 409, "PATCH", target, {"redundancy": "1x"})
    call(cluster, 409, "PATCH", f"{target}?dry_run=true", {"redundancy": "1x"})
    dry_run = call(cluster, 200, "PATCH", f"{target}?dry_run=true", {"trash_for": "1h"})
    assert dry_run == cluster.json("policy", "set", "--dry-run", "--trash-for", "1h", path)
    for _ in range(2):
        call(cluster, 204, "PATCH", target, {"trash_for": "inherit"}, headers={"idempotency-key": path})
    shown = call(cluster, 200, "GET", target)
    assert shown == cluster.json("policy", "get", path)
    assert shown["policy"]["trash_for_ms"] == {"value": 7_200_000, "from": directory}
    assert shown["policy"]["keep_versions"] == {"value": 7, "from": path}
    assert shown["policy"]["versioning"] == {"value": "enabled", "from": path}


@pytest.mark.slow
def test_an_owner_changes_a_policy_across_shards_but_not_its_redundancy(new_cluster):
    cluster = new_cluster()
    cluster.dfs("user", "add", "ann", "--home")
    cluster.dfs("mkdir", "/home/ann/d")
    cluster.dfs("shard", "split", "/home/ann/d")
    key, target = cluster.key(user="ann"), "/v1/policies/home/ann"
    call(cluster, 204, "PATCH", target, {"redundancy": "1x", "allow_lower_tolerance": True})
    for redundancy in ("3x", "inherit"):
        call(cluster, 403, "PATCH", target, {"redundancy": redundancy}, key=key)
    call(cluster, 204, "PATCH", target, {"keep_for": "inherit", "compression": "zstd"}, key=key)
    policy = call(cluster, 200, "GET", f"{target}/d", key=key)["policy"]
    assert (policy["redundancy"]["value"], policy["compression"]["from"]) == ("1x", "/home/ann")


@pytest.mark.slow
def test_a_directory_policy_drops_no_versions_that_a_bucket_policy_protects(new_cluster):
    cluster = new_cluster(nodes=1)
    bucket = cluster.bucket()
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObjectVersion"}
    policy = {"Version": "2012-10-17", "Statement": [deny | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    call(cluster, 204, "PUT", f"/v1/buckets/{bucket}/policy", {"text": json.dumps(policy)})
    call(cluster, 403, "PATCH", f"/v1/policies/s3/{bucket}", {"max_versions": "0"})
    call(cluster, 204, "PATCH", f"/v1/policies/s3/{bucket}", {"keep_versions": "500"})


@pytest.mark.slow
def test_settings_and_dry_runs_are_those_of_the_command_line(new_cluster):
    cluster = new_cluster(nodes=1)
    before = call(cluster, 200, "GET", "/v1/settings")
    for key in ("offline_after", "grace"):
        target = f"/v1/settings/{key}"
        dry_run = call(cluster, 200, "PUT", f"{target}?dry_run=true", {"value": "7s"})
        assert dry_run == cluster.json("config", "set", "--dry-run", key, "7s")
        assert cluster.json("config", "show") == before
        call(cluster, 204, "PUT", target, {"value": "7s"})
        assert cluster.json("config", "show", key)["settings"][0]["values"][0]["value"] == 7000
        call(cluster, 204, "DELETE", target)
    assert cluster.json("config", "show") == before
    for key in ("offline_after", "unknown"):
        call(cluster, 400, "PUT", f"/v1/settings/{key}", {"value": "1s"})
    call(cluster, 409, "DELETE", "/v1/users/admin")
    for node, status in [("1", 409), ("9", 404), ("x", 400)]:
        for query in ("", "?dry_run=true"):
            call(cluster, status, "PUT", f"/v1/drains/{node}{query}")
