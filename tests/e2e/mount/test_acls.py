"""POSIX ACLs on a mount, and in every kind of copy."""

import os

import pytest

from e2e.harness import as_user, errno_of, sh, until

SOURCE = """
    umask 027
    mkdir src src/team
    echo secret >src/pay
    echo text >src/team/earlier
    setfacl -m u:4243:rw,g::- src/pay
    setfacl -m g:77:rwx,d:g:77:rwx,d:o::r src/team
    mkdir src/team/sub
    echo text >src/team/sub/later
    chmod g-w src/team/sub
"""


def acls(top):
    return sh("find . | sort | xargs getfacl -n | grep -v -e '^# owner' -e '^# group'", cwd=top)


@pytest.fixture
def source(tmp_path):
    sh(SOURCE, cwd=tmp_path)
    return tmp_path / "src"


@pytest.mark.parametrize("flag", ["--write-behind", pytest.param("--allow-other", marks=pytest.mark.root)])
def test_programs_set_inherit_and_copy_acls_as_on_a_local_disk(source, new_mount, b, flag):
    top = new_mount(flag).path
    sh(f"{SOURCE} cp -a {source} cp; rsync -aA src/ rsync", cwd=top)
    for name in "src", "cp", "rsync":
        assert acls(top / name) == acls(b / name) == acls(source), name
    too_long = ",".join(f"u:{uid}:r" for uid in range(100, 165))
    assert "too long" in sh(f"! LC_ALL=C setfacl -m {too_long} src/pay 2>&1", cwd=top)


def test_the_local_user_in_an_acl_is_the_identity(cluster, remote, b, new_mount):
    top = new_mount(user="ann").path
    (b / "f").touch(0o600)
    cluster.dfs("acl", "set", "user:ann:w", f"{remote}/f")
    assert f"user:{os.getuid()}:-w-" in sh("getfacl -n f", cwd=top)
    (top / "f").write_text("written")
    assert errno_of((top / "f").read_text) == "EACCES"


def test_a_default_acl_that_the_mount_has_not_seen_is_removed(cluster, remote, a):
    (a / "d").mkdir()
    cluster.dfs("acl", "set", "default:user:99:rwx", f"{remote}/d")
    os.removexattr(a / "d", "system.posix_acl_default")
    assert b"default:" not in cluster.dfs("acl", "get", f"{remote}/d").stdout


@pytest.mark.root
def test_a_shared_mount_checks_each_caller_against_the_newest_acl(cluster, remote, new_mount):
    top = new_mount("--allow-other").path
    sh("echo text >f; chgrp 77 f; setfacl --set u::rw,u:1001:r,g::-,o::- f", cwd=top)
    assert as_user(1001, (top / "f").read_text) == "text\n"
    assert as_user(1002, errno_of, (top / "f").read_text, gid=77) == "EACCES"
    cluster.dfs("acl", "set", "user:1001:-,user:1003:r", f"{remote}/f")
    assert as_user(1001, errno_of, (top / "f").read_text) == "EACCES"
    until(lambda: as_user(1003, os.access, top / "f", os.R_OK), "the new entry counts")


def test_every_archive_copy_keeps_the_acls(cluster, remote, source, tmp_path, b):
    put = f"{remote}/put"
    cluster.dfs("acl", "set", "default:user:99:rwx", remote)
    cluster.dfs("put", "-r", "-a", source, put)
    cluster.dfs("snapshot", "create", put, "s")
    cluster.dfs("acl", "set", "-R", "user:98:r", put)
    cluster.dfs("snapshot", "rollback", "--yes", put, "s")
    cluster.dfs("snapshot", "clone", put, "s", f"{remote}/clone")
    cluster.dfs("cp", "-r", "-a", put, f"{remote}/cp")
    cluster.dfs("sync", "-a", source, f"dfs:{remote}/sync")
    cluster.dfs("get", "-r", "-a", put, tmp_path / "get")
    cluster.dfs("backup", "create", put, tmp_path / "repo")
    for target in tmp_path / "restored", f"dfs:{remote}/restored":
        cluster.dfs("backup", "restore", "-a", tmp_path / "repo", "latest", target)
    for copy in *b.iterdir(), tmp_path / "get", tmp_path / "restored":
        assert acls(copy) == acls(source), copy


def test_a_copy_without_the_acl_does_not_give_the_mask_to_the_group(cluster, remote, source, tmp_path, b):
    cluster.dfs("put", "-r", "-a", source, f"{remote}/all")
    cluster.dfs("put", "-r", source, f"{remote}/put")
    cluster.dfs("sync", source, f"dfs:{remote}/push")
    cluster.dfs("get", "-r", f"{remote}/all", tmp_path / "get")
    cluster.dfs("sync", f"dfs:{remote}/all", tmp_path / "pull")
    for copy in b / "put", b / "push", tmp_path / "get", tmp_path / "pull":
        assert sh("stat -c %a pay team", cwd=copy).split() == ["600", "750"], copy


def test_a_removed_version_keeps_its_acl(cluster, remote):
    ann, path = cluster.login("ann"), f"{remote}/f"
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    cluster.dfs("put", "-", path, input=b"text")
    cluster.dfs("put", "--overwrite", "-", path, input=b"newer")
    cluster.dfs("acl", "set", "user:ann:-", path)
    cluster.dfs("rm", path)
    cluster.dfs(*ann, "cat", "--version", "1", path, status=5)
    cluster.dfs("restore", "--version", "2", path)
    assert "user:ann:---" in cluster.json("stat", path)["acl"]
