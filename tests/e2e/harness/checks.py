"""Small functions that most tests use."""

import os
import random
import time

MIB = 1 << 20


def until(condition, what, seconds=60, interval=None):
    """Polls until `condition()` is true and returns its value. Fails after `seconds`.

    Without `interval` the pauses grow, because most conditions take processor time from the nodes.
    """
    started = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - started
        assert waited < seconds, f"not within {seconds} s: {what}"
        time.sleep(min(0.05 + waited / 4, 0.5) if interval is None else interval)
    return value


def error_of(call, *args, **kwargs):
    """Makes a boto3 call that must fail, and returns its HTTP status and error code."""
    from botocore.exceptions import ClientError

    try:
        result = call(*args, **kwargs)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]
    raise AssertionError(f"the call succeeded: {result}")


def keys_of(s3, bucket, **kwargs):
    """Returns the keys of all pages of ListObjectsV2, in the order of the listing."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **kwargs)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


def random_bytes(size, seed=0):
    """Returns bytes that depend only on the arguments."""
    return random.Random(seed).randbytes(size)


def write_random(path, size):
    """Writes a file of `size` new random bytes, creates its parents, and returns its path."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        for offset in range(0, size, MIB):
            file.write(os.urandom(min(size - offset, MIB)))
    return path
