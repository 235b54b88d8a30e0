"""Small functions that most tests use."""

import random
import time

from botocore.exceptions import ClientError

MIB = 1 << 20


def until(condition, what, seconds=60):
    """Polls until `condition()` is true and returns its value. Fails after `seconds`."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.05)
    return value


def error_of(call, *args, **kwargs):
    """Makes a boto3 call that must fail, and returns its HTTP status and error code."""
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
