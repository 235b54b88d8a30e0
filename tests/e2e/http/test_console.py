"""What the web console needs from a node: its own files, keys, and download links."""

from e2e.harness import Key, until

ANONYMOUS = {"authorization": None}


def follow(cluster, url, headers=None, **options):
    return cluster.api("GET", url, headers=ANONYMOUS | (headers or {}), **options)


def test_the_console_needs_no_key_and_has_its_own_policy(cluster):
    for url, media_type in [("/", "text/html"), ("/console/main.js", "text/javascript")]:
        response = follow(cluster, url)
        assert (response.status, response.headers.get_content_type()) == (200, media_type)
        policy = response.headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self';")
        assert "frame-ancestors 'none'" in policy and "unsafe" not in policy
        again = follow(cluster, url, {"if-none-match": response.headers["etag"]})
        assert (again.status, again.headers["content-security-policy"]) == (304, policy)
    for url in ("/console/", "/console/../Cargo.toml", "/console/%3Cb%3E"):
        response = follow(cluster, url)
        assert response.status == 404
        assert response.headers["content-security-policy"].startswith("sandbox")


def test_a_key_creates_no_wider_key(cluster, directory):
    key = cluster.key("--prefix", directory, "--ttl", "2h", user="http-narrow")
    me = cluster.api("GET", "/v1/whoami", key=key).json()
    assert (me["user"], me["admin"], me["key"]["prefix"]) == ("http-narrow", False, directory)
    assert "secret_key" not in me["key"]
    narrower = {"prefix": f"{directory}/in", "read_only": True, "ttl": "1h"}
    for wider in ({"prefix": None}, {"ttl": None}, {"ttl": "3h"}, {"user": "admin"}):
        assert cluster.api("POST", "/v1/keys", narrower | wider, key=key).status == 403, wider
    for bad in ({"admin": True}, {"ttl": "soon"}, {"prefix": "/a/../b"}):
        assert cluster.api("POST", "/v1/keys", narrower | bad, key=key).status == 400, bad
    assert me["key"]["actions"] == ["read", "list", "write", "delete", "erase", "share", "retain"]
    for actions, status in [(["write"], 201), (["default", "settings"], 403), (["other"], 400), ([], 400)]:
        chosen = narrower | {"read_only": False, "actions": actions}
        assert cluster.api("POST", "/v1/keys", chosen, key=key).status == status, actions
    created = cluster.api("POST", "/v1/keys", narrower, key=key)
    assert created.status == 201
    child = Key(created.json()["access_key"], created.json()["secret_key"])
    assert cluster.api("GET", "/v1/whoami", key=child).json()["key"]["prefix"] == f"{directory}/in"
    # It is read-only, so it cannot use up its user's keys.
    assert cluster.api("POST", "/v1/keys", narrower | {"ttl": "1m"}, key=child).status == 403
    assert cluster.api("GET", "/v1/keys", key=key).status == 403
    assert cluster.api("DELETE", f"/v1/keys/{child.access_key}", key=key).status == 403


def test_a_user_lists_and_removes_only_own_keys(cluster):
    key, other = cluster.key(user="http-keys"), cluster.key(user="http-keys")
    listed = cluster.api("GET", "/v1/keys", key=key)
    assert [it["access_key"] for it in listed.json()["keys"]] == [key.access_key, other.access_key]
    assert b"secret" not in listed.body
    assert cluster.api("GET", "/v1/keys?user=http-keys").json() == listed.json()
    assert cluster.api("GET", "/v1/keys?user=admin", key=key).status == 403
    assert cluster.api("DELETE", f"/v1/keys/{cluster.admin_key.access_key}", key=key).status == 404
    assert cluster.api("DELETE", f"/v1/keys/{other.access_key}", key=key).status == 204
    until(lambda: cluster.api("GET", "/v1/whoami", key=other).status == 401, "the key is rejected")


def test_a_link_reads_one_version_of_one_file_on_any_node(cluster, directory):
    file = f"{directory}/a%20%3Fb.html"
    etag = cluster.api("PUT", f"/v1/files{file}", b"first").headers["etag"]
    cluster.api("PUT", f"/v1/files{directory}/other", b"other")
    url = cluster.api("POST", f"/v1/links{file}").json()["url"]
    assert cluster.admin_key.secret_key not in url
    cluster.api("PUT", f"/v1/files{file}", b"second", {"if-match": etag})
    response = follow(cluster, url, node=1)
    assert response.body == b"first"
    assert response.headers["content-type"] == "application/octet-stream"
    assert response.headers["content-disposition"].startswith("attachment;")
    assert response.headers["content-security-policy"].startswith("sandbox")
    assert follow(cluster, url, {"range": "bytes=3-"}).body == b"st"
    assert follow(cluster, url.replace(file, f"{directory}/other")).status == 401
    assert follow(cluster, url.replace(".1-", ".2-")).status == 401
    # The new file also has a version 1.
    cluster.api("DELETE", f"/v1/files{file}")
    cluster.api("PUT", f"/v1/files{file}", b"another file")
    assert follow(cluster, url).status == 404


def test_a_link_has_the_rights_of_its_key_and_ends_with_it(cluster, directory):
    key, path = cluster.key("--read-only", user="http-links"), f"{directory}/f"
    cluster.api("PUT", f"/v1/files{path}", b"x")
    url = cluster.api("POST", f"/v1/links{path}", key=key).json()["url"]
    assert follow(cluster, url).status == 200
    cluster.dfs("chmod", "600", path)
    assert follow(cluster, url).status == 403
    assert cluster.api("POST", f"/v1/links{path}", key=key).status == 403
    cluster.dfs("key", "rm", key.access_key)
    until(lambda: follow(cluster, url).status == 401, "the link is rejected")
