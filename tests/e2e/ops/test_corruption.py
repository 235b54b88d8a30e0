"""A flipped bit reaches no reader through any interface, and the read starts its repair."""

import contextlib
import os

import pytest

from e2e.harness import MIB, Mount, until, why_no_fuse

CHUNK = 2 * MIB
# Within the second chunk.
FLIPPED = CHUNK + 70_000


def read_with_get(cluster, bucket, scratch):
    (scratch / "f").unlink(missing_ok=True)
    cluster.dfs("get", f"/s3/{bucket}/f", scratch / "f")
    return (scratch / "f").read_bytes()


def read_with_cat(cluster, bucket, _):
    return cluster.dfs("cat", f"/s3/{bucket}/f").stdout


def read_with_s3(cluster, bucket, _):
    return cluster.s3().get_object(Bucket=bucket, Key="f")["Body"].read()


def read_with_http_ranges(cluster, bucket, _):
    ranges = [f"bytes=0-{FLIPPED - 1}", f"bytes={FLIPPED}-{FLIPPED}", f"bytes={FLIPPED + 1}-"]
    path = f"/v1/files/s3/{bucket}/f"
    return b"".join(cluster.api("GET", path, headers={"Range": part}).body for part in ranges)


def read_with_mount(cluster, bucket, _):
    if reason := why_no_fuse():
        pytest.skip(reason)
    with contextlib.closing(Mount(cluster, f"/s3/{bucket}")) as mount:
        mount.start()
        return (mount.path / "f").read_bytes()


def copy_of(node, chunk):
    """Returns the file in which a node stores a chunk, or None."""
    for path in node.data.rglob("*"):
        with contextlib.suppress(OSError):
            if "chunks" in path.parts and path.is_file() and path.read_bytes()[:64] == chunk[:64]:
                return path
    return None


def is_intact(node, chunk):
    with contextlib.suppress(OSError):
        path = copy_of(node, chunk)
        return path is not None and path.read_bytes().startswith(chunk)
    return False


@pytest.mark.parametrize(
    "read", [read_with_get, read_with_cat, read_with_s3, read_with_http_ranges, read_with_mount]
)
def test_a_flipped_bit_is_never_returned_and_is_repaired(cluster, bucket, tmp_path, read):
    data = os.urandom(3 * CHUNK)
    chunk = data[CHUNK : 2 * CHUNK]
    cluster.dfs("policy", "set", f"/s3/{bucket}", "--chunk-size", "2MiB")
    cluster.dfs("put", "--ack", "all", "-", f"/s3/{bucket}/f", input=data)

    # A client asks the first owner, and a gateway its own node.
    first = cluster.json("ring", "locate", f"/s3/{bucket}/f")[1]["owners"][0]
    intact = next(node for node in cluster.nodes[1:] if node.id != first)
    corrupt = [node for node in cluster.nodes if node is not intact]
    for node in corrupt:
        with copy_of(node, chunk).open("r+b") as file:
            file.seek(FLIPPED - CHUNK)
            file.write(bytes([data[FLIPPED] ^ 1]))

    def is_repaired():
        assert read(cluster, bucket, tmp_path) == data
        return any(is_intact(node, chunk) for node in corrupt)

    until(is_repaired, "a read has started a repair")
    cluster.dfs("scrub", "--now")
    until(lambda: all(is_intact(node, chunk) for node in corrupt), "all copies are repaired")
