"""The interfaces through which a tenant of the torture test works. Each keeps its connection.

Every call returns a definite result: it succeeds, or raises `Rejected`. While the cluster is
unavailable it is repeated. Paths start at the directory of the buckets.
"""

import contextlib
import errno
import hashlib
import http.client
import json
import os
import random
import select
import shutil
import subprocess
import time
import uuid
from dataclasses import dataclass

from e2e.harness import wire

BUCKETS = "/s3"
S3_PORT = 7480
HTTP_PORT = 7481
# After this time without a response, a request is repeated through another node.
ATTEMPT_SECONDS = 5
# Faults last only seconds, so a longer wait for a result is a bug.
OUTCOME_SECONDS = 180
RETRY_PAUSE_SECONDS = 0.1


class Rejected(Exception):
    """A definite failure, with an error code of the command line."""

    def __init__(self, code, detail):
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.was_repeated = False


class Unavailable(Exception):
    """The outcome of one attempt is unknown."""


@dataclass(frozen=True)
class Change:
    """Creates, overwrites, renames or removes one file."""

    source: str | None  # The path before; None for a new file.
    target: str | None  # The path after; None for a removal.
    content: bytes | None = None  # What is written, if anything.
    old_content: bytes | None = None
    old_etag: str | None = None


def until_definite(attempt):
    deadline = time.monotonic() + OUTCOME_SECONDS
    was_repeated = False
    while True:
        try:
            return attempt()
        except Rejected as rejection:
            rejection.was_repeated = was_repeated
            raise
        except Unavailable as error:
            assert time.monotonic() < deadline, f"no result for {OUTCOME_SECONDS} s: {error}"
            was_repeated = True
            time.sleep(RETRY_PAUSE_SECONDS)


def failure_of(document):
    """Returns the exception for the JSON form of an error."""
    if document["code"] == "unavailable" or document["may_have_happened"]:
        return Unavailable(document)
    return Rejected(document["code"], document)


class Gateway:
    """A connection to one node. It moves to another after a failure, and at times without one."""

    MOVE_PROBABILITY = 0.005

    def __init__(self, hosts, port, key):
        self.hosts, self.port, self.key = hosts, port, key
        self.connection = None
        self.abandoned = 0  # The number of requests whose outcome is unknown.

    def request(self, method, target, body=b"", headers=None):
        def attempt():
            if self.connection is None or random.random() < self.MOVE_PROBABILITY:
                self.move()
            host = {"host": f"{self.connection.host}:{self.port}"}
            try:
                signed = self.authorize(method, target, host | (headers or {}), body)
                self.connection.request(method, target, body, signed)
                raw = self.connection.getresponse()
                response = wire.Response(raw.status, raw.headers, raw.read())
                if response.status >= 300:
                    raise self.failure(response)
                return response
            except (OSError, http.client.HTTPException, Unavailable) as error:
                self.abandoned += 1
                self.move()
                raise Unavailable(f"{method} {target} at {host}: {error!r}") from error

        return until_definite(attempt)

    def move(self):
        if self.connection:
            self.connection.close()
        self.connection = http.client.HTTPConnection(random.choice(self.hosts), self.port, ATTEMPT_SECONDS)


class Http(Gateway):
    """The HTTP API. A change is repeated under its idempotency key."""

    def __init__(self, hosts, key):
        super().__init__(hosts, HTTP_PORT, key)

    def authorize(self, method, target, headers, body):
        return headers | {"authorization": f"Bearer {self.key.bearer}"}

    def failure(self, response):
        return failure_of(response.json())

    def read_with_etag(self, path):
        response = self.request("GET", f"/v1/files{BUCKETS}/{path}")
        return response.body, response.headers["etag"].strip('"')

    def read(self, path):
        return self.read_with_etag(path)[0]

    def list(self, path):
        """Returns the size of each entry by its name."""
        listing = self.request("GET", f"/v1/dirs{BUCKETS}/{path}").json()
        return {entry["name"]: entry.get("size") for entry in listing["entries"]}

    def apply(self, changes):
        [change] = changes
        headers = {"idempotency-key": uuid.uuid4().hex}
        condition = {"if-match": f'"{change.old_etag}"'} if change.source else {"if-none-match": "*"}
        if change.content is not None:
            self.request("PUT", f"/v1/files{BUCKETS}/{change.target}", change.content, headers | condition)
        elif change.target is None:
            self.request("DELETE", f"/v1/files{BUCKETS}/{change.source}", b"", headers | condition)
        else:
            body = json.dumps({"from": f"{BUCKETS}/{change.source}", "to": f"{BUCKETS}/{change.target}"})
            self.request("POST", "/v1/rename", body.encode(), headers | {"content-type": "application/json"})


