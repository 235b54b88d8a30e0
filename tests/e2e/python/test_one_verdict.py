"""An Allow or a Deny means the same through S3, HTTP, the command line, Python and a mount."""

import contextlib
import functools
import os
from types import SimpleNamespace

import dfs
import pytest

from e2e.harness import Mount, why_no_fuse
from e2e.s3.test_policy import put_policy, rule

USER = "verdict-user"
# Each operation has a prefix of its name, in which a statement allows or denies this action.
ACTIONS = {
    "read": "GetObject",
    "list": "ListBucket",
    "write": "PutObject",
    "delete": "DeleteObject",
    "old": "GetObjectVersion",
}
INTERFACES = ["s3", "http", "cli", "python", "mount"]


def statement(effect, operation):
    if operation == "list":
        return rule(effect, USER, ACTIONS[operation], "", StringLike={"s3:prefix": "d/list/*"})
    return rule(effect, USER, ACTIONS[operation], f"/d/{operation}/*")


@pytest.fixture(scope="module")
def subject(cluster):
    return SimpleNamespace(cluster=cluster, key=cluster.key(user=USER), login=cluster.login(USER))


@pytest.fixture(scope="module", params=["Allow", "Deny", "Allow-split", "Deny-split"])
def tree(request, cluster, subject):
    """A bucket whose modes say the opposite of its policy. No statement covers `d/plain/`."""
    effect, _, is_split = request.param.partition("-")
    owner = cluster.key(user="verdict-owner")
    s3, bucket = cluster.s3(0, owner), cluster.bucket(owner)
    top, old_ids = f"/s3/{bucket}", {}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for prefix in [*ACTIONS, "plain"]:
        old_ids[prefix] = s3.put_object(Bucket=bucket, Key=f"d/{prefix}/f", Body=b"old")["VersionId"]
        for name in INTERFACES:
            s3.put_object(Bucket=bucket, Key=f"d/{prefix}/{name}")
    cluster.dfs("chmod", "-R", "700" if effect == "Allow" else "777", top)
    for prefix in old_ids:
        cluster.dfs("put", "--overwrite", "-", f"{top}/d/{prefix}/f", input=b"new")
    if is_split:
        cluster.dfs("shard", "split", f"{top}/d")
    put_policy(s3, bucket, *(statement(effect, it) for it in ACTIONS))
    return SimpleNamespace(bucket=bucket, top=top, old_ids=old_ids, allows=effect == "Allow")


@pytest.fixture(scope="module")
def mount(cluster):
    if reason := why_no_fuse():
        pytest.skip(reason)
    with contextlib.closing(Mount(cluster, user=USER)) as mount:
        mount.start()
        yield mount


def is_success(response):
    assert response.status < 300 or response.status == 403, response
    return response.status < 300


def is_permitted(call):
    try:
        call()
    except PermissionError:
        return False
    return True


def through_s3(subject, tree, operation, prefix):
    at = f"/{tree.bucket}/d/{prefix}"
    request = {
        "read": ("GET", f"{at}/f"),
        "list": ("GET", f"/{tree.bucket}?delimiter=%2F&prefix=d%2F{prefix}%2F"),
        "write": ("PUT", f"{at}/new-s3", b"x"),
        "delete": ("DELETE", f"{at}/s3"),
        "old": ("GET", f"{at}/f?versionId={tree.old_ids[prefix]}"),
    }[operation]
    return is_success(subject.cluster.raw(*request, key=subject.key))


def through_http(subject, tree, operation, prefix):
    at = f"{tree.top}/d/{prefix}"
    request = {
        "read": ("GET", f"/v1/files{at}/f"),
        "list": ("GET", f"/v1/dirs{at}"),
        "write": ("PUT", f"/v1/files{at}/new-http", b"x"),
        "delete": ("DELETE", f"/v1/files{at}/http"),
        "old": ("GET", f"/v1/files{at}/f?version=1"),
    }[operation]
    return is_success(subject.cluster.api(*request, key=subject.key))


def through_cli(subject, tree, operation, prefix):
    at = f"{tree.top}/d/{prefix}"
    command = {
        "read": ["cat", f"{at}/f"],
        "list": ["ls", at],
        "write": ["put", "-", f"{at}/new-cli"],
        "delete": ["rm", f"{at}/cli"],
        "old": ["cat", "--version", "1", f"{at}/f"],
    }[operation]
    result = subject.cluster.dfs(*subject.login, *command, input=b"x", status=None)
    assert result.returncode in (0, 5), result.stderr
    return result.returncode == 0


def through_python(subject, tree, operation, prefix):
    client, at = dfs.Client(identity=subject.login[1]), f"{tree.top}/d/{prefix}"
    calls = {
        "read": lambda: client.read(f"{at}/f"),
        "list": lambda: client.ls(at),
        "write": lambda: client.write(f"{at}/new-python", b"x"),
        "delete": lambda: client.remove(f"{at}/python"),
        "old": lambda: client.read(f"{at}/f", version=1),
    }
    return is_permitted(calls[operation])


def through_mount(mount, tree, operation, prefix):
    at = mount.path / tree.top[1:] / "d" / prefix
    calls = {
        "read": (at / "f").read_bytes,
        "list": lambda: os.listdir(at),
        "write": lambda: (at / "new-mount").write_bytes(b"x"),
        "delete": (at / "mount").unlink,
    }
    return is_permitted(calls[operation])


def check(is_allowed, tree, operations):
    """Each operation gets the policy's verdict in its own prefix, and that of the modes elsewhere."""
    verdicts = {it: (is_allowed(tree, it, it), is_allowed(tree, it, "plain")) for it in operations}
    assert verdicts == dict.fromkeys(operations, (tree.allows, not tree.allows))


@pytest.mark.parametrize("through", [through_s3, through_http, through_cli, through_python])
def test_a_statement_gives_the_same_verdict(subject, tree, through):
    check(functools.partial(through, subject), tree, ACTIONS)


def test_a_statement_gives_the_same_verdict_on_a_mount(tree, mount):
    # A mount cannot name an old version.
    check(functools.partial(through_mount, mount), tree, ["read", "list", "write", "delete"])
