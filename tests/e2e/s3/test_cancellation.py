"""The work of a request to either gateway ends with its client, its key or its user, and is bounded."""

import http.client
import itertools

import pytest

from e2e.harness import MIB, keys_of, read_response, until

COPIED_BYTES_MAX = 5 << 30
COPIES = ["CopyObject", "UploadPartCopy"]
_user_numbers = itertools.count(1)


class Tenant:
    """A new user, whose bucket has an object `holes` that takes many seconds to hash."""

    def __init__(self, cluster, directory):
        self.cluster = cluster
        self.directory = directory
        self.user = f"leaver{next(_user_numbers)}"
        self.key = cluster.key(user=self.user)
        self.s3 = cluster.s3(key=self.key)
        self.bucket = cluster.bucket(self.key)
        self.put_holes("holes", COPIED_BYTES_MAX)

    def put_holes(self, name, size):
        local = self.directory / name
        with local.open("wb") as file:
            file.truncate(size)
        local.chmod(0o644)
        self.cluster.dfs("put", local, f"/s3/{self.bucket}/{name}")

    def send_copy(self, operation, source):
        target = f"/{self.bucket}/copy"
        headers = {"x-amz-copy-source": f"{self.bucket}/{source}"}
        if operation == "CopyObject":
            headers["x-amz-checksum-algorithm"] = "SHA256"
        else:
            upload = self.s3.create_multipart_upload(Bucket=self.bucket, Key="copy")
            target += f"?partNumber=1&uploadId={upload['UploadId']}"
        return self.cluster.start_raw("PUT", target, headers=headers, key=self.key)

    def start_copy(self, operation):
        """Returns the socket of a copy that has started to read."""
        until(lambda: not is_reading(self.cluster), "earlier reads have ended")
        connection = self.send_copy(operation, "holes")
        until(lambda: is_reading(self.cluster), "the copy reads")
        return connection

    def remove(self, what):
        self.cluster.dfs(what, "rm", "--yes", self.user if what == "user" else self.key.access_key)


@pytest.fixture
def tenant(cluster, tmp_path):
    return Tenant(cluster, tmp_path)


def metric(cluster, name, **labels):
    lines = cluster.api("GET", "/metrics").body.decode().splitlines()
    wanted = [name + "{", *(f'{label}="{value}"' for label, value in labels.items())]
    return sum(float(line.split()[-1]) for line in lines if all(it in line for it in wanted))


def is_reading(cluster):
    return metric(cluster, "dfs_transfer_memory_used_bytes", share="read") > 0


def responses(cluster, operation, **labels):
    """Counts the handlers that have returned, also those whose client had gone."""
    return metric(cluster, "dfs_gateway_requests_total", operation=operation, **labels)


@pytest.mark.parametrize("unread", [b"", b"G"], ids=["at once", "after another byte"])
@pytest.mark.parametrize("operation", COPIES)
def test_a_copy_ends_when_its_client_leaves(cluster, tenant, operation, unread):
    before = responses(cluster, operation, status=503)
    with tenant.start_copy(operation) as connection:
        connection.sendall(unread)
    until(lambda: responses(cluster, operation, status=503) > before, "the copy fails")
    until(lambda: not is_reading(cluster), "its read has ended")
    assert keys_of(tenant.s3, tenant.bucket) == ["holes"]


@pytest.mark.parametrize("what", ["key", "user"])
def test_a_copy_ends_with_its_key_or_user(tenant, what):
    with tenant.start_copy("CopyObject") as connection:
        tenant.remove(what)
        response = read_response(connection)
    assert response.error == (403, "AccessDenied")
    # A copy that had hashed everything would be denied too, at its commit.
    assert b"during the request" in response.body


@pytest.mark.parametrize("gateway", ["s3", "http"])
def test_a_download_of_holes_ends_with_its_key(cluster, tenant, gateway):
    tenant.put_holes("huge", 1 << 40)
    start, prefix = (cluster.start_raw, "") if gateway == "s3" else (cluster.start_api, "/v1/files/s3")
    with start("GET", f"{prefix}/{tenant.bucket}/huge", key=tenant.key) as connection:
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            assert response.status == 200
            tenant.remove("key")
            until(lambda: not response.read(MIB), "the download is cut off", interval=0.01)


def test_a_wait_for_a_lock_ends_when_its_client_leaves_after_another_byte(cluster, directory):
    target = f"/v1/locks{directory}/file?ttl=10m&wait=5m"
    assert cluster.api("POST", target).status == 200
    before = responses(cluster, "POST /v1/locks")
    with cluster.start_api("POST", target) as connection:
        connection.sendall(b"G")
    until(lambda: responses(cluster, "POST /v1/locks") > before, "the wait ends")
    assert cluster.api("DELETE", f"/v1/locks{directory}/file?force=true").status == 200


def test_only_a_copy_that_reads_its_source_has_a_size_limit(tenant):
    tenant.put_holes("larger", COPIED_BYTES_MAX + 1)
    for operation in COPIES:
        with tenant.send_copy(operation, "larger") as connection:
            assert read_response(connection).error == (400, "InvalidRequest")
    copy = {"Bucket": tenant.bucket, "Key": "copy", "CopySource": f"{tenant.bucket}/larger"}
    tenant.s3.copy_object(**copy)
