"""Locks and watches through the HTTP API, its examples, and its behaviour when nodes fail."""

import contextlib
import http.client
import json
import os
import subprocess
import sys

import pytest

from e2e.harness import REPOSITORY, read_response, until

EXAMPLES = REPOSITORY / "examples" / "http"


@contextlib.contextmanager
def watch(cluster, target, **options):
    """Yields the events of a stream as (name, id, data), after its first `progress` event."""

    def events(response):
        fields = {}
        for line in response:
            name, _, value = line.decode().rstrip("\n").partition(": ")
            if name:
                fields[name] = value
            else:
                yield fields.get("event"), fields.get("id"), json.loads(fields["data"])
                fields = {}

    with cluster.start_api("GET", f"/v1/watch{target}", **options) as connection:
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            assert (response.status, response.headers["content-type"]) == (200, "text/event-stream")
            stream = events(response)
            assert next(stream)[0] == "progress"
            yield (event for event in stream if event[0] != "progress")


def changes_until(events, kind, path):
    """Returns the data of the events up to and including this change."""
    changes = []
    for _, _, change in events:
        changes.append(change)
        if (change.get("kind"), change.get("path")) == (kind, path):
            break
    return changes


def test_a_lock_is_taken_used_renewed_and_released_on_different_nodes(cluster, directory):
    lock, file = f"/v1/locks{directory}/f", f"/v1/files{directory}/f"
    held = cluster.api("POST", f"{lock}?ttl=10m").json()
    token = {"lock-token": held["token"]}
    assert cluster.api("POST", lock, node=1).json()["code"] == "locked"
    assert cluster.api("PUT", file, b"x", node=1).status == 423
    assert cluster.api("PUT", f"{file}-other", b"x", token).status == 423
    etag = cluster.api("PUT", file, b"x", token, node=1).headers["etag"]
    assert cluster.api("GET", f"/v1/entries{directory}/f").json()["lock"]["fence"] == held["fence"]
    assert cluster.api("PUT", f"{lock}?ttl=1h", headers=token, node=2).json()["expires"] > held["expires"]
    assert cluster.api("DELETE", lock, headers=token, node=1).status == 200
    assert cluster.api("DELETE", lock, headers=token).status == 404
    assert cluster.api("PUT", lock, headers=token).status == 423
    assert cluster.api("PUT", file, b"late", token | {"if-match": etag}).status == 423


def test_a_waiter_gets_a_lock_that_the_command_line_releases(cluster, directory):
    lock = f"/v1/locks{directory}"
    first = cluster.api("POST", f"{lock}?ttl=10m").json()
    assert cluster.api("PUT", f"/v1/files{directory}/f").status == 423
    with cluster.start_api("POST", f"{lock}?wait=5m", node=1) as waiter:
        cluster.dfs("unlock", directory, "--token", first["token"])
        assert read_response(waiter).json()["fence"] > first["fence"]
    assert cluster.api("DELETE", f"{lock}?force=true").status == 200
    assert cluster.api("PUT", f"/v1/files{directory}/f").status == 201


@pytest.mark.slow
def test_the_gateway_does_not_renew_a_lock(cluster, directory):
    assert cluster.api("POST", f"/v1/locks{directory}/f?ttl=3s").status == 200
    until(lambda: cluster.api("PUT", f"/v1/files{directory}/f").status == 201, "the lock has ended")


def test_a_watch_resumes_on_another_node_and_ends_with_its_directory(cluster, directory):
    revision = cluster.api("GET", f"/v1/dirs{directory}").json()["revision"]
    with watch(cluster, directory) as events:
        cluster.api("PUT", f"/v1/files{directory}/a%0Aid:%201")
        _, last_id, first = next(events)
    assert first == cluster.json("watch", directory, "--from", revision, "--limit", 1)
    cluster.api("PUT", f"/v1/dirs{directory}/d")
    cluster.api("PUT", f"/v1/files{directory}/d/b")
    cluster.api("DELETE", f"/v1/dirs{directory}?recursive=true")
    target = f"{directory}?recursive=true&from={revision}"
    with watch(cluster, target, headers={"last-event-id": last_id}, node=1) as events:
        *changes, (name, _, problem) = events
    created = [change["path"] for _, _, change in changes if change["kind"] == "create"]
    assert created == [f"{directory}/d", f"{directory}/d/b"]
    assert (name, problem["code"]) == ("error", "not_found")


