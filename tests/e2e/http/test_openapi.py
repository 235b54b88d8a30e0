"""Checks the HTTP API against its OpenAPI document."""

import random
import subprocess
import sys
from pathlib import Path

import pytest

# With these, generated requests often name entries that exist, and values that are valid.
SETTINGS = """
[dictionaries]
paths.values = ["d", "d/f", "d/link", "d/new", "d/sub", "d/sub/f"]
absolute.values = ["/d", "/d/f", "/d/link", "/d/new", "/d/sub", "/d/sub/f"]
modes.values = ["644", "0", "7777"]
durations.values = ["0", "1s", "25h"]
levels.values = ["stale", "follower", "bounded:1s"]

[parameters]
"path.path" = { dictionary = "paths", probability = 0.7 }
"body.from" = { dictionary = "absolute", probability = 0.9 }
"body.to" = { dictionary = "absolute", probability = 0.9 }
"query.mode" = { dictionary = "modes", probability = 0.8 }
"query.ttl" = { dictionary = "durations", probability = 0.8 }
"query.every" = { dictionary = "durations", probability = 0.8 }
"query.wait" = { dictionary = "durations", probability = 1.0 }
"query.read" = { dictionary = "levels", probability = 0.8 }
"""


@pytest.mark.slow
@pytest.mark.seconds(1800)
def test_schemathesis_finds_no_server_error(new_cluster, tmp_path):
    cluster = new_cluster(nodes=1)
    cluster.dfs("mkdir", "-p", "/d/sub")
    cluster.dfs("ln", "-s", "f", "/d/link")
    for path in ("/d/f", "/d/sub/f"):
        cluster.dfs("put", "-", path, input=b"content")
    (tmp_path / "schemathesis.toml").write_text(SETTINGS)
    key = cluster.admin_key
    command = [
        Path(sys.executable).with_name("schemathesis"),
        "run",
        f"{cluster.nodes[0].http_url}/openapi.json",
        f"--header=Authorization: Bearer {key.access_key}:{key.secret_key}",
        "--checks=not_a_server_error,content_type_conformance,response_schema_conformance",
        "--phases=coverage,fuzzing",
        "--max-examples=50",
        "--seed=1",
        # Its response does not end.
        "--exclude-operation-id=watch",
        # They would remove the key of the run, and exceed the number of keys that a user may have.
        "--exclude-operation-id=remove_key",
        "--exclude-operation-id=create_key",
    ]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=1750)
    print(result.stdout, result.stderr)
    assert result.returncode == 0


@pytest.mark.slow
def test_successful_responses_fit_their_schemas(cluster, directory):
    import jsonschema

    document = cluster.api("GET", "/openapi.json").json()
    file, link = f"{directory}/f", f"{directory}/link"
    symlink = {"op": "symlink", "path": link, "target": "f"}
    for method, template, rest, body in [
        ("put", "/v1/files/{path}", file, b"x"),
        ("put", "/v1/dirs/{path}", f"{directory}/d", b""),
        ("post", "/v1/batch", "", {"operations": [symlink]}),
        ("post", "/v1/rename", "", {"from": link, "to": f"{link}2"}),
        ("get", "/v1/dirs/{path}", directory, b""),
        ("get", "/v1/find/{path}", directory, b""),
        ("get", "/v1/access/{path}", file, b""),
        ("get", "/v1/public/{path}", directory, b""),
        ("get", "/v1/versions/{path}", file, b""),
        ("post", "/v1/restore/{path}", f"{file}?version=1", b""),
        ("delete", "/v1/files/{path}", file, b""),
        ("get", "/v1/trash/{path}", directory, b""),
        ("post", "/v1/undelete/{path}", file, b""),
        ("post", "/v1/locks/{path}", file, b""),
        ("get", "/v1/entries/{path}", file, b""),
        ("delete", "/v1/locks/{path}", f"{file}?force=true", b""),
        ("post", "/v1/links/{path}", file, b""),
        ("put", "/v1/versioning/{path}", directory, {"object_lock": True}),
        ("get", "/v1/versioning/{path}", directory, b""),
        ("put", "/v1/retention/{path}", file, {"for": "1h"}),
        ("get", "/v1/retention/{path}", file, b""),
        ("get", "/v1/entries/{path}", file, b""),
        ("delete", "/v1/files/{path}", file, b""),
        ("get", "/v1/trash/{path}", directory, b""),
        ("get", "/v1/versions/{path}", file, b""),
        ("delete", "/v1/versions/{path}", f"{file}?version=1&bypass_governance=true", b""),
        ("post", "/v1/snapshots/{path}", f"{directory}?name=s", b""),
        ("get", "/v1/snapshots/{path}", directory, b""),
        ("delete", "/v1/snapshots/{path}", f"{directory}?name=s", b""),
        ("put", "/v1/schedules/{path}", f"{directory}?every=1d&keep=1", b""),
        ("get", "/v1/schedules/{path}", directory, b""),
        ("get", "/v1/protection/{path}", directory, b""),
        ("delete", "/v1/schedules/{path}", directory, b""),
        ("get", "/v1/buckets", "", b""),
        ("get", "/v1/whoami", "", b""),
        ("post", "/v1/keys", "", {"read_only": True}),
        ("get", "/v1/keys", "", b""),
        ("post", "/v1/users", "", {"name": "schema"}),
        ("get", "/v1/users", "", b""),
        ("post", "/v1/groups", "", {"name": "schema"}),
        ("get", "/v1/groups", "", b""),
        ("get", "/v1/tokens", "", b""),
        ("get", "/v1/settings", "", b""),
        ("get", "/v1/policies/{path}", directory, b""),
        ("patch", "/v1/policies/{path}", f"{directory}?dry_run=true", {"keep_for": "1h"}),
        ("get", "/v1/drains/{node}", "", b""),
        ("get", "/v1/status", "", b""),
        ("get", "/v1/status/history", "", b""),
        ("get", "/v1/df", "", b""),
        ("get", "/v1/events", "", b""),
    ]:
        response = cluster.api(method.upper(), template.format(path=rest[1:], node=1), body)
        operation = document["paths"][template][method]
        described = [(operation["responses"][str(response.status)], response.json())]
        if isinstance(body, dict):
            described.append((operation["requestBody"], body))
        for description, value in described:
            schema = description["content"]["application/json"]["schema"]
            jsonschema.validate(value, schema | {"components": document["components"]})


