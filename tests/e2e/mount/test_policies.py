"""Bucket policies and the history rules, for the real caller of a mount."""

import json
import os

import pytest

from e2e.harness import as_user, errno_of, sh, until, versions


def put_policy(s3, bucket, effect, *actions):
    statement = {
        "Effect": effect,
        "Principal": {"AWS": "ann"},
        "Action": [f"s3:{action}" for action in actions],
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
    }
    s3.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )


def denials(top):
    return {
        errno_of(os.open, top / "f", os.O_RDONLY),
        errno_of(os.open, top / "f", os.O_WRONLY),
        errno_of(os.listdir, top),
        errno_of(os.unlink, top / "f"),
        errno_of((top / "new").touch),
    }


@pytest.fixture
def shared(cluster, s3, bucket):
    """The path of a bucket with the object `f`, both open to all users by their modes."""
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    s3.put_object(Bucket=bucket, Key="f", Body=b"text")
    return f"/s3/{bucket}"


def test_a_new_deny_binds_a_mount_that_has_cached_everything(s3, bucket, shared, new_mount):
    top = new_mount(remote=shared, user="ann").path
    for _ in range(100):
        assert (os.listdir(top), (top / "f").read_text()) == (["f"], "text")
    put_policy(s3, bucket, "Deny", "GetObject", "PutObject", "DeleteObject", "ListBucket")
    assert denials(top) == {"EACCES"}
    until(lambda: not os.access(top / "f", os.R_OK), "the cached attributes expire")


def test_an_allow_adds_rights_on_a_mount_of_the_user(cluster, s3, bucket, shared, new_mount):
    cluster.dfs("chmod", "-R", "go=", shared)
    top = new_mount(remote=shared, user="ann").path
    assert denials(top) == {"EACCES"}
    put_policy(s3, bucket, "Allow", "GetObject", "PutObject", "ListBucket")
    until(lambda: os.access(top, os.X_OK), "the cached attributes expire")
    assert sh("echo more >>f; cat f >g; ls; cat g", cwd=top).split() == ["f", "g", "textmore"]
    assert errno_of(os.unlink, top / "f") == "EACCES"


@pytest.mark.root
def test_a_deny_binds_only_its_user_on_a_shared_mount(cluster, s3, bucket, shared, new_mount):
    ann = cluster.json(*cluster.login("ann"), "whoami")["uid"]
    top = new_mount("--allow-other", remote=shared).path
    put_policy(s3, bucket, "Deny", "GetObject", "PutObject", "DeleteObject", "ListBucket")
    as_user(1001, (top / "f").write_text, "no account")
    assert as_user(1001, (top / "f").read_text) == "no account"
    assert as_user(ann, denials, top) == {"EACCES"}


@pytest.mark.root
def test_queued_changes_have_their_callers_as_authors(cluster, remote, new_mount):
    cluster.dfs("chmod", "777", remote)
    top = new_mount("--allow-other", "--write-behind").path
    for number in range(40):
        as_user(1001 + number % 2, (top / f"{number:02}").write_text, "text")
    entries = cluster.json("ls", "-l", remote)["entries"]
    assert [entry["author"] for entry in entries] == ["1001", "1002"] * 20


@pytest.mark.root
def test_a_local_user_cannot_take_history_along_through_a_shared_mount(cluster, remote, new_mount):
    for name in "team", "own":
        cluster.dfs("mkdir", "--mode", "777", f"{remote}/{name}")
    cluster.dfs("chown", "1001", f"{remote}/own")
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    for text in b"1", b"2":
        cluster.dfs("put", "--overwrite", "-", f"{remote}/team/f", input=text)
    top = new_mount("--allow-other").path
    as_user(1001, os.rename, top / "team/f", top / "own/f")
    assert len(versions(cluster, f"{remote}/own/f")) == 1
    marker, *kept = versions(cluster, f"{remote}/team/f")
    assert (marker["kind"], marker["author"], len(kept)) == ("delete_marker", "1001", 2)


def test_a_conflict_under_a_policy_leaves_no_copy_in_the_bucket(cluster, s3, bucket, shared, new_mount):
    put_policy(s3, bucket, "Deny", "GetObject")
    fd = os.open(new_mount(remote=shared).path / "f", os.O_WRONLY)
    os.pwrite(fd, b"T", 0)
    s3.put_object(Bucket=bucket, Key="f", Body=b"other")
    assert errno_of(os.close, fd)
    assert cluster.dfs("ls", shared).stdout.split() == [b"f"]
