"""Listings of a directory that is divided by name range."""

import pytest


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(nodes=1)
    cluster.dfs("mkdir", "/d")
    for name in "abhiyz":
        assert cluster.api("PUT", f"/v1/files/d/{name}", b"x").status == 201
    return cluster


def test_a_listing_continues_across_splits_and_merges(cluster):
    def page(query):
        found = cluster.api("GET", f"/v1/dirs/d?limit=2{query}").json()
        return "".join(it["name"] for it in found["entries"]), found["next"]

    assert page("") == ("ab", "b")
    for name in ("b", "i", "m", "t", "zz"):
        cluster.dfs("shard", "split", "/d", "--at", name)
    assert page("&after=b") == ("hi", "i")
    cluster.dfs("shard", "merge", "/d", "--at=m")
    assert page("&after=i") == ("yz", None)


def test_a_change_in_any_range_changes_the_etag(cluster):
    for name in "gt":
        cluster.dfs("shard", "split", "/d", "--at", name)
    for change in ("put - /d/c", "append - /d/h", "rm /d/z", "mv /d/i /d/u"):
        known = {"if-none-match": cluster.api("GET", "/v1/dirs/d").headers["etag"]}
        assert cluster.api("GET", "/v1/dirs/d", headers=known).status == 304
        cluster.dfs(*change.split(), input=b"x")
        assert cluster.api("GET", "/v1/dirs/d", headers=known).status == 200, change