@pytest.mark.slow
def test_well_formed_requests_in_any_order_get_no_server_error(new_cluster):
    """Most requests of schemathesis fail to parse. These reach the tree, in all its states."""
    cluster, rng = new_cluster(nodes=1), random.Random(1)
    keys = [cluster.admin_key, cluster.key(user="other")]
    paths = ["/", "/a", "/a", "/b", "/b", "/a/a", "/a/b", "/b/a", "/a/a/a", "/.snap", "/" + "n" * 255]
    paths += ["/.snap/s", "/.snap/s/a"]
    etags, tokens, succeeded = ["1-1"], [], set()

    def operation():
        path, other = rng.choice(paths), rng.choice(paths)
        condition = rng.choice([{}, {"overwrite": True}, {"if_match": rng.choice(etags[-3:])}])
        return rng.choice(
            [
                {"op": "put", "path": path, "data": "x", **condition},
                {"op": "append", "path": path, "data": ""},
                {"op": "symlink", "path": path, "target": rng.choice(["", "a"]), **condition},
                {"op": rng.choice(["mv", "cp"]), "from": path, "to": other, **condition},
                {"op": "exchange", "from": path, "to": other},
                {"op": "restore", "path": path, "version": rng.choice([0, 1, 2**64 - 1])},
                {"op": "chmod", "path": path, "mode": rng.choice(["0", "777", "7777"])},
                {"op": rng.choice(["mkdir", "rm", "rmdir", "undelete", "check", "chown"]), "path": path},
            ]
        )

    requests = [
        ("GET", "files", ["", "version=1"]),
        ("PUT", "files", ["", "mode=666"]),
        ("DELETE", "files", ["", "purge=true"]),
        ("GET", "dirs", ["", "limit=1&after=a"]),
        ("PUT", "dirs", ["mode=777", "parents=true"]),
        ("DELETE", "dirs", ["", "recursive=true"]),
        ("GET", "entries", ["", "read=stale"]),
        ("GET", "versions", [""]),
        ("POST", "restore", ["version=1"]),
        ("GET", "trash", [""]),
        ("POST", "undelete", [""]),
        ("GET", "snapshots", [""]),
        ("POST", "snapshots", ["name=s"]),
        ("DELETE", "snapshots", ["name=s"]),
        ("POST", "locks", ["ttl=1h"]),
        ("DELETE", "locks", ["", "force=true"]),
        ("POST", "batch", [""]),
    ]
    weights = [{"PUT": 3, "DELETE": 1}.get(method, 2) for method, _, _ in requests[:-3]] + [0.3, 3, 5]
    kinds = {(method, resource) for method, resource, _ in requests}
    for sent in range(15_000):
        if sent >= 1_500 and succeeded == kinds:
            break
        [(method, resource, queries)] = rng.choices(requests, weights)
        target, body = f"/v1/{resource}{rng.choice(paths)}?{rng.choice(queries)}", b""
        if resource == "batch":
            target, body = "/v1/batch", {"operations": [operation() for _ in range(rng.randint(1, 2))]}
        headers = rng.choice(
            [{}] * 5
            + [{"if-match": rng.choice(etags[-3:])}, {"idempotency-key": rng.randrange(100)}]
            + [{"lock-token": token} for token in tokens[-1:]]
        )
        response = cluster.api(method, target, body, headers, key=rng.choices(keys, [3, 1])[0])
        assert response.status < 500, (method, target, body, headers, response.body)
        if response.status < 300:
            succeeded.add((method, resource))
            if method != "GET":
                etags.append(response.json().get("etag", etags[-1]))
                tokens += filter(None, [response.json().get("token")])
    assert succeeded == kinds
