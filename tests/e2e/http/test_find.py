"""Searches through the HTTP API and the command line."""

import json
from urllib.parse import urlencode

import pytest

from e2e.harness import until


def search(cluster, top, key=None, **query):
    """Follows all pages. Returns the matches and the errors, by their paths below `top`."""
    found = []
    errors = []
    while True:
        response = cluster.api("GET", f"/v1/find{top}?{urlencode(query)}", key=key)
        assert response.status == 200, response.body
        page = response.json()
        assert len(page["entries"]) <= query.get("limit", 1000)
        found += [it["path"].removeprefix(f"{top}/") for it in page["entries"]]
        errors += [(it["path"].removeprefix(f"{top}/"), it["code"]) for it in page["errors"]]
        if page["next"] is None:
            return found, errors
        query["from"] = page["next"]


def fill(cluster, top):
    cluster.dfs("mkdir", "-p", *(f"{top}/{name}" for name in ("a/in", "b", "c")))
    for name in ("a/in/x", "a/y", "a.x", "b/x", "c/x"):
        cluster.dfs("put", "-", f"{top}/{name}", input=name.encode())


def test_pages_of_any_size_report_each_match_and_each_denial_once(new_cluster):
    cluster = new_cluster(nodes=1)
    fill(cluster, "/t")
    cluster.dfs("chmod", "700", "/t/b", "/t/c")
    for shard in ("/t/a", "/t/a/in", "/t/c"):
        cluster.dfs("shard", "split", shard)
    cluster.dfs("snapshot", "create", "/t", "s")
    key = cluster.key("--prefix", "/t", "--read-only", user="bob")
    denied = [("b", "denied"), ("c", "denied")]
    everything = ["a", "a/in", "a/in/x", "a/y", "a.x", "b", "c"]
    for top in ("/t", "/t/.snap/s"):
        for limit in (1, 2, 3, 1000):
            assert search(cluster, top, key, limit=limit) == (everything, denied)
            assert search(cluster, top, key, limit=limit, name="*x") == (["a/in/x", "a.x"], denied)
        assert search(cluster, top, key, kind="dir", max_depth=1) == (["a", "b", "c"], [])
        assert search(cluster, top, size=" 3", owner="admin", group=0, newer="1h") == (["a/in/x"], [])
        assert search(cluster, top, older="1h") == ([], [])
    assert cluster.api("GET", "/v1/find/", key=key).status == 403
    log = cluster.nodes[0].data / "audit/access.log"
    until(lambda: log.exists() and '"action":"find","path":"/t/b"' in log.read_text(), "it is audited")


def test_bad_queries_are_rejected(cluster, directory):
    positions = ["from=../x", "from=/x", "from=" + "a/" * 300]
    for query in ["name=%5B", "name=" + "x" * 2000, "limit=0", "max_depth=0", "kind=x", "size=x", *positions]:
        assert cluster.api("GET", f"/v1/find{directory}?{query}").status == 400, query
    assert cluster.api("GET", f"/v1/find{directory}/none").status == 404
    assert search(cluster, directory, name="x" * 1000) == ([], [])


@pytest.mark.slow
def test_a_shard_without_quorum_is_reported_and_the_others_are_searched(new_cluster):
    cluster = new_cluster(nodes=4)
    fill(cluster, "/t")
    cluster.dfs("shard", "split", "/t/b")
    nodes = cluster.nodes

    def is_placed():
        """The last two nodes are a majority of only the new shard."""
        for shard in cluster.json("status")["shards"]:
            wanted = [node.id for node in (nodes[1:] if shard["shard"] == 2 else nodes[:3])]
            if sorted(shard["replicas"]) != wanted:
                cluster.dfs("shard", "move", shard["shard"], "--to", ",".join(map(str, wanted)), status=None)
                return False
        return len(cluster.json("status")["shards"]) == 3

    until(is_placed, "the replicas are placed")
    for node in nodes[2:]:
        node.kill()
    until(lambda: cluster.dfs("ls", "/t", status=None).returncode == 0, "the first shard has a leader")
    result = cluster.dfs("--json", "find", "/t", "--name=x", status=10)
    assert [it["path"] for it in json.loads(result.stdout)["entries"]] == ["/t/a/in/x", "/t/c/x"]
    assert b'"code":"unavailable","path":"/t/b"' in result.stderr
    assert search(cluster, "/t", name="x") == (["a/in/x", "c/x"], [("b", "unavailable")])
    cluster.dfs("find", "/t/b", status=6)
