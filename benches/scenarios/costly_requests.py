"""Costly requests

One user sends the costliest request of each kind to three new nodes, while another creates files. Compare
that user's slowest create with the first row. A batch is halved until it is within the limits, and the
rejected ones count too. The nodes are restarted after a preparation, because the allocator would reuse
that memory. The added memory is the largest growth of a node, including its gateway.
"""

import hashlib
import itertools
import multiprocessing
import time
from concurrent.futures import ThreadPoolExecutor

from bench import once, seconds_of

SETTLE_SECONDS = 0.5  # Followers apply a request after its response.
SAMPLE_SECONDS = 0.002
TOP = "/s3/ann"
DEEP = "/d" * 248
LONG = f"/{'n' * 250}" * 15
PART_BYTES = 5 << 20  # The smallest part that S3 allows.

# The samplers are processes, because threads would wait for the interpreter while it builds a request.
_processes = multiprocessing.get_context("fork")


def put(path, data="", **more):
    return {"op": "put", "path": TOP + path, "data": data, **more}


def mkdir(path):
    return {"op": "mkdir", "path": TOP + path, "parents": True}


def checked(response):
    assert response.status < 300, response
    return response


def labelled(row, response):
    """Adds a failure to the row's name. Only an overloaded cluster may fail a request."""
    if response.status in (503, 504):
        return f"{row} (status {response.status})"
    errors = checked(response).body.count(b"<Error>")
    return f"{row} ({errors} errors)" if errors else row


class Trial:
    """A new cluster on which ann sends the costly request, and bob creates files."""

    def __init__(self, bench):
        self.bench = bench
        self.cluster = bench.cluster(gateways=True)
        self._keys = {user: self.cluster.key(user=user) for user in ["ann", "bob"]}
        for user in self._keys:
            self.cluster.dfs("mkdir", "-p", f"/s3/{user}")
            self.cluster.dfs("chown", user, f"/s3/{user}")
        self._names = itertools.count()
        self._is_prepared = False
        self._memory_before = _processes.Array("d", len(self.cluster.nodes))

    def api(self, method, target, body=b""):
        return self.cluster.api(method, target, body, key=self._keys["ann"])

    def s3(self, method, target, body="", headers=None):
        return self.cluster.raw(method, target, body.encode(), headers, key=self._keys["ann"])

    def batch(self, operations):
        return self.api("POST", "/v1/batch", {"operations": operations})

    def fill(self, count, operation, per_batch=200):
        """Prepares data with batches. Returns the scaled count."""
        self._is_prepared = True
        operations = [operation(number) for number in range(self.bench.scaled(count))]
        for start in range(0, len(operations), per_batch):
            checked(self.batch(operations[start : start + per_batch]))
        return len(operations)

    def fill_directory(self, directory, count):
        checked(self.batch([mkdir(directory)]))
        return self.fill(count, lambda n: put(f"{directory}/{n}"))

    def send_all(self, count, request):
        """Prepares data with concurrent requests. Returns the scaled count."""
        self._is_prepared = True
        with ThreadPoolExecutor(8) as pool:
            return len(
                list(pool.map(lambda number: checked(request(number)), range(self.bench.scaled(count))))
            )

    def start_upload(self):
        """Returns the path and query of a new multipart upload."""
        response = checked(self.s3("POST", f"/ann{DEEP}?uploads"))
        return f"/ann{DEEP}?uploadId={response.xml().findtext('UploadId')}"

    def measure_batch(self, what, count, operation):
        def largest_batch():
            size = self.bench.scaled(count)
            while True:
                response = self.batch([operation(number) for number in range(size)])
                if response.status not in (400, 413) or size == 1:
                    return labelled(f"batch of {size:,} {what}", response)
                size //= 2
                self._settle()

        self.measure(largest_batch)

    def measure_s3(self, row, *request):
        self.measure(lambda: labelled(row, self.s3(*request)))

    def measure(self, request):
        """`request` sends the request, and returns the name of its row."""

        def keep_largest(sample, largest):
            while not done.wait(SAMPLE_SECONDS):
                largest.value = max(largest.value, sample())

        if self._is_prepared:
            for node in self.cluster.nodes:
                node.stop()
                node.start()
            self.cluster.wait_until_healthy()
        # The first requests look up the keys and the leader.
        self._create()
        checked(self.batch([put("/first")]))
        self._settle()
        done = _processes.Event()
        seconds = _processes.Value("d")
        mib = _processes.Value("d")
        samplers = [
            _processes.Process(target=keep_largest, args=[lambda: seconds_of(self._create), seconds]),
            _processes.Process(target=keep_largest, args=[self._added_mib, mib]),
        ]
        for sampler in samplers:
            sampler.start()
        try:
            row = request()
            time.sleep(SETTLE_SECONDS)
        finally:
            done.set()
            for sampler in samplers:
                sampler.join()
        assert all(sampler.exitcode == 0 for sampler in samplers)
        self.bench.record(row, 1000 * seconds.value, "ms", "slowest create")
        self.bench.record(row, mib.value, "MiB", "added memory")

    def _create(self):
        response = self.cluster.api("PUT", f"/v1/files/s3/bob/{next(self._names)}", key=self._keys["bob"])
        assert response.status < 300 or response.status in (503, 504), response

    def _added_mib(self):
        with self._memory_before.get_lock():
            return max(node.memory_mib() - self._memory_before[node.index] for node in self.cluster.nodes)

    def _settle(self):
        """Waits until the nodes have returned their free pages, and measures from there."""
        time.sleep(2 * SETTLE_SECONDS)
        with self._memory_before.get_lock():
            self._memory_before[:] = [node.memory_mib() for node in self.cluster.nodes]


