"""The requests of scripts/isolation_figures.sh, which sets the environment.

Usage: costly_requests.py [prepare KIND | measure KIND]

Without arguments, prints the kinds. `prepare` prints a line if the kind needs data. `measure` sends
the request as ann while bob creates files, and prints bob's slowest create in milliseconds, the
memory added to a node in MiB, and the outcome.
"""

import base64
import email.utils
import hashlib
import hmac
import http.client
import itertools
import json
import multiprocessing
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

TIMEOUT_SECONDS = 60
SETTLE_SECONDS = 0.5  # Followers apply a request after its response.
SAMPLE_SECONDS = 0.002
TOP = "/s3/ann"
DEEP = "/d" * 248
LONG = f"/{'n' * 250}" * 15
PART = b"x" * (5 << 20)  # The smallest part that S3 allows.
PARTS = 1_000  # A tenth of the limit, at which the gateway would first hash 50 GB.

KINDS = {}
memory_before = multiprocessing.Array("d", 3)  # MiB of each node, shared with the samplers.


def scaled(count):
    return max(1, count * int(os.environ["PERCENT"]) // 100)


def send(gateway, method, target, body, headers):
    """Returns the status and the body of the response."""
    address = re.search(rf" {gateway}=(\S+)", os.environ["READY"])[1]
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except TimeoutError:
        return 504, ""
    finally:
        connection.close()


def api(method, target, body="", user="ANN"):
    return send("http", method, target, body, {"authorization": f"Bearer {os.environ[user]}"})


def s3(method, target, body="", copy_of=None):
    """Signs with version 2, so the query must consist of sorted subresources."""
    key, secret = os.environ["ANN"].split(":")
    date = email.utils.formatdate(usegmt=True)
    headers = {"x-amz-copy-source": copy_of} if copy_of else {}
    lines = [method, "", "", date, *map(":".join, headers.items()), target]
    digest = hmac.digest(secret.encode(), "\n".join(lines).encode(), "sha1")
    headers |= {"date": date, "authorization": f"AWS {key}:{base64.b64encode(digest).decode()}"}
    return send("s3", method, target, body, headers)


def batch(operations):
    return api("POST", "/v1/batch", json.dumps({"operations": operations}))


def checked(response):
    assert response[0] < 300, response
    return response[1]


def put(path, data="", **more):
    return {"op": "put", "path": TOP + path, "data": data, **more}


def mkdir(path):
    return {"op": "mkdir", "path": TOP + path, "parents": True}


def fill(count, operation, per_batch=200):
    operations = [operation(number) for number in range(scaled(count))]
    for start in range(0, len(operations), per_batch):
        checked(batch(operations[start : start + per_batch]))


def in_parallel(count, request):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: checked(request(number)), range(scaled(count))))


def largest_batch(count, operation):
    """Halves a batch until it is within the limits. Each rejected one is measured too."""
    count = scaled(count)
    while True:
        response = batch([operation(number) for number in range(count)])
        if response[0] not in (400, 413) or count == 1:
            return f"{outcome(response)}, {count} operations"
        count //= 2
        settle()


def outcome(response):
    """Only an overloaded cluster may fail a request; any other error is a mistake of this script."""
    assert response[0] < 300 or response[0] in (503, 504), response
    errors = response[1].count("<Error>")
    return f"{response[0]} with {errors} errors" if errors else response[0]


def kind(prepare=None):
    """Registers a request, and the function that creates its data."""

    def register(request):
        KINDS[request.__name__] = (prepare, request)

    return register


def files_in(directory, count):
    checked(batch([mkdir(directory)]))
    fill(count, lambda n: put(f"{directory}/{n}"))


@kind()
def plain():
    return largest_batch(10_000, lambda n: put(f"/{n}"))


@kind()
def batch_content():
    return largest_batch(500, lambda n: put(f"/{n}", f"{n:16}" * 1024))


@kind()
def batch_deep_mkdirs():
    return largest_batch(256, lambda n: mkdir(f"/{n}{DEEP}"))


@kind(lambda: fill(100, lambda n: mkdir(f"/{n}{DEEP}"), per_batch=1))
def batch_deep_creates():
    return largest_batch(10_000, lambda n: put(f"/{n % scaled(100)}{DEEP}/{n}"))


@kind(lambda: checked(batch([mkdir(LONG)])))
def batch_long_paths():
    return largest_batch(2_100, lambda n: put(f"{LONG}/{n}"))


@kind(lambda: fill(1, lambda _: put("/source", "x" * 16_000)))
def batch_copies():
    return largest_batch(8_000, lambda n: {"op": "cp", "from": f"{TOP}/source", "to": f"{TOP}/{n}"})


@kind(lambda: fill(4_000, lambda n: put(f"/{n}", "x" * 16_000)))
def batch_appends():
    return largest_batch(4_000, lambda n: {"op": "append", "path": f"{TOP}/{n}", "data": "x"})


