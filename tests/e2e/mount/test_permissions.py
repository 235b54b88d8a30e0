"""Owners and permissions: checked by the cluster, or by the kernel with `--allow-other`."""

import os
import re

import pytest

from e2e.harness import as_user, errno_of, until


def test_the_cluster_checks_the_identity_whose_files_appear_as_local_ones(cluster, remote, b, new_mount):
    b.chmod(0o1777)
    (b / "shared").touch()
    (b / "shared").chmod(0o666)
    for name, mode in ("private", 0o700), ("names-only", 0o744), ("read-only", 0o755):
        (b / name).mkdir(mode)
        (b / name / "f").touch(0o600)
    mount = new_mount(user="ann").path
    (mount / "own").mkdir()
    assert ((mount / "own").stat().st_uid, (mount / "own").stat().st_gid) == (os.getuid(), os.getgid())
    assert cluster.json("stat", f"{remote}/own")["uid"] >= 1 << 30
    assert (mount / "shared").stat().st_uid != os.getuid()

    assert errno_of(os.listdir, mount / "private") == "EACCES"
    assert errno_of(os.stat, mount / "private/f") == "EACCES"
    assert os.listdir(mount / "names-only") == ["f"]
    assert errno_of(os.stat, mount / "names-only/f") == "EACCES"
    assert errno_of(os.mkdir, mount / "read-only/x") == "EACCES"
    assert errno_of(os.unlink, mount / "shared") == "EPERM"
    assert errno_of(os.chmod, mount / "shared", 0o600) == "EPERM"
    assert errno_of(os.chown, mount / "own", 12345, -1) == "EPERM"
    assert errno_of(os.utime, mount / "shared", (1, 1)) == "EPERM"
    os.utime(mount / "shared")
    assert os.access(mount / "shared", os.R_OK | os.W_OK)
    assert not os.access(mount / "read-only", os.W_OK)
    assert not os.access(mount / "read-only/f", os.R_OK)


@pytest.mark.root
def test_a_shared_mount_checks_each_caller_and_creates_files_as_that_user(b, new_mount):
    b.chmod(0o1777)
    (b / "team").mkdir()
    os.chown(b / "team", 0, 77)
    (b / "team").chmod(0o2777)
    os.setxattr(b, "trusted.secret", b"x")
    mount = new_mount("--allow-other").path
    as_user(1001, os.mkdir, mount / "own", 0o700)
    as_user(1001, os.symlink, "x", mount / "team/link")
    owners = [(found.st_uid, found.st_gid) for found in map(os.lstat, (b / "own", b / "team/link"))]
    assert owners == [(1001, 1001), (1001, 77)]
    assert as_user(1002, errno_of, os.listdir, mount / "own") == "EACCES"
    assert as_user(1002, errno_of, os.rmdir, mount / "own") == "EPERM"
    assert (as_user(1002, os.listxattr, mount), os.listxattr(mount)) == ([], ["trusted.secret"])

    # The kernel has the entry of user 1001 cached when another user's takes its name.
    os.stat(mount / "own")
    (b / "own").rmdir()
    (b / "own").mkdir()
    assert as_user(1001, errno_of, os.rmdir, mount / "own") == "EPERM"


@pytest.mark.slow
def test_a_new_group_and_a_revocation_reach_a_running_mount(cluster, remote, b, new_mount):
    cluster.dfs("group", "add", "mounters")
    (b / "team").mkdir(0o770)
    cluster.dfs("chown", ":mounters", f"{remote}/team")
    mount = new_mount(user="bob")
    assert not os.access(mount.path / "team", os.R_OK)
    cluster.dfs("user", "set", "bob", "--add-group", "mounters")
    until(lambda: os.access(mount.path / "team", os.R_OK), "the group counts")

    cluster.dfs("user", "rm", "bob", "--yes")
    until(lambda: errno_of(os.stat, mount.path / "x") == "EACCES", "the identity is rejected")
    assert re.search(r"request\{id=\d+\}: .*lookup failed", mount.log())
    os.stat(mount.path)
    os.statvfs(mount.path)
    assert mount.stop() == 0


def test_an_open_reaches_the_directory_that_has_replaced_a_private_one(cluster, remote, new_mount):
    cluster.dfs("mkdir", "--mode", "700", f"{remote}/current")
    cluster.dfs("mkdir", f"{remote}/next")
    cluster.dfs("put", "-", f"{remote}/next/f", input=b"new")
    mount = new_mount(user="ann").path
    assert errno_of(os.stat, mount / "current/f") == "EACCES"
    cluster.dfs("mv", "--exchange", f"{remote}/current", f"{remote}/next")
    assert (mount / "current/f").read_bytes() == b"new"


@pytest.mark.parametrize("call", ["touch", "mkdir"])
def test_a_create_reaches_the_directory_that_has_replaced_a_private_one(cluster, remote, new_mount, call):
    cluster.dfs("mkdir", "--mode", "700", f"{remote}/current")
    cluster.dfs("mkdir", "--mode", "777", f"{remote}/next")
    mount = new_mount(user="ann").path
    create = getattr(mount / "current/new", call)
    assert errno_of(create) == "EACCES"
    cluster.dfs("mv", "--exchange", f"{remote}/current", f"{remote}/next")
    create(exist_ok=False)
    cluster.dfs("stat", f"{remote}/current/new")
    assert errno_of(getattr(mount / "next/new", call)) == "EACCES"