PARTS = []


def kind(function):
    """Makes a part of a function that takes a `Trial`."""

    @once
    def part(bench):
        function(Trial(bench))

    part.__name__ = function.__name__
    PARTS.append(part)


@kind
def plain(trial):
    trial.measure_batch("creates", 10_000, lambda n: put(f"/{n}"))


@kind
def content(trial):
    trial.measure_batch("creates of 16 KiB", 500, lambda n: put(f"/{n}", f"{n:16}" * 1024))


@kind
def deep_mkdirs(trial):
    trial.measure_batch("`mkdir -p` of depth 250", 256, lambda n: mkdir(f"/{n}{DEEP}"))


@kind
def deep_creates(trial):
    paths = trial.fill(100, lambda n: mkdir(f"/{n}{DEEP}"), per_batch=1)
    trial.measure_batch(
        f"creates in {paths} paths of depth 250", 10_000, lambda n: put(f"/{n % paths}{DEEP}/{n}")
    )


@kind
def long_paths(trial):
    checked(trial.batch([mkdir(LONG)]))
    trial.measure_batch("creates with paths of 3.8 KB", 2100, lambda n: put(f"{LONG}/{n}"))


@kind
def copies(trial):
    checked(trial.batch([put("/source", "x" * 16_000)]))
    trial.measure_batch(
        "copies of 16 KB", 8000, lambda n: {"op": "cp", "from": f"{TOP}/source", "to": f"{TOP}/{n}"}
    )


@kind
def appends(trial):
    trial.fill(4000, lambda n: put(f"/{n}", "x" * 16_000))
    trial.measure_batch(
        "appends to 16 KB", 4000, lambda n: {"op": "append", "path": f"{TOP}/{n}", "data": "x"}
    )


@kind
def renames(trial):
    trial.fill_directory("/d", 10_000)
    trial.measure_batch("renames", 10_000, lambda n: {"op": "mv", "from": f"{TOP}/d/{n}", "to": f"{TOP}/{n}"})


@kind
def deep_overwrites(trial):
    """The gateway first reads all targets."""
    trial.fill_directory(DEEP, 2000)
    trial.measure_batch("overwrites at depth 250", 2000, lambda n: put(f"{DEEP}/{n}", overwrite=True))


@kind
def delete_deep_markers(trial):
    count = trial.send_all(1000, lambda n: trial.s3("PUT", f"/ann/{n}{DEEP}/"))
    keys = "".join(f"<Object><Key>{n}{DEEP}/</Key></Object>" for n in range(count))
    trial.measure_s3(
        f"DeleteObjects of {count:,} keys at depth 250", "POST", "/ann?delete", f"<Delete>{keys}</Delete>"
    )


@kind
def abort_parts(trial):
    upload = trial.start_upload()
    count = trial.send_all(10_000, lambda n: trial.s3("PUT", f"{upload}&partNumber={n + 1}", "x"))
    trial.measure_s3(f"AbortMultipartUpload of {count:,} parts", "DELETE", upload)


@kind
def complete_parts(trial):
    """With a tenth of the limit of parts, at which the gateway would first hash 50 GB."""
    checked(trial.s3("PUT", "/ann/part", "x" * PART_BYTES))
    upload = trial.start_upload()
    source = {"x-amz-copy-source": "/ann/part"}
    count = trial.send_all(1000, lambda n: trial.s3("PUT", f"{upload}&partNumber={n + 1}", headers=source))
    etag = hashlib.md5(b"x" * PART_BYTES).hexdigest()
    parts = "".join(f"<Part><PartNumber>{n + 1}</PartNumber><ETag>{etag}</ETag></Part>" for n in range(count))
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
    trial.measure_s3(f"CompleteMultipartUpload of {count:,} parts", "POST", upload, body)


@kind
def concat(trial):
    """Only the command line has this request, so the administrator sends it."""
    count = trial.fill(10_000, lambda n: put(f"/source{n}", f"{n:16}" * 256))

    def request():
        trial.cluster.dfs("concat", f"{TOP}/source*", f"{TOP}/joined")
        return f"`concat` of {count:,} files"

    trial.measure(request)


@kind
def list_deep_uploads(trial):
    count = trial.send_all(1000, lambda n: trial.s3("POST", f"/ann{DEEP}/{n}?uploads"))
    trial.measure_s3(f"listing of {count:,} uploads at depth 250", "GET", "/ann?uploads")


@kind
def list_long_paths(trial):
    row = f"listing of {trial.fill_directory(LONG, 4096):,} paths of 3.8 KB"
    trial.measure(lambda: labelled(row, trial.api("GET", f"/v1/dirs{TOP}{LONG}?limit=4096")))
