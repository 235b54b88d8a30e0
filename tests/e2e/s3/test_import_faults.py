"""`dfs sync s3://` from a server that fails, lies and changes, and with bad arguments."""

import base64
import contextlib
import hashlib
import json
import threading
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote_plus, unquote

import pytest

from e2e.harness import MIB, background, keys_of, random_bytes, run, running, stores, until

PAGE_KEYS = 3
# It has two ranges.
LARGE = random_bytes(4 * MIB + 10)


def md5(data):
    return hashlib.md5(data).hexdigest()


@dataclass
class Exchange:
    """A request, and the response that a test may change."""

    key: str  # Empty for a listing.
    query: dict
    start: int = 0
    status: int = 200
    headers: dict = field(default_factory=dict)
    body: bytes = b""

    @property
    def is_page(self):
        return self.query.get("max-keys") == "1000"

    def reject(self, status, code):
        self.status = status
        self.body = f"<Error><Code>{code}</Code></Error>".encode()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        exchange = Exchange(unquote(path)[len("/old/") :], dict(parse_qsl(query)))
        if exchange.key:
            self.server.read(exchange, self.headers)
        else:
            self.server.list(exchange)
        self.server.tamper(exchange)
        with contextlib.suppress(ConnectionError):
            self.send_response_only(exchange.status)
            for name, value in ({"content-length": len(exchange.body)} | exchange.headers).items():
                self.send_header(name, value)
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(exchange.body)

    def do_HEAD(self):
        self.do_GET()


class Source(ThreadingHTTPServer):
    """Has the bucket `old`, and lists it in the order of `objects`."""

    request_queue_size = 64

    def __init__(self, cluster, bucket):
        super().__init__(("127.0.0.1", 0), Handler)
        self.cluster = cluster
        self.bucket = bucket
        self.env = cluster.env | stores.aws_env(f"http://127.0.0.1:{self.server_port}", "key", "secret")
        self.objects = {}
        self.etags = {}
        self.part_bytes = {}
        self.checks_conditions = True
        self.tamper = lambda exchange: None
        self.reads = []
        self.errors = []

    def etag(self, key):
        return f'"{self.etags.get(key) or md5(self.objects[key])}"'

    def list(self, exchange):
        keys = [key for key in self.objects if key.startswith(exchange.query.get("prefix", ""))]
        start = int(exchange.query.get("continuation-token", 0))
        end = start + PAGE_KEYS
        entries = [
            f"<Contents><Key>{quote_plus(key)}</Key><Size>{len(self.objects[key])}</Size>"
            f"<ETag>{self.etag(key)}</ETag><LastModified>2001-02-03T04:05:06.789Z</LastModified></Contents>"
            for key in keys[start:end]
        ]
        exchange.body = (
            f"<ListBucketResult><IsTruncated>{json.dumps(end < len(keys))}</IsTruncated>"
            f"<NextContinuationToken>{end}</NextContinuationToken>{''.join(entries)}"
            "<EncodingType>url</EncodingType></ListBucketResult>"
        ).encode()

    def read(self, exchange, headers):
        key = exchange.key
        self.reads.append(key)
        if key not in self.objects:
            exchange.reject(404, "NoSuchKey")
            return
        exchange.body = content = self.objects[key]
        exchange.headers["etag"] = self.etag(key)
        if self.checks_conditions and headers["if-match"] not in (None, self.etag(key)):
            exchange.reject(412, "PreconditionFailed")
        elif headers["range"]:
            exchange.start, last = map(int, headers["range"].removeprefix("bytes=").split("-"))
            exchange.status = 206
            exchange.headers["content-range"] = f"bytes {exchange.start}-{last}/{len(content)}"
            exchange.body = content[exchange.start : last + 1]
        elif "partNumber" in exchange.query and (size := self.part_bytes.get(key)):
            exchange.body = content[(int(exchange.query["partNumber"]) - 1) * size :][:size]

    def command(self, *flags, prefix=""):
        return self.cluster.command("--json", "sync", *flags, f"s3://old{prefix}", f"dfs:/s3/{self.bucket}")

    def sync(self, *flags, prefix="", status=0):
        """Returns the summary, if there is one, and sets `reads` and `errors`."""
        self.reads = []
        result = run(*self.command(*flags, prefix=prefix), env=self.env, status=status)
        lines = [line for line in result.stderr.splitlines() if line.startswith('{"error"')]
        self.errors = [json.loads(line)["error"] for line in lines]
        return result.stdout and json.loads(result.stdout)

    def failures(self):
        return {error["path"].removeprefix("s3://old/"): error["code"] for error in self.errors}

    def copies(self):
        s3 = self.cluster.s3()
        keys = keys_of(s3, self.bucket)
        return {key: s3.get_object(Bucket=self.bucket, Key=key)["Body"].read() for key in keys}