class S3(Gateway):
    """S3 has no operation ids. But each change is conditional, and no key or content is used twice, so an
    abandoned request that arrives late does nothing. Only a creation would undo a removal of its key."""

    CODES = {
        "AccessDenied": "denied",
        "NoSuchKey": "not_found",
        "PreconditionFailed": "conflict",
        "QuotaExceeded": "quota_exceeded",
    }

    def __init__(self, hosts, key):
        super().__init__(hosts, S3_PORT, key)
        self.late_creations = {}  # The time until which one may arrive, by path.

    def is_removable(self, path):
        now = time.monotonic()
        self.late_creations = {late: end for late, end in self.late_creations.items() if end > now}
        return path not in self.late_creations

    def authorize(self, method, target, headers, body):
        return wire.sign(self.key, method, target, headers, body)

    def failure(self, response):
        status, code = response.error
        if status == 503:
            return Unavailable(response.body)
        return Rejected(self.CODES.get(code, code), response.body)

    def read(self, path):
        return self.request("GET", f"/{path}").body

    def list(self, path):
        bucket, _, prefix = path.partition("/")
        listing = self.request("GET", f"/{bucket}?list-type=2&prefix={prefix}%2F").xml()
        return [key.text for key in listing.iter("Key")]

    def apply(self, changes):
        [change] = changes
        abandoned = self.abandoned
        try:
            self.send(change)
        except Rejected as rejection:
            # A repeated request can fail because of its own first attempt.
            is_own = rejection.was_repeated and rejection.code in ("conflict", "not_found")
            if not (is_own and self.is_applied(change)):
                raise
        if change.source is None and self.abandoned > abandoned:
            self.late_creations[change.target] = time.monotonic() + OUTCOME_SECONDS

    def send(self, change):
        condition = {"if-none-match": "*"}
        if change.source and change.target in (None, change.source):
            condition = {"if-match": f'"{hashlib.md5(change.old_content).hexdigest()}"'}
        if change.content is not None:
            self.request("PUT", f"/{change.target}", change.content, condition)
        elif change.target is None:
            self.request("DELETE", f"/{change.source}", b"", condition)
        else:
            source = {"x-amz-rename-source": change.source}
            self.request("PUT", f"/{change.target}?renameObject", b"", condition | source)

    def is_applied(self, change):
        if change.target is None:
            return read_if_present(self, change.source) is None
        expected = change.old_content if change.content is None else change.content
        return read_if_present(self, change.target) == expected


def read_if_present(interface, path):
    try:
        return interface.read(path)
    except Rejected as rejection:
        if rejection.code != "not_found":
            raise
        return None


class Python:
    """The Python package. Changes are an atomic batch, which is repeated under its operation id."""

    def __init__(self, identity):
        import dfs

        self.error_class = dfs.Error
        self.client = dfs.connect(identity=identity, timeout=2 * ATTEMPT_SECONDS)

    def call(self, function, *args):
        def attempt():
            try:
                return function(*args)
            except self.error_class as error:
                document = {"code": error.code, "may_have_happened": error.may_have_happened}
                raise failure_of(document | {"message": str(error)}) from error

        return until_definite(attempt)

    def read(self, path):
        return self.call(self.client.read, f"{BUCKETS}/{path}")

    def list(self, path):
        return self.call(self.client.ls, f"{BUCKETS}/{path}")

    def apply(self, changes):
        self.call(self.commit, changes, uuid.uuid4().hex)

    def commit(self, changes, op_id):
        with self.client.batch(op_id=op_id) as batch:
            for change in changes:
                if change.content is not None:
                    batch.write(f"{BUCKETS}/{change.target}", change.content, if_match=change.old_etag)
                elif change.target is None:
                    batch.remove(f"{BUCKETS}/{change.source}", if_match=change.old_etag)
                else:
                    batch.rename(f"{BUCKETS}/{change.source}", f"{BUCKETS}/{change.target}")


def apply_locally(top, change):
    if change.content is not None:
        (top / change.target).write_bytes(change.content)
    elif change.target is None:
        (top / change.source).unlink()
    else:
        (top / change.source).rename(top / change.target)