def test_watches_report_the_changes_of_s3(cluster, s3, bucket):
    top = f"/s3/{bucket}"
    revision = cluster.api("GET", f"/v1/dirs{top}").json()["revision"]
    with watch(cluster, f"{top}?recursive=true", node=1) as events:
        for body in (b"1", b"2"):
            s3.put_object(Bucket=bucket, Key="a/k", Body=body)
        upload = {"Bucket": bucket, "Key": "b/k"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"3")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        s3.put_object(Bucket=bucket, Key="b/stays")
        s3.rename_object(Bucket=bucket, Key="c/k", RenameSource="b/k")
        s3.delete_object(Bucket=bucket, Key="a/k")
        s3.put_object(Bucket=bucket, Key="d/marker/")
        s3.delete_object(Bucket=bucket, Key="d/marker/")
        s3.put_object(Bucket=bucket, Key="end")
        changes = changes_until(events, "create", f"{top}/end")
    assert [(it["kind"], it["path"].removeprefix(top)) for it in changes] == [
        ("create", "/a"),
        ("create", "/a/k"),
        ("update", "/a/k"),
        ("create", "/b"),
        ("create", "/b/k"),
        ("create", "/b/stays"),
        ("create", "/c"),
        ("rename", "/c/k"),
        ("remove", "/a/k"),
        ("create", "/d"),
        ("create", "/d/marker"),
        ("attrs", "/d/marker"),  # It becomes implicit, and is then pruned.
        ("remove", "/d/marker"),
        ("remove", "/d"),
        ("create", "/end"),
    ]
    printed = cluster.dfs("--json", "watch", "-r", top, "--from", revision, "--limit", len(changes))
    assert [json.loads(line) for line in printed.stdout.splitlines()] == changes


@pytest.mark.slow
def test_a_watch_reports_the_directories_that_the_leader_prunes(cluster, s3, bucket):
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="a/b/k")
    revision = cluster.api("GET", f"/v1/dirs{top}").json()["revision"]
    s3.rename_object(Bucket=bucket, Key="k", RenameSource="a/b/k")
    until(lambda: cluster.api("GET", f"/v1/entries{top}/a").status == 404, "it is pruned", 180)
    printed = cluster.dfs("--json", "watch", "-r", top, "--from", revision, "--limit", 3)
    changes = [json.loads(line) for line in printed.stdout.splitlines()]
    assert [(it["kind"], it["path"].removeprefix(top)) for it in changes] == [
        ("rename", "/k"),
        ("remove", "/a/b"),
        ("remove", "/a"),
    ]


def test_a_watch_from_an_unknown_revision_gets_410(cluster, directory):
    response = cluster.api("GET", f"/v1/watch{directory}?from=999999999")
    assert (response.status, response.json()["code"]) == (410, "history_gone")


@pytest.mark.slow
def test_a_watch_ends_when_its_key_is_removed(cluster, directory):
    key = cluster.key(user="http-watcher")
    with watch(cluster, directory, key=key) as events:
        cluster.dfs("key", "rm", key.access_key)
        assert [(name, data["code"]) for name, _, data in events] == [("error", "denied")]


@pytest.mark.slow
def test_a_stopping_node_ends_its_watches_and_a_minority_serves_only_stale_reads(new_cluster):
    cluster = new_cluster()
    cluster.api("PUT", "/v1/files/f", b"kept")
    until(lambda: cluster.api("GET", "/v1/files/f?read=stale").status == 200, "node 0 has the file")
    with watch(cluster, "/", node=1) as events:
        assert cluster.nodes[1].stop() == 0
        assert list(events) == []
    cluster.nodes[2].kill()
    until(lambda: cluster.api("GET", "/readyz").status == 503, "the node is not ready")
    assert cluster.api("GET", "/healthz").status == 200
    put = cluster.api("PUT", "/v1/files/g", b"x")
    assert (put.status, put.json()["code"], put.headers["retry-after"]) == (503, "unavailable", "1")
    assert cluster.api("GET", "/v1/files/f?read=stale").body == b"kept"


def run_example(cluster, *command):
    key = f"{cluster.admin_key.access_key}:{cluster.admin_key.secret_key}"
    env = {"PATH": os.environ["PATH"], "API_URL": cluster.nodes[0].http_url, "API_KEY": key}
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_curl_example_runs(cluster, directory):
    output = run_example(cluster, EXAMPLES / "walkthrough.sh", f"{directory}/tour")
    assert output.count('"kind":"update"') == 2


@pytest.mark.slow
def test_the_python_example_loses_no_increment(cluster, directory):
    output = run_example(cluster, sys.executable, EXAMPLES / "counter.py", f"{directory}/count")
    assert output.endswith("version 21\nthe counter is 20\n")