@pytest.fixture
def source(cluster, bucket):
    with Source(cluster, bucket) as server:
        background(server.serve_forever, 0.01)
        yield server
        server.shutdown()


def test_a_small_object_takes_one_request_once_and_keeps_its_time(source, cluster, s3, bucket):
    source.objects = {key: key.encode() for key in "abcdefg"}
    source.sync("-j", "1", "--bwlimit", "1MiB")
    assert sorted(source.reads) == list(source.objects)
    assert source.sync("--delete")["unchanged"] == 7
    assert source.reads == []
    assert cluster.json("ls", f"/s3/{bucket}")["entries"][0]["modified"] == "2001-02-03T04:05:06.789Z"
    assert s3.head_object(Bucket=bucket, Key="a")["LastModified"].year == 2001
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    years = [entry["LastModified"].year for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert years[0] > years[1] == 2001
    assert source.sync()["copied"] == 1


def test_keys_that_a_tree_cannot_hold_are_listed(source):
    bad = ["/a", "a//b", "a/./b", "../up", ".snap/x", "n" * 256, "nul\0", "f/k", "f/l/m", "content/"]
    good = ["a/b", "f", "f-1", "f-2", "f-3", "fg/k"]
    source.objects = {key: key.encode() for key in sorted(bad + good)}
    for flags, copied in [(["--dry-run"], []), ([], good)]:
        report = source.sync(*flags, status=10)
        assert (report["copied"], report["invalid_keys"]) == (len(good), len(bad))
        assert set(source.failures()) == set(bad)
        assert source.copies() == {key: key.encode() for key in copied}


def test_a_prefix_is_a_directory_and_excluded_keys_stay(source, s3, bucket):
    source.objects = {"p/": b"", "p/a": b"a", "p/b.o": b"b", "p/tmp//c": b"c", "pq": b"d"}
    s3.put_object(Bucket=bucket, Key="tmp/own", Body=b"own")
    source.sync("--delete", "--exclude", "*.o", "--exclude", "tmp/", prefix="/p")
    source.sync("--delete", prefix="/mistyped", status=3)
    assert source.copies() == {"a": b"a", "tmp/own": b"own"}


def test_corrupt_content_is_not_stored_and_unverified_content_is_counted(source, s3, bucket):
    corrupt = ["checksum", "large", "md5", "parts"]
    unverified = ["encrypted", "opaque", "unknown-parts"]
    source.objects = dict.fromkeys([*corrupt, *unverified, "good-parts"], b"abc") | {"large": LARGE}
    in_parts = md5(bytes.fromhex(md5(b"ab") + md5(b"c"))) + "-2"
    source.etags = dict.fromkeys(["parts", "good-parts", "unknown-parts"], in_parts)
    source.etags |= {"checksum": "v1", "opaque": "v1", "encrypted": "0" * 32}
    source.part_bytes = {"parts": 2, "good-parts": 2}
    headers = {
        "checksum": {"x-amz-checksum-sha256": base64.b64encode(hashlib.sha256(b"abc").digest()).decode()},
        "encrypted": {"x-amz-server-side-encryption": "aws:kms", "x-amz-object-lock-mode": "GOVERNANCE"},
    }

    def tamper(exchange):
        exchange.headers |= headers.get(exchange.key, {})
        if exchange.key in corrupt:
            exchange.body = exchange.body[::-1]

    source.tamper = tamper
    report = source.sync(status=10)
    assert (report["unverified"], report["locks_not_copied"], report["not_kept"]["xattrs"]) == (3, 1, 0)
    assert source.failures() == dict.fromkeys(corrupt, "corrupt")
    etags = [entry["ETag"].strip('"') for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert etags == [md5(b"abc"), in_parts, md5(b"abc"), in_parts]
    corrupt.clear()
    source.etags["opaque"] = "v2"
    assert source.sync().items() >= {"copied": 5, "unchanged": 3, "unverified": 1}.items()
    assert source.copies() == source.objects


def test_versions_of_a_changing_object_are_never_mixed(source):
    def replace_before_second_range(exchange):
        if exchange.key and exchange.status == 200:
            source.objects["large"] = LARGE[::-1]
            source.etags["large"] = "v2"

    source.tamper = replace_before_second_range
    for checks_conditions in [True, False]:
        source.checks_conditions = checks_conditions
        source.objects = {"large": LARGE}
        source.etags = {"large": "v1"}
        source.sync(status=10)
        assert source.failures() == {"large": "conflict"}
        assert source.copies() == {}


def test_concurrent_writes_in_the_cluster_are_left_alone(source, s3, bucket):
    source.objects = dict.fromkeys(["created", "early", "replaced"], b"source")
    for key in ["extra", "replaced"]:
        s3.put_object(Bucket=bucket, Key=key, Body=b"old")

    def write(exchange):
        for key in ["early", "early-extra"] if exchange.is_page else filter(None, [exchange.key]):
            s3.put_object(Bucket=bucket, Key=key, Body=b"mine")

    source.tamper = write
    assert source.sync("--delete", status=10)["conflicts"] == 5
    assert list(source.copies().values()) == [b"mine"] * 5


def test_transient_errors_are_retried_and_a_bad_object_fails_alone(source):
    source.objects = dict.fromkeys(["denied", "good", "huge", "lost", "short"], b"abc") | {"shifted": LARGE}
    attempts = []

    def tamper(exchange):
        attempts.append(request := (exchange.key, exchange.query))
        if attempts.count(request) == 1 or exchange.key == "lost":
            exchange.reject(503, "SlowDown")
        elif attempts.count(request) == 2:
            exchange.headers["content-length"] = 1 << 50
        elif exchange.key == "denied":
            exchange.reject(403, "AccessDenied")
        elif exchange.start:
            exchange.headers["content-range"] = f"bytes 0-9/{len(LARGE)}"
        else:
            exchange.body = {"huge": LARGE, "short": b"a"}.get(exchange.key, exchange.body)

    source.tamper = tamper
    source.sync("--timeout", "3s", status=10)
    assert source.failures() == {"denied": "denied"} | dict.fromkeys(
        ["huge", "lost", "short", "shifted"], "failed"
    )
    assert source.copies() == {"good": b"abc"}


def test_a_killed_import_continues(source, tmp_path):
    source.objects = {"large": LARGE, "small": b"abc"}
    stalled = threading.Event()
    killed = threading.Event()

    def stall(exchange):
        if exchange.start:
            stalled.set()
            killed.wait(60)

    source.tamper = stall
    with running(*source.command(), env=source.env, log=tmp_path / "log"):
        until(lambda: stalled.is_set() and source.copies() == {"small": b"abc"}, "only one object is copied")
    killed.set()
    assert source.sync().items() >= {"copied": 1, "unchanged": 1}.items()
    assert source.copies() == source.objects


BAD_PAGES = {
    "cut": lambda xml: xml.partition(b"<Contents>")[0].replace(b"true", b"false"),
    "no listing": lambda xml: b"<html></html>",
    "no token": lambda xml: xml.replace(b">6<", b"><"),
    "cycle": lambda xml: xml.replace(b">6<", b">0<"),
    "huge": lambda xml: xml + b" " * (5 * MIB),
    "deep": lambda xml: b"<a>" * 500_000,
}


@pytest.mark.parametrize("fault", BAD_PAGES)
def test_a_failed_listing_removes_nothing(source, s3, bucket, fault):
    source.objects = dict.fromkeys("bcdefgh", b"x")
    s3.put_object(Bucket=bucket, Key="a")

    def tamper(exchange):
        if exchange.query.get("continuation-token") == "3":
            exchange.body = BAD_PAGES[fault](exchange.body)

    source.tamper = tamper
    source.sync("--delete", status=1)
    assert "a" in keys_of(s3, bucket)


def test_only_keys_that_the_source_denies_having_are_removed(source, s3, bucket):
    source.objects = dict.fromkeys("edcba", b"x")
    for key in ["gone", "unknown"]:
        s3.put_object(Bucket=bucket, Key=key)
    source.tamper = lambda exchange: exchange.key == "unknown" and exchange.reject(404, "NoSuchBucket")
    assert source.sync("--delete", status=10)["deleted"] == 1
    assert keys_of(s3, bucket) == [*"abcde", "unknown"]


def test_one_run_removes_all_directories_that_it_empties(source, cluster, s3, bucket):
    source.objects = {"kept/k": b"x", "marker/": b""}
    cluster.dfs("mkdir", "-p", *(f"/s3/{bucket}/{it}" for it in ["a/b/c", "d", "e", "kept/f/g", "marker/h"]))
    for key in ["d/implicit/k", "e/excluded", "e/k"]:
        s3.put_object(Bucket=bucket, Key=key)
    assert source.sync("--delete", "--exclude", "excluded")["deleted"] == 9
    assert keys_of(s3, bucket) == ["e/excluded", "kept/k", "marker/"]


def test_a_user_is_told_how_to_get_the_directory_of_buckets(source, new_cluster):
    source.objects = {"k": b"x"}
    source.cluster = cluster = new_cluster(1)
    source.env |= cluster.env
    ann = cluster.login("ann")
    source.sync(*ann, status=5)
    assert "`dfs mkdir --mode 1777 /s3`" in str(source.errors)
    cluster.dfs("mkdir", "--mode", "1777", "/s3")
    assert source.sync(*ann)["copied"] == 1


def test_the_bucket_of_another_user_gets_no_object_unless_that_user_is_named(source, cluster):
    source.objects = {"k": b"x"}
    source.bucket += "-taken"
    bucket = f"/s3/{source.bucket}"
    cluster.dfs(*cluster.login("squatter"), "mkdir", bucket)
    source.sync(status=4)
    assert "--owner squatter" in str(source.errors)
    run(*cluster.command("sync", "s3://old", f"dfs:{bucket}/below"), env=source.env, status=4)
    assert cluster.dfs("ls", bucket).stdout == b""
    assert source.sync("--owner", "squatter")["copied"] == 1


def test_the_record_of_a_source_counts_only_if_a_trusted_user_has_written_it(source, cluster):
    source.bucket += "-shared"
    bucket = f"/s3/{source.bucket}"
    cluster.dfs("mkdir", "--mode", "777", bucket)
    # An ETag that is no MD5 lets both contents have the same record.
    source.etags = {"k": "opaque"}
    source.objects = {"k": b"forged"}
    assert source.sync(*cluster.login("forger"))["copied"] == 1
    source.objects = {"k": b"honest"}
    assert source.sync()["copied"] == 1
    assert source.copies() == source.objects
    assert source.sync()["copied"] == 0


@pytest.mark.parametrize("verb", ["mirror", "restore"])
def test_an_administrators_copy_does_not_adopt_the_record_of_another_user(source, cluster, tmp_path, verb):
    source.bucket += "-adopt"
    bucket = f"/s3/{source.bucket}"
    cluster.dfs("mkdir", "--mode", "777", bucket)
    source.etags = {"k": "opaque"}
    source.objects = {"k": b"forged"}
    source.sync(*cluster.login("forger"))
    source.objects["own"] = b"believed"
    source.sync("--exclude", "k")

    source.bucket += "-copy"
    if verb == "mirror":
        cluster.dfs("mirror", "--to", cluster.login("admin")[1], bucket, f"{bucket}-copy")
    else:
        cluster.dfs("backup", "create", bucket, tmp_path / "backup")
        cluster.dfs("backup", "restore", "-a", tmp_path / "backup", "latest", f"dfs:{bucket}-copy")
    assert source.copies() == source.objects

    source.objects["k"] = b"honest"
    assert source.sync()["copied"] == 1
    assert source.copies() == source.objects


def test_bad_arguments_and_a_dry_run_create_nothing(source, cluster, directory):
    source.objects = {"a": b"a"}
    target = f"dfs:{directory}/new"
    for args, env, status, text in [
        (["--dry-run", "--delete", "s3://old", target], {}, 0, "copy   a"),
        (["--checksum", "s3://old", target], {}, 2, "--checksum does not apply"),
        (["s3://old", "local"], {}, 2, "needs a remote DST"),
        ([target, "s3://old"], {}, 2, "only SRC"),
        (["s3://", target], {}, 2, "bad bucket name"),
        (["s3://old/../other", target], {}, 2, "`..`"),
        (["s3://old", "dfs:/"], {}, 2, "root directory"),
        (["s3://old", target], {"AWS_ENDPOINT_URL": cluster.nodes[0].s3_url}, 5, "AWS_ACCESS_KEY_ID"),
        (["s3://old", target], {"AWS_ENDPOINT_URL": "http://127.0.0.1:1"}, 6, "AWS_ENDPOINT_URL"),
    ]:
        result = run(*cluster.command("sync", *args), env=source.env | env, status=status)
        assert text in result.stdout + result.stderr
    assert cluster.json("ls", directory)["entries"] == []