class Mount:
    """A mount of all buckets. It waits for the cluster by itself, so no call is repeated."""

    CODES = {errno.EACCES: "denied", errno.ENOENT: "not_found", errno.EDQUOT: "quota_exceeded"}

    def __init__(self, binary, identity, path, log_file, has_write_behind):
        self.path, self.log_file, self.has_write_behind = path, log_file, has_write_behind
        path.mkdir()
        # A larger cache would take most of the run to fill, and look like a leak.
        flags = ["--identity", identity, "--timeout", f"{OUTCOME_SECONDS}s", "--cache-size", "4MiB"]
        flags += ["--write-behind"] if has_write_behind else []
        command = ["setpriv", "--pdeathsig", "KILL", binary, "mount", *flags, BUCKETS, path]
        with log_file.open("wb") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
            )
        readable, _, _ = select.select([self.process.stdout], [], [], OUTCOME_SECONDS)
        assert readable and self.process.stdout.readline().startswith(b"ready "), log_file.read_text()

    @contextlib.contextmanager
    def rejections(self):
        try:
            yield
        except OSError as error:
            raise Rejected(self.CODES.get(error.errno, "failed"), f"{error}; see {self.log_file}") from error

    def read(self, path):
        with self.rejections():
            return (self.path / path).read_bytes()

    def list(self, path):
        with self.rejections():
            return os.listdir(self.path / path)

    def apply(self, changes):
        with self.rejections():
            for change in changes:
                apply_locally(self.path, change)
            # Only this acknowledges queued changes.
            if self.has_write_behind:
                descriptor = os.open(self.path, os.O_RDONLY)
                try:
                    os.fsync(descriptor)
                finally:
                    os.close(descriptor)

    def metric(self, name):
        lines = os.getxattr(self.path, "dfs.metrics").decode().splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))

    def stop(self):
        """Unmounts. The exit status tells whether a queued change was lost."""
        self.process.terminate()
        assert self.process.wait(OUTCOME_SECONDS) == 0, f"the mount has failed; see {self.log_file}"
        assert "panicked" not in self.log_file.read_text(errors="replace"), self.log_file


class CommandLine:
    """For the attempts that must fail. The workload of single commands is in client.rs."""

    def __init__(self, binary, identity):
        self.command = [binary, "--json", "--identity", identity, "--timeout", f"{ATTEMPT_SECONDS}s"]

    def run(self, *args, input=b""):
        def attempt():
            ran = subprocess.run([*self.command, *args], input=input, capture_output=True)
            if ran.returncode != 0:
                raise self.failure(ran.stderr)
            return ran.stdout

        return until_definite(attempt)

    def failure(self, stderr):
        return failure_of(json.loads(stderr.splitlines()[-1])["error"])

    def read(self, path):
        return self.run("cat", f"{BUCKETS}/{path}")

    def list(self, path):
        return self.run("ls", f"{BUCKETS}/{path}")

    def apply(self, changes):
        [change] = changes
        self.run("put", "-", f"{BUCKETS}/{change.target}", input=change.content)


class Sync(CommandLine):
    """`dfs sync` from a local copy of one bucket, which is repeated until it succeeds as a whole."""

    def __init__(self, binary, identity, local, bucket, dirs):
        super().__init__(binary, identity)
        self.local, self.bucket = local, bucket
        for name in dirs:
            (local / bucket / name).mkdir(parents=True)
        # The bucket gets this mode.
        (local / bucket).chmod(0o700)

    def failure(self, stderr):
        errors = [json.loads(line).get("error") for line in stderr.splitlines() if line.startswith(b"{")]
        *entries, last = filter(None, errors)
        if last["code"] != "partial":
            return failure_of(last)
        # A request of an earlier attempt may arrive late, and cause a conflict.
        definite = [error for error in entries if error["code"] not in ("unavailable", "conflict")]
        return failure_of(definite[0]) if definite else Unavailable(errors)

    def apply(self, changes):
        if not (changes[0].source or changes[0].target).startswith(f"{self.bucket}/"):
            return super().apply(changes)
        for change in changes:
            apply_locally(self.local, change)
        self.run("sync", "--delete", self.local / self.bucket, f"dfs:{BUCKETS}/{self.bucket}")

    def read_all(self):
        """Returns the content of each file of the bucket by its path."""
        top = self.local / "download"
        shutil.rmtree(top, ignore_errors=True)
        top.mkdir()
        self.run("sync", f"dfs:{BUCKETS}/{self.bucket}", top / self.bucket)
        return {str(file.relative_to(top)): file.read_bytes() for file in top.rglob("*") if file.is_file()}
