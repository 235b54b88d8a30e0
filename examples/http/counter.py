#!/usr/bin/env python3
"""Counts to 20 in one file from four threads, and follows the changes. Needs only Python.

    API_URL=http://127.0.0.1:7481 API_KEY=ACCESS_KEY:SECRET_KEY examples/http/counter.py /count

The directory must not exist yet. `If-Match` keeps two threads from overwriting each other's
increment, and `Idempotency-Key` keeps a repeated request from counting twice.
"""

import json
import os
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

INCREMENTS = 20
ATTEMPTS = 10


class Problem(Exception):
    """An error of the API. `code` is that of the command line, such as `conflict`."""

    def __init__(self, document):
        super().__init__(document["detail"])
        self.code = document["code"]


def api(method, resource, path, body=None, headers=None, **query):
    """Sends a request, again if the cluster is unavailable or the connection breaks."""
    headers = {"Authorization": f"Bearer {os.environ['API_KEY']}", **(headers or {})}
    if method != "GET":
        # The same key for all attempts, so at most one of them takes effect.
        headers["Idempotency-Key"] = str(uuid.uuid4())
    url = f"{os.environ['API_URL']}/v1/{resource}{quote(path)}?{urlencode(query)}"
    for attempts_left in reversed(range(ATTEMPTS)):
        try:
            return urlopen(Request(url, body, headers, method=method), timeout=60)
        except HTTPError as response:
            if response.code not in (429, 503) or not attempts_left:
                raise Problem(json.load(response)) from None
        except OSError:
            if not attempts_left:
                raise
        time.sleep(1)


def increment(path):
    """Reads, changes and writes the file, until no other writer has come in between."""
    while True:
        with api("GET", "files", path) as response:
            value, etag = int(response.read()), response.headers["ETag"]
        try:
            api("PUT", "files", path, str(value + 1).encode(), {"If-Match": etag}).close()
            return
        except Problem as problem:
            if problem.code != "conflict":
                raise


def changes(directory, revision):
    """Yields each change after `revision` once. Resumes if the node ends the stream."""
    while True:
        with api("GET", "watch", directory, headers={"Last-Event-ID": str(revision)}) as stream:
            fields = {}
            for line in stream:
                name, _, value = line.decode().rstrip("\n").partition(": ")
                if name:
                    fields[name] = value
                    continue
                event, fields = fields, {}
                if event.get("event") == "error":
                    raise Problem(json.loads(event["data"]))
                revision = event["id"]
                if "event" not in event:
                    yield json.loads(event["data"])


def main(directory):
    path = f"{directory}/counter"
    api("PUT", "dirs", directory).close()
    api("PUT", "files", path, b"0").close()
    with api("GET", "dirs", directory) as listing:
        revision = json.load(listing)["revision"]

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, [path] * INCREMENTS))

    for _, change in zip(range(INCREMENTS), changes(directory, revision)):
        print(change["kind"], change["path"], "version", change["version"])
    with api("GET", "files", path) as response:
        print("the counter is", response.read().decode())


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
