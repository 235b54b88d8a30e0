"""Hard links within a directory, and the copies that replace them elsewhere."""

import errno
import fcntl
import os
import random
import threading

import pytest

from e2e.harness import MIB, background, errno_of, opened, random_bytes, sh, until


def test_all_names_show_one_file(cluster, remote, a, b):
    sh("echo 1 >f; ln f g; echo 2 >g; echo 3 >>f; chmod 600 g; mkfifo p; ln p q; ln -s f s; ln s t", cwd=a)
    for top in a, b:
        for one, other in "fg", "pq", "st":
            assert os.lstat(top / one) == os.lstat(top / other)
            assert os.lstat(top / one).st_nlink == 2
        assert (top / "g").read_text() == "2\n3\n"
    assert b"links: 2" in cluster.dfs("stat", f"{remote}/f").stdout
    assert sh("rm f; stat -c %h g; cat g", cwd=a).split() == ["1", "2", "3"]


@pytest.mark.parametrize("script", ["ln f g; rm f", "ln f g; ln f h; rm h; touch x; mv x f"])
@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_a_descriptor_and_its_lock_outlive_their_name(a, b, script, where):
    content = random_bytes(MIB)
    with opened(a / "f", os.O_CREAT | os.O_RDWR) as fd:
        fcntl.flock(fd, fcntl.LOCK_EX)
        os.write(fd, content)
        sh(script, cwd=a if where == "here" else b)
        os.write(fd, b"end")
        os.fsync(fd)
        until(lambda: os.fstat(fd).st_nlink == 1, "the link count")
        with opened(b / "g", os.O_RDWR) as other:
            assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
        assert (b / "g").read_bytes() == content + b"end"
        os.unlink(a / "g")
        assert (os.pread(fd, MIB, 0), os.fstat(fd).st_nlink) == (content, 0)


def test_writes_reach_a_name_that_another_mount_has_just_added(a, b):
    with opened(a / "f", os.O_CREAT | os.O_WRONLY) as fd:
        os.write(fd, b"kept")
        os.link(b / "f", b / "g")
        os.unlink(a / "f")
    assert (b / "g").read_bytes() == b"kept"


@pytest.mark.parametrize("target", [".", "other"])
def test_of_two_mounts_that_link_one_name_exactly_one_wins(a, b, target):
    sh("mkdir other; printf a >a; printf b >b", cwd=a)
    barrier = threading.Barrier(2)

    def claim(source, name):
        barrier.wait()
        try:
            os.link(source, source.parent / target / name)
        except FileExistsError:
            return ""
        return source.name

    for name in map(str, range(15)):
        claims = [background(claim, source, name) for source in (a / "a", b / "b")]
        assert "".join(it.result() for it in claims) == (a / target / name).read_text()


def test_a_link_to_another_directory_is_a_copy(a, b):
    content = random_bytes(300_000)
    (a / "f").write_bytes(content)
    os.setxattr(a / "f", "user.x", b"1")
    sh("chmod 640 f; mkdir d; ln -s f s; ln s f d", cwd=a)
    assert (a / "d/f").samefile(a / "f")
    one, other = os.stat(b / "f"), os.stat(b / "d/f")
    assert (one.st_mode, one.st_mtime_ns, 1) == (other.st_mode, other.st_mtime_ns, other.st_nlink)
    assert one.st_ino != other.st_ino
    with opened(a / "f", os.O_WRONLY) as fd:
        os.write(fd, b"changed")
        assert not (a / "d/f").samefile(a / "f")
        assert errno_of(os.link, a / "f", a / "d/late") == "EPERM"
    for top in a, b:
        assert (top / "d/f").read_bytes() == content
        assert os.getxattr(top / "d/f", "user.x") == b"1"
        assert os.readlink(top / "d/s") == "f"


@pytest.mark.parametrize("is_shard", [False, True])
def test_a_name_that_leaves_its_directory_becomes_a_copy(cluster, remote, a, b, is_shard):
    (a / "d").mkdir()
    if is_shard:
        cluster.dfs("shard", "split", f"{remote}/d")
    for moved, kept in "fg", "gf":
        (a / "f").write_text("old")
        os.link(a / "f", a / "g")
        os.rename(a / moved, a / "d/h")
        (a / "d/h").write_text("new")
        for top in a, b:
            assert [(top / name).read_text() for name in (kept, "d/h")] == ["old", "new"]
        assert (a / kept).stat().st_nlink == 1
        (a / kept).unlink()


def test_strict_links_makes_no_copy(new_mount):
    top = new_mount("--strict-links").path
    sh("mkdir d; touch f; ln f g", cwd=top)
    assert errno_of(os.link, top / "f", top / "d/f") == "EPERM"
    assert errno_of(os.rename, top / "f", top / "d/f") == "EXDEV"
    sh("ln f d", cwd=new_mount().path)


def test_commands_replace_only_their_own_name_and_copy_all(cluster, remote, a, tmp_path):
    sh("mkdir d; printf old >f; for name in g h i; do ln f $name; done", cwd=a)
    cluster.dfs("snapshot", "create", remote, "before")
    cluster.dfs("put", "--overwrite", "-", f"{remote}/g", input=b"new")
    cluster.dfs("mv", f"{remote}/h", f"{remote}/d/h")
    assert sh("printf + >>f; cat f g d/h i .snap/before/[f-i]", cwd=a) == "old+newoldold+" + "old" * 4
    assert sh("stat -c %h f g d/h .snap/before/f", cwd=a).split() == ["2", "1", "1", "4"]
    cluster.dfs("get", "-r", remote, tmp_path / "copy")
    assert sh("cat f i", cwd=tmp_path / "copy") == "old+old+"
    cluster.dfs("snapshot", "rollback", remote, "before")
    assert sh("cat f g h i", cwd=a) == "old" * 4


