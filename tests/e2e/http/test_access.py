"""Who may do what through the HTTP API, and what a browser may do with its responses."""

import re

import pytest

from e2e.harness import Key


def test_only_the_probes_the_document_and_signing_in_need_no_key(cluster):
    anonymous = {"authorization": None}
    paths = cluster.api("GET", "/openapi.json", headers=anonymous).json()["paths"]
    assert "/v1/files/{path}" in paths
    for template, methods in paths.items():
        for method in methods:
            response = cluster.api(method.upper(), re.sub(r"{\w+}", "1", template), headers=anonymous)
            if template in ("/healthz", "/readyz", "/v1/sso"):
                assert response.status == 200, template
            else:
                # A step of signing in needs no key, but a body.
                assert response.status == (400 if template.startswith("/v1/sso/") else 401), template


def test_a_wrong_secret_looks_like_an_unknown_key(cluster):
    key = cluster.admin_key
    wrong = cluster.api("GET", "/v1/status", key=Key(key.access_key, "wrong"))
    unknown = cluster.api("GET", "/v1/status", key=Key("UNKNOWN", key.secret_key))
    assert (wrong.status, wrong.body) == (401, unknown.body)
    assert wrong.headers["www-authenticate"].startswith("Bearer")


def test_a_key_stays_within_its_prefix(cluster, directory):
    inside, outside = f"{directory}/in", f"{directory}/out"
    cluster.api("PUT", f"/v1/dirs{inside}?mode=777")
    cluster.api("PUT", f"/v1/files{outside}", b"secret")
    cluster.dfs("chmod", "777", directory)
    key = cluster.key("--prefix", inside, user="http-scoped")
    assert cluster.api("PUT", f"/v1/files{inside}/f", b"x", key=key).status == 201
    assert cluster.api("GET", f"/v1/entries{inside}/f", key=key).json()["owner"] == "http-scoped"
    assert cluster.api("GET", f"/v1/entries{inside}", key=key).status == 200
    copy = {"op": "cp", "from": outside, "to": f"{inside}/copy"}
    for method, target, body in [
        ("GET", f"/v1/files{outside}", b""),
        ("GET", f"/v1/dirs{directory}", b""),
        ("GET", f"/v1/watch{directory}", b""),
        ("GET", "/v1/status", b""),
        ("PUT", f"/v1/files{directory}/new", b"x" * 300_000),
        ("DELETE", f"/v1/files{outside}", b""),
        ("POST", f"/v1/locks{directory}/new", b""),
        ("POST", "/v1/rename", {"from": f"{inside}/f", "to": f"{directory}/f"}),
        ("POST", "/v1/batch", {"operations": [copy]}),
    ]:
        assert cluster.api(method, target, body, key=key).status == 403, target


def test_permissions_apply_and_users_do_not_share_idempotency_keys(cluster, directory):
    key, headers = cluster.key(user="http-plain"), {"idempotency-key": directory}
    url = f"/v1/files{directory}/f?mode=600"
    assert cluster.api("PUT", url, b"x", headers).status == 201
    assert cluster.api("PUT", url, b"x", headers, key=key).status in (403, 428)
    assert cluster.api("GET", f"/v1/files{directory}/f", key=key).status == 403
    assert cluster.api("GET", "/v1/status", key=key).json()["shards"] == []


def test_a_read_only_key_monitors_each_node_and_changes_nothing(cluster, directory):
    key = cluster.key("--read-only")
    for index, node in enumerate(cluster.nodes):
        metrics = cluster.api("GET", "/metrics", node=index, key=key)
        assert f"\ndfs_node_id {node.id}\n" in metrics.body.decode()
    assert cluster.api("GET", "/v1/status", key=key).status == 200
    assert cluster.api("DELETE", f"/v1/dirs{directory}", key=key).status == 403


@pytest.mark.parametrize("op", ["put", "append"])
def test_a_batch_cannot_read_a_file_of_the_node(cluster, directory, op):
    operation = {"op": op, "path": f"{directory}/f", "from": __file__}
    assert cluster.api("POST", "/v1/batch", {"operations": [operation]}).status == 400
    assert cluster.api("GET", f"/v1/files{directory}/f").status == 404


def test_content_is_never_served_as_a_page(cluster, s3, bucket):
    page = {"Body": b"<h1>hello</h1>", "ContentType": "text/html", "ContentDisposition": "inline"}
    s3.put_object(Bucket=bucket, Key='a"b.html', **page)
    url = f"/v1/files/s3/{bucket}/a%22b.html"
    content = [
        cluster.api("GET", url),
        cluster.api("HEAD", url),
        cluster.api("GET", url, headers={"range": "bytes=0-3"}),
    ]
    for response in content:
        assert response.headers.get_all("content-type") == ["application/octet-stream"]
        assert response.headers["content-disposition"] == "attachment; filename*=UTF-8''a%22b.html"
    others = [f"/v1/dirs/s3/{bucket}", f"/v1/watch/s3/{bucket}/missing", "/missing"]
    for response in content + [cluster.api("GET", target) for target in others]:
        assert response.headers["content-security-policy"].startswith("sandbox; default-src 'none'")
        assert response.headers["x-content-type-options"] == "nosniff"
