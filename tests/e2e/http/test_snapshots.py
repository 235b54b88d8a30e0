"""Snapshots and schedules through the HTTP API."""

from e2e.harness import MIB, random_bytes

NO_KEY = {"authorization": None}


def failure(response):
    return response.status, response.json()["code"]


def copy(cluster, source, target, key=None, **condition):
    operation = {"op": "cp", "from": source, "to": target, **condition}
    return cluster.api("POST", "/v1/batch", {"operations": [operation]}, key=key)


def test_a_snapshot_is_created_read_copied_from_and_removed(cluster, directory):
    api = cluster.api
    snapshots = f"/v1/snapshots{directory}"
    live = f"{directory}/f"
    old = f"{directory}/.snap/s/f"
    content = random_bytes(MIB)
    first = api("PUT", f"/v1/files{live}", content).json()["etag"]
    once = {"idempotency-key": directory}
    created = api("POST", f"{snapshots}?name=s", headers=once)
    assert (created.status, created.json()["snapshot_path"]) == (201, f"{directory}/.snap/s")
    assert api("POST", f"{snapshots}?name=s", headers=once, node=1).json() == created.json()
    assert failure(api("POST", f"{snapshots}?name=s")) == (409, "exists")
    assert failure(api("POST", f"{snapshots}?name=a/b")) == (400, "usage")
    second = api("PUT", f"/v1/files{live}", b"new", {"if-match": f'"{first}"'}).json()["etag"]
    unnamed = api("POST", snapshots).json()["name"]
    assert api("GET", snapshots).json() == cluster.json("snapshot", "ls", directory)

    for path, names in [("", ["f"]), ("/.snap", [unnamed, "s"]), ("/.snap/s", ["f"])]:
        assert [it["name"] for it in api("GET", f"/v1/dirs{directory}{path}").json()["entries"]] == names
    assert api("GET", f"/v1/entries{old}").json()["size"] == MIB
    assert api("GET", f"/v1/files{old}", headers={"range": "bytes=5-9"}).body == content[5:10]
    link = api("POST", f"/v1/links{old}").json()["url"]
    assert api("GET", link, headers=NO_KEY, node=2).body == content

    for response in [
        api("PUT", f"/v1/files{old}2", b"x"),
        api("DELETE", f"/v1/files{old}"),
        api("PUT", f"/v1/dirs{old}2"),
        api("DELETE", f"/v1/dirs{directory}/.snap/s?recursive=true"),
        api("POST", f"/v1/locks{old}"),
        api("POST", f"{snapshots}/.snap/s"),
        api("POST", "/v1/rename", {"from": old, "to": f"{live}2"}),
        copy(cluster, live, f"{old}2"),
    ]:
        assert failure(response) == (403, "denied"), response
    assert failure(api("DELETE", f"/v1/dirs{directory}?recursive=true")) == (409, "not_empty")

    assert copy(cluster, old, live, if_match=first).status == 412
    assert copy(cluster, old, live, if_match=second).status == 200
    removal = f"{snapshots}?name=s&id={created.json()['id']}"
    assert api("DELETE", removal).json()["name"] == "s"
    assert failure(api("GET", f"/v1/files{old}")) == (404, "not_found")
    assert api("GET", f"/v1/files{live}").body == content

    # Neither the link nor the removal applies to a later snapshot of the name.
    assert api("POST", f"{snapshots}?name=s").status == 201
    assert api("GET", link, headers=NO_KEY).status == api("DELETE", removal).status == 404

    schedules = f"/v1/schedules{directory}"
    assert failure(api("PUT", f"{schedules}?every=1h&keep=0")) == (400, "usage")
    for every in ("1h", "1d"):
        assert api("PUT", f"{schedules}?every={every}&keep=3").status == 200
    assert api("DELETE", f"{schedules}?every=1d").status == 200
    [schedule] = api("GET", schedules).json()["schedules"]
    assert (schedule["every_ms"], schedule["keep"]) == (3_600_000, 3)
    assert api("DELETE", schedules).status == 200
    assert api("GET", schedules).json() == {"schedules": []}


def test_a_key_reaches_only_the_snapshots_in_its_scope(cluster, directory):
    inner = f"{directory}/inner"
    cluster.api("PUT", f"/v1/dirs{inner}")
    cluster.api("PUT", f"/v1/files{inner}/f", b"x")
    scoped = cluster.key("--prefix", inner, "--actions", "default,settings")
    reader = cluster.key("--read-only")
    assert cluster.api("POST", f"/v1/snapshots{directory}?name=s").status == 201
    assert cluster.api("POST", f"/v1/snapshots{inner}?name=s", key=scoped).status == 201
    for key in (scoped, reader):
        assert cluster.api("GET", f"/v1/files{inner}/.snap/s/f", key=key).body == b"x"
        assert len(cluster.api("GET", f"/v1/snapshots{inner}", key=key).json()["snapshots"]) == 1

    for key in (scoped, reader, cluster.key(user="not-the-owner")):
        for method, target in [
            ("POST", f"/v1/snapshots{directory}"),
            ("DELETE", f"/v1/snapshots{directory}?name=s"),
            ("PUT", f"/v1/schedules{directory}?every=1h&keep=1"),
            ("DELETE", f"/v1/schedules{directory}"),
        ]:
            assert cluster.api(method, target, key=key).status == 403, (method, target)
    above = f"{directory}/.snap/s/inner/f"
    for target in [f"snapshots{directory}", f"dirs{directory}/.snap", f"files{above}"]:
        assert cluster.api("GET", f"/v1/{target}", key=scoped).status == 403, target
    assert copy(cluster, above, f"{inner}/copy", scoped).status == 403
    frozen = cluster.key("--prefix", f"{directory}/.snap/s")
    assert cluster.api("GET", f"/v1/files{above}", key=frozen).body == b"x"
    for method in ("GET", "DELETE"):
        assert cluster.api(method, f"/v1/files{inner}/f", key=frozen).status == 403