def test_gateways_read_every_name_and_change_only_their_own(cluster, s3, bucket, new_mount):
    top = new_mount("--strict", remote=f"/s3/{bucket}").path
    sh("printf old >f; for name in g h i j k; do ln f $name; done", cwd=top)
    before = s3.head_object(Bucket=bucket, Key="k")["ETag"]
    s3.put_object(Bucket=bucket, Key="g", Body=b"s3")
    s3.delete_object(Bucket=bucket, Key="f")
    url = f"/v1/files/s3/{bucket}"
    etag = cluster.api("GET", f"{url}/h").headers["ETag"]
    assert cluster.api("PUT", f"{url}/h", b"http", headers={"If-Match": etag}).status == 200
    assert cluster.api("DELETE", f"{url}/i").status < 300
    assert sh("printf + >>j; cat g h j; stat -c %h g h j k", cwd=top).split() == [
        "s3httpold+1",
        "1",
        "2",
        "2",
    ]
    after = s3.get_object(Bucket=bucket, Key="k")
    assert after["Body"].read() == b"old+" and after["ETag"] != before
    listed = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert {it["Key"]: it["Size"] for it in listed} == {"g": 2, "h": 4, "j": 4, "k": 4}


def test_a_user_links_only_own_files_and_those_that_the_user_may_read_and_write(a, new_mount):
    sh(
        "chmod 777 .; mkdir -m 777 d; echo 1 | tee secret public common; chmod 600 secret; chmod 666 common",
        cwd=a,
    )
    top = new_mount(user="linda").path
    sh("echo 1 >own; ln own own2; ln own d/own; ln common common2; echo 2 >>common2", cwd=top)
    assert (a / "common").read_text() == "1\n2\n" and (a / "own").stat().st_nlink == 2
    for source, target in ("public", "new"), ("secret", "new"), ("secret", "d/new"):
        assert errno_of(os.link, top / source, top / target) in ("EPERM", "EACCES")


def test_versioning_separates_links(cluster, remote, a):
    sh("echo 1 >f; ln f g; ln f h", cwd=a)
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    assert sh("ln f copy; echo 2 >f; rm g; cat f h copy", cwd=a).split() == ["2", "1", "1"]
    cluster.dfs("undelete", f"{remote}/g")
    assert (a / "g").read_text() == "1\n"


def write(path, mode, text):
    with open(path, mode) as file:
        file.write(text)


CALLS = [
    *[os.link] * 4,
    os.rename,
    lambda one, _: os.unlink(one),
    lambda one, _: os.unlink(one),
    lambda one, other: write(one, "w", other.name),
    lambda one, other: write(one, "a", other.name),
    lambda one, other: os.chmod(one, 0o600 + ord(other.name) % 8),
    lambda one, _: one.read_text(),
    lambda one, _: (one.stat().st_nlink, one.stat().st_size, one.stat().st_mode),
    os.path.samefile,
]


@pytest.mark.parametrize("steps", [100, pytest.param(1500, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "mounts", [[[]], [["--write-behind"]], [["--strict"]] * 2], ids=["one", "queued", "two"]
)
def test_random_calls_give_the_results_of_a_local_disk(new_mount, tmp_path, mounts, steps):
    def result(call, top, names):
        try:
            return call(*(top / "d" / name for name in names))
        except OSError as error:
            return errno.errorcode[error.errno]

    tops = [new_mount(*flags).path for flags in mounts]
    for top in tops[0], tmp_path:
        (top / "d").mkdir()
    rng = random.Random(steps)
    history = []
    for _ in range(steps):
        call, top, names = rng.choice(CALLS), rng.choice(tops), rng.sample("abcde", 2)
        history.append((CALLS.index(call), tops.index(top), *names))
        assert result(call, top, names) == result(call, tmp_path, names), str(history[-20:])


@pytest.mark.parametrize("script", ["rm f", "mv x f"])
def test_a_file_outlives_its_name_if_another_mount_has_just_linked_it(a, b, script):
    sh("touch f x", cwd=a)
    with opened(a / "f", os.O_RDONLY) as fd:
        os.link(b / "f", b / "g")
        sh(script, cwd=a)
        fcntl.flock(fd, fcntl.LOCK_EX)
        assert os.fstat(fd).st_nlink == 1
        with opened(b / "g", os.O_RDWR) as other:
            assert errno_of(fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"


@pytest.mark.parametrize("call", [os.stat, os.unlink])
def test_in_a_tree_that_was_versioned_later_a_write_reaches_the_opened_name(cluster, remote, a, b, call):
    sh("echo old >current; ln current backup", cwd=a)
    cluster.dfs("policy", "set", remote, "--versioning", "enabled")
    with opened(a / "current", os.O_WRONLY | os.O_APPEND) as fd:
        call(a / "backup")
        os.write(fd, b"new\n")
    assert (b / "current").read_text() == "old\nnew\n"
    assert set(os.listdir(b)) <= {"current", "backup"}