@kind(lambda: files_in("/d", 10_000))
def batch_renames():
    return largest_batch(10_000, lambda n: {"op": "mv", "from": f"{TOP}/d/{n}", "to": f"{TOP}/{n}"})


@kind(lambda: files_in(DEEP, 2_000))
def batch_deep_overwrites():
    """The gateway first reads all targets with StatMany."""
    return largest_batch(2_000, lambda n: put(f"{DEEP}/{n}", overwrite=True))


@kind(lambda: in_parallel(1_000, lambda n: s3("PUT", f"/ann/{n}{DEEP}/")))
def delete_deep_markers():
    keys = "".join(f"<Object><Key>{n}{DEEP}/</Key></Object>" for n in range(scaled(1_000)))
    return outcome(s3("POST", "/ann?delete", f"<Delete>{keys}</Delete>"))


def upload_id(response):
    return re.search("<UploadId>(.*?)<", checked(response))[1]


def upload_parts():
    upload = upload_id(s3("POST", f"/ann{DEEP}?uploads"))
    in_parallel(10_000, lambda n: s3("PUT", f"/ann{DEEP}?partNumber={n + 1}&uploadId={upload}", "x"))


@kind(upload_parts)
def abort_parts():
    return outcome(s3("DELETE", f"/ann{DEEP}?uploadId={upload_id(s3('GET', '/ann?uploads'))}"))


def copy_parts():
    checked(s3("PUT", "/ann/part", PART))
    upload = upload_id(s3("POST", f"/ann{DEEP}?uploads"))
    target = f"/ann{DEEP}?partNumber={{}}&uploadId={upload}"
    in_parallel(PARTS, lambda n: s3("PUT", target.format(n + 1), copy_of="/ann/part"))


@kind(copy_parts)
def complete_parts():
    part = f"<Part><PartNumber>{{}}</PartNumber><ETag>{hashlib.md5(PART).hexdigest()}</ETag></Part>"
    parts = "".join(part.format(n + 1) for n in range(scaled(PARTS)))
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
    return outcome(s3("POST", f"/ann{DEEP}?uploadId={upload_id(s3('GET', '/ann?uploads'))}", body))


@kind(lambda: fill(10_000, lambda n: put(f"/source{n}", f"{n:16}" * 256)))
def concat():
    """Only the command line has this request, so the administrator sends it."""
    command = [os.environ["DFS"], "concat", f"{TOP}/source*", f"{TOP}/joined"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return f"{scaled(10_000)} sources"


@kind(lambda: in_parallel(1_000, lambda n: s3("POST", f"/ann{DEEP}/{n}?uploads")))
def list_deep_uploads():
    return outcome(s3("GET", "/ann?uploads"))


@kind(lambda: files_in(LONG, 4_096))
def list_long_paths():
    return outcome(api("GET", f"/v1/dirs{TOP}{LONG}?limit=4096"))


def memory_mib():
    texts = [Path(f"/proc/{pid}/status").read_text() for pid in os.environ["PIDS"].split()]
    return [int(re.search(r"RssAnon:\s*(\d+)", text)[1]) / 1024 for text in texts]


def settle():
    """Waits until the nodes have returned their free pages, and measures from there."""
    time.sleep(2 * SETTLE_SECONDS)
    with memory_before.get_lock():
        memory_before[:] = memory_mib()


def measure(request):
    names = itertools.count()

    def create_ms():
        start = time.monotonic()
        outcome(api("PUT", f"/v1/files/s3/bob/{next(names)}", user="BOB"))
        return (time.monotonic() - start) * 1000

    def added_mib():
        with memory_before.get_lock():
            return max(now - earlier for now, earlier in zip(memory_mib(), memory_before))

    def keep_largest(sample, largest):
        while not done.wait(SAMPLE_SECONDS):
            largest.value = max(largest.value, sample())

    # The first requests look up the keys and the leader.
    create_ms()
    checked(batch([put("/first")]))
    settle()
    # Threads would wait for the interpreter while it builds the request.
    processes = multiprocessing.get_context("fork")
    done = processes.Event()
    figures = {sample: processes.Value("d") for sample in (create_ms, added_mib)}
    samplers = [processes.Process(target=keep_largest, args=it, daemon=True) for it in figures.items()]
    for sampler in samplers:
        sampler.start()
    result = request()
    time.sleep(SETTLE_SECONDS)
    done.set()
    for sampler in samplers:
        sampler.join()
        assert sampler.exitcode == 0
    print(figures[create_ms].value, figures[added_mib].value, result)


def main():
    match sys.argv[1:]:
        case []:
            print(*(name for name in KINDS if name != "plain"))
        case ["prepare", name] if name in KINDS:
            if prepare := KINDS[name][0]:
                prepare()
                print("prepared")
        case ["measure", name] if name in KINDS:
            measure(KINDS[name][1])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
