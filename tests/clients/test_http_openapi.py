"""Checks the HTTP API against its OpenAPI document."""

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
"query.wait" = { dictionary = "durations", probability = 1.0 }
"query.read" = { dictionary = "levels", probability = 0.8 }
"""


@pytest.mark.slow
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
    ]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=550)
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
        ("get", "/v1/versions/{path}", file, b""),
        ("post", "/v1/restore/{path}", f"{file}?version=1", b""),
        ("delete", "/v1/files/{path}", file, b""),
        ("get", "/v1/trash/{path}", directory, b""),
        ("post", "/v1/undelete/{path}", file, b""),
        ("post", "/v1/locks/{path}", file, b""),
        ("get", "/v1/entries/{path}", file, b""),
        ("delete", "/v1/locks/{path}", f"{file}?force=true", b""),
        ("get", "/v1/status", "", b""),
    ]:
        response = cluster.api(method.upper(), template.format(path=rest[1:]), body)
        operation = document["paths"][template][method]
        described = [(operation["responses"][str(response.status)], response.json())]
        if isinstance(body, dict):
            described.append((operation["requestBody"], body))
        for description, value in described:
            schema = description["content"]["application/json"]["schema"]
            jsonschema.validate(value, schema | {"components": document["components"]})
