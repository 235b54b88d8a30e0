"""Quotas in the HTTP API and in the metrics."""

import json

from e2e.harness import until


def test_a_full_quota_answers_507_and_can_be_read(cluster, directory):
    cluster.dfs("quota", "set", directory, "--bytes", "4")
    assert cluster.api("PUT", f"/v1/files{directory}/a", b"abc").status == 201
    response = cluster.api("PUT", f"/v1/files{directory}/b", b"de")
    assert (response.status, json.loads(response.body)["code"]) == (507, "quota_exceeded")

    applying = json.loads(cluster.api("GET", f"/v1/quotas{directory}/a").body)
    assert applying == cluster.json("quota", "get", directory)
    [quota] = applying["quotas"]
    assert (quota["path"], quota["bytes"], quota["max_bytes"]) == (directory, 3, 4)
    assert quota in json.loads(cluster.api("GET", "/v1/quotas/?recursive=true").body)["quotas"]
    outsider = cluster.key("--prefix", "/nowhere")
    assert cluster.api("GET", f"/v1/quotas{directory}", key=outsider).status == 403


def test_the_metrics_name_a_quota_only_to_an_administrator(cluster, directory):
    def metrics(key=None):
        responses = [cluster.api("GET", "/metrics", node=node.index, key=key) for node in cluster.nodes]
        return "".join(response.body.decode() for response in responses)

    cluster.dfs("quota", "set", directory, "--entries", "7351")
    until(lambda: f'name="{directory}"}} 7351' in metrics(), "the limit is exported")
    key = cluster.key(user="quota-scraper")
    until(lambda: 'name=""} 7351' in metrics(key), "the limit is exported without its path")
