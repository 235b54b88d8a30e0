"""`dfs lock ls`. The tests of the mount cover ranges and delegations."""

import pytest

from e2e.harness import NO_SPLITS


def test_locks_of_all_shards_are_listed_for_those_who_may_see_them(new_cluster):
    cluster = new_cluster(1, env=NO_SPLITS)
    cluster.dfs("mkdir", "-p", "/dir", "/private/shard", "/wide")
    cluster.dfs("chmod", 711, "/private")
    paths = ["/dir", "/private/shard/f", "/private/x", "/wide/a", "/wide/z"]
    tokens = [cluster.json("lock", path, "--ttl", "1h")["token"] for path in paths]
    cluster.dfs("shard", "split", "/private/shard")
    cluster.dfs("shard", "split", "/wide", "--at", "m")
    ann = cluster.login("ann")

    def listed(*args):
        return [it["path"] for it in cluster.json("lock", "ls", *args)["locks"]]

    assert listed() == ["/dir", *paths]
    assert listed(*ann) == ["/dir", "/dir", "/wide/a", "/wide/z"]
    assert listed("/private/x", *ann) == ["/private/x"]
    assert listed("/wide/z") == ["/wide/z"]
    [covering] = cluster.json("lock", "ls", "/dir/f")["locks"]
    assert covering.items() >= {"path": "/dir", "kind": "entries", "holder": "admin"}.items()
    assert covering.keys() == {"path", "kind", "mode", "start", "end", "holder", "uid", "fence", "expires"}
    assert [cluster.json("lock", "ls", "--limit", it)["truncated"] for it in (5, 6)] == [True, False]

    cluster.dfs("unlock", "/wide/z", "--token", tokens[-1])
    assert cluster.dfs("lock", "ls", "/wide").stdout.endswith(b" /wide/a\n")


def test_ls_is_a_verb_only_before_the_path(cluster, directory):
    assert cluster.dfs("lock", directory, "--", "ls", "-d", "/").stdout == b"/\n"
    assert b"`--`" in cluster.dfs("lock", directory, "ls", status=2).stderr
    assert b"PATH" in cluster.dfs("lock", status=2).stderr
    assert b'"locks":[]' in cluster.dfs("lock", "--json", "ls", directory).stdout
    assert b"\nls\t" in cluster.dfs("__complete", "fish", 2, "dfs", "lock", "l").stdout


@pytest.mark.slow
def test_a_listing_has_several_pages(new_cluster):
    cluster = new_cluster(1)
    paths = [f"/{it:04}" for it in range(1100)]
    for path in paths:
        assert cluster.api("POST", f"/v1/locks{path}?ttl=1h").status < 300
    assert [it["path"] for it in cluster.json("lock", "ls")["locks"]] == paths
