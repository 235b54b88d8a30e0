"""Files, directories and their history through the HTTP API."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.harness import MIB, random_bytes, read_response


def problem(response):
    """Returns the status and the code of an error."""
    assert response.headers["content-type"] == "application/problem+json"
    assert response.json()["status"] == response.status
    return response.status, response.json()["code"]


@pytest.mark.parametrize("size", [0, 5, MIB + 1, pytest.param(40 * MIB, marks=pytest.mark.slow)])
def test_content_round_trips_through_other_nodes(cluster, directory, size):
    url, content = f"/v1/files{directory}/a%20%C3%A4+", random_bytes(size, 1)
    put = cluster.api("PUT", url, content)
    assert (put.status, put.json()["size"]) == (201, size)
    got, head = cluster.api("GET", url, node=1), cluster.api("HEAD", url, node=2)
    assert got.body == content == cluster.dfs("cat", f"{directory}/a ä+").stdout
    assert head.headers["content-length"] == got.headers["content-length"] == str(size)
    assert head.headers["etag"] == got.headers["etag"] == f'"{put.json()["etag"]}"'


def test_ranges_and_conditions_of_reads(cluster, directory):
    url, content = f"/v1/files{directory}/f", random_bytes(300_000, 2)
    etag = cluster.api("PUT", url, content).headers["etag"]
    part = cluster.api("GET", url, headers={"range": "bytes=70000-70009", "if-range": etag})
    assert (part.status, part.body) == (206, content[70_000:70_010])
    assert part.headers["content-range"] == "bytes 70000-70009/300000"
    changed = cluster.api("GET", url, headers={"range": "bytes=0-9", "if-range": '"9-9"'})
    assert (changed.status, changed.body) == (200, content)
    beyond = cluster.api("GET", url, headers={"range": "bytes=300000-"})
    assert (beyond.status, beyond.headers["content-range"]) == (416, "bytes */300000")
    assert cluster.api("GET", url, headers={"if-none-match": etag}).status == 304
    assert problem(cluster.api("GET", url, headers={"if-match": '"9-9"'})) == (412, "conflict")


@pytest.mark.parametrize("size", [3, 300_000])
def test_only_the_current_etag_replaces_or_removes_a_file(cluster, directory, size):
    url, new = f"/v1/files{directory}/f", b"n" * size
    first = cluster.api("PUT", url, b"old").headers["etag"]
    assert problem(cluster.api("PUT", url, new)) == (428, "exists")
    assert cluster.api("PUT", url, new, {"if-match": "*"}).status == 428
    assert problem(cluster.api("PUT", url, new, {"if-none-match": "*"})) == (412, "exists")
    second = cluster.api("PUT", url, new, {"if-match": first})
    assert (second.status, second.json()["version"]) == (200, 2)
    for method in ("PUT", "DELETE"):
        late = cluster.api(method, url, headers={"if-match": first})
        assert problem(late) == (412, "conflict")
        assert late.json()["current_etag"] == second.json()["etag"]
    assert cluster.api("DELETE", url, headers={"if-match": second.headers["etag"]}).status == 200
    assert cluster.api("PUT", url, new, {"if-match": second.headers["etag"]}).status == 412
    assert problem(cluster.api("GET", url)) == (404, "not_found")


def test_one_of_many_writers_of_an_etag_wins(cluster, directory):
    url = f"/v1/files{directory}/f"
    headers = {"if-match": cluster.api("PUT", url, b"same").headers["etag"]}
    with ThreadPoolExecutor(9) as threads:
        puts = threads.map(lambda n: cluster.api("PUT", url, b"same", headers, node=n % 3), range(9))
    assert sorted(put.status for put in puts) == [200] + [412] * 8


@pytest.mark.parametrize("size", [1_000, MIB])
def test_a_body_that_is_cut_off_leaves_no_file(cluster, directory, size):
    url = f"/v1/files{directory}/f"
    with cluster.start_api("PUT", url, b"x" * size) as connection:
        connection.sendall(b"x" * (size - 1))
        connection.shutdown(socket.SHUT_WR)
        # The node may respond, or only close the connection.
        assert not connection.recv(12).startswith(b"HTTP/1.1 2")
    assert cluster.api("PUT", url, b"whole").status == 201


@pytest.mark.slow
def test_a_body_that_stalls_gets_408(cluster, directory):
    with cluster.start_api("PUT", f"/v1/files{directory}/f", b"abc") as connection:
        connection.settimeout(120)
        connection.sendall(b"a")
        assert read_response(connection).status == 408


def test_a_chunked_body_needs_no_length(cluster, directory):
    url, body = f"/v1/files{directory}/f", b"2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"
    assert cluster.api("PUT", url, body, {"transfer-encoding": "chunked"}).status == 201
    assert cluster.api("GET", url).body == b"abc"


@pytest.mark.parametrize("size", [3, 300_000])
def test_an_idempotency_key_repeats_the_result_on_any_node(cluster, directory, size):
    url, headers = f"/v1/files{directory}/f", {"idempotency-key": directory}
    first = cluster.api("PUT", url, b"a" * size, headers)
    assert cluster.api("DELETE", url).status == 200
    again = cluster.api("PUT", url, b"a" * size, headers, node=1)
    assert (again.status, again.headers["etag"]) == (201, first.headers["etag"])
    assert problem(cluster.api("PUT", url, b"b" * size, headers, node=2)) == (422, "usage")
    assert cluster.api("GET", url).status == 404


@pytest.mark.parametrize("size", [3, 300_000])
def test_a_write_with_another_mode_is_another_request(cluster, directory, size):
    def put(query):
        url = f"/v1/files{directory}/f{query}"
        return cluster.api("PUT", url, b"a" * size, {"idempotency-key": directory})

    assert put("?mode=600").status == put("?mode=0600").status == 201
    assert put("?mode=644").status == put("").status == 422
    assert cluster.api("GET", f"/v1/entries{directory}/f").json()["mode"] == "0600"


def test_documents_equal_those_of_the_command_line(cluster, directory):
    path = f"{directory}/f"
    put = cluster.api("PUT", f"/v1/files{path}?mode=600", b"x").json()
    assert put.keys() == cluster.json("put", "-", f"{directory}/g", input=b"x").keys()
    cluster.api("PUT", f"/v1/dirs{directory}/d")
    entry = cluster.api("GET", f"/v1/entries{path}").json()
    assert entry == cluster.json("stat", path) and entry["mode"] == "0600"
    assert cluster.api("GET", f"/v1/versions{path}").json() == cluster.json("versions", path)
    # The revision is that of the whole shard, which may move on.
    listing = cluster.api("GET", f"/v1/dirs{directory}").json()
    assert listing == cluster.json("ls", directory) | {"revision": listing["revision"]}
    assert cluster.api("GET", "/v1/status").json().keys() == cluster.json("status").keys()


def test_directories_are_made_listed_in_pages_and_removed(cluster, directory):
    url = f"/v1/dirs{directory}/a"
    assert problem(cluster.api("PUT", f"{url}/b")) == (404, "not_found")
    assert [cluster.api("PUT", f"{url}/{n}?parents=true").status for n in "bcc"] == [201, 201, 200]
    assert problem(cluster.api("PUT", url)) == (409, "exists")
    first = cluster.api("GET", f"{url}?limit=1").json()
    rest = cluster.api("GET", f"{url}?after={first['next']}").json()
    assert [[entry["name"] for entry in page["entries"]] for page in (first, rest)] == [["b"], ["c"]]
    assert rest["next"] is None

    known = {"if-none-match": cluster.api("GET", url).headers["etag"]}
    assert cluster.api("GET", url, headers=known).status == 304
    assert cluster.api("DELETE", f"{url}/c").status == 200
    assert cluster.api("GET", url, headers=known).status == 200

    assert problem(cluster.api("GET", f"/v1/files{directory}/a")) == (409, "conflict")
    assert problem(cluster.api("DELETE", url)) == (409, "not_empty")
    assert cluster.api("DELETE", f"{url}?recursive=true").status == 200
    for root in ("/v1/dirs", "/v1/dirs/", "/v1/dirs/%2F"):
        assert cluster.api("GET", root).json()["path"] == "/"


def test_rename_replaces_only_when_told_to(cluster, directory):
    a, b = f"{directory}/a", f"{directory}/b"
    etags = [cluster.api("PUT", f"/v1/files{path}", path.encode()).json()["etag"] for path in (a, b)]

    def rename(**fields):
        return cluster.api("POST", "/v1/rename", {"from": a, "to": b, **fields})

    assert problem(rename()) == (409, "exists")
    assert problem(rename(if_match=etags[0])) == (412, "conflict")
    assert problem(rename(exchange=True, overwrite=True)) == (400, "usage")
    assert rename(exchange=True).status == 200
    assert rename(if_match=etags[0]).json()["from"] == a
    assert cluster.api("GET", f"/v1/files{b}").body == b.encode()


def test_old_versions_and_removed_files_come_back(cluster, directory):
    path, url = f"{directory}/f", f"/v1/files{directory}/f"
    etag = cluster.api("PUT", url, b"one").headers["etag"]
    cluster.api("PUT", url, b"two", {"if-match": etag})
    assert cluster.api("GET", f"{url}?version=1").body == b"one"
    assert cluster.api("POST", f"/v1/restore{path}?version=1").json()["version"] == 3
    cluster.api("DELETE", url)
    assert cluster.api("GET", f"/v1/trash{directory}").json()["deleted"][0]["name"] == "f"
    assert cluster.api("POST", f"/v1/undelete{path}").status == 200
    assert cluster.api("GET", url).body == b"one"
    cluster.api("DELETE", f"{url}?purge=true")
    assert cluster.api("POST", f"/v1/undelete{path}").status == 404


def test_a_batch_applies_all_or_names_the_rejected_operation(cluster, directory):
    append = {"op": "append", "path": f"{directory}/log", "base64": "eA=="}
    missing = {"op": "rm", "path": f"{directory}/missing"}
    rejected = cluster.api("POST", "/v1/batch", {"operations": [append, missing]})
    assert (problem(rejected), rejected.json()["operation"]) == ((404, "not_found"), 1)
    body = {"operations": [append, {"op": "put", "path": f"{directory}/f", "data": "y" * 300_000}]}
    for node in (0, 1):
        applied = cluster.api("POST", "/v1/batch", body, {"idempotency-key": directory}, node=node)
        assert [result["version"] for result in applied.json()["results"]] == [1, 1]
    assert cluster.api("GET", f"/v1/files{directory}/log").body == b"x"


@pytest.mark.parametrize(
    "method, target, body, headers, status",
    [
        ("PUT", "/v1/files{}/a/../f", b"", {}, 400),
        ("PUT", "/v1/files{}/%ff", b"", {}, 400),
        ("PUT", "/v1/files{}/f/", b"", {}, 400),
        ("PUT", "/v1/files{}/f?mod=600", b"", {}, 400),
        ("PUT", "/v1/files{}/f", b"x", {"content-range": "bytes 5-5/6"}, 400),
        ("PUT", "/v1/files{}/f", b"x", {"idempotency-key": ""}, 400),
        ("PUT", "/v1/files{}/f", b"x", {"lock-token": ""}, 400),
        ("DELETE", "/v1/dirs{}", b"", {"if-match": '"1-1"'}, 400),
        ("GET", "/v1/dirs{}?limit=4097", b"", {}, 400),
        ("GET", "/v1/dirs{}?read=fresh", b"", {}, 400),
        ("GET", "/v1/watch{}?from=then", b"", {}, 400),
        ("POST", "/v1/batch", b"{", {}, 400),
        ("POST", "/v1/batch", b'{"operations":[]}', {}, 400),
        ("POST", "/v1/batch", b"[" + b"0," * 100_001, {}, 413),
        ("POST", "/v1/batch", b"", {"content-length": 17 * MIB}, 413),
        ("PATCH", "/v1/files{}/f", b"", {}, 405),
        ("GET", "/v2/files", b"", {}, 404),
    ],
    ids=lambda value: str(value)[:30],
)
def test_bad_input_is_a_usage_problem(cluster, method, target, body, headers, status):
    response = cluster.api(method, target.format("/never-made"), body, headers)
    assert problem(response) == (status, "usage")


def test_a_directory_with_a_long_path_is_listed_in_shorter_pages(cluster, directory):
    top = directory + f"/{'n' * 250}" * 15
    cluster.dfs("mkdir", "-p", top)
    operations = [{"op": "mkdir", "path": f"{top}/{number}"} for number in range(300)]
    assert cluster.api("POST", "/v1/batch", {"operations": operations}).status == 200
    first = cluster.api("GET", f"/v1/dirs{top}").json()
    second = cluster.api("GET", f"/v1/dirs{top}?after={first['next']}").json()
    assert len(first["entries"]) + len(second["entries"]) == 300
