"""A dry run names what the real run changes, and a repeated download leaves alone what is done."""

import contextlib
import os

import pytest

from e2e.harness import Mount, run


@pytest.fixture
def source(cluster, directory, tmp_path):
    """The path of a tree with the files `a` and `d/b`. A local copy of it is `source` in `tmp_path`."""
    (tmp_path / "source/d").mkdir(parents=True)
    for name in ["a", "d/b"]:
        (tmp_path / "source" / name).write_text("text")
    cluster.dfs("put", "-r", tmp_path / "source", f"{directory}/source")
    return f"{directory}/source"


def changes(cluster, *command):
    """Returns the lines of a dry run, without its summary."""
    return [" ".join(it.split()) for it in cluster.dfs(*command, "-n").stdout.decode().splitlines()[:-1]]


def test_a_single_file_is_named(cluster, source, tmp_path):
    assert changes(cluster, "put", tmp_path / "source/a", f"{source}/d") == [f"copy {source}/d/a"]
    assert changes(cluster, "cp", f"{source}/a", f"{source}/new") == [f"copy {source}/new"]
    assert changes(cluster, "get", f"{source}/a", tmp_path) == [f"copy {tmp_path}/a"]
    assert changes(cluster, "sync", f"dfs:{source}/a", tmp_path / "new") == [f"copy {tmp_path}/new"]


def test_a_rename_has_both_names_and_a_clone_is_not_made(cluster, directory, source):
    cluster.dfs("snapshot", "create", source, "one")
    planned = changes(cluster, "snapshot", "clone", source, "one", f"{directory}/clone")
    assert sorted(planned) == ["copy a", "copy d/b", "mkdir .", "mkdir d"]
    assert [it["name"] for it in cluster.json("ls", directory)["entries"]] == ["source"]
    cluster.dfs("snapshot", "clone", "-n", source, "none", f"{directory}/clone", status=3)
    cluster.dfs("mv", f"{source}/a", f"{source}/d/c")
    assert "rename d/c -> a" in changes(cluster, "snapshot", "rollback", source, "one")
    cluster.dfs("snapshot", "rm", "--yes", source, "one")


@pytest.mark.parametrize("verb", ["put", "cp"])
def test_an_equal_file_is_not_listed_as_overwritten(verb, cluster, directory, source, tmp_path):
    origin = tmp_path / "source" if verb == "put" else source
    command = [verb, "-r", "--overwrite", origin, f"{directory}/copy"]
    cluster.dfs(*command)
    cluster.dfs("put", "--overwrite", "-", f"{directory}/copy/a", input=b"next")
    assert changes(cluster, *command) == ["copy a"]
    cluster.dfs(*command)
    assert [cluster.json("stat", f"{directory}/copy/{it}")["version"] for it in ["a", "d/b"]] == [3, 1]


def test_equal_local_files_stay_linked(cluster, source, tmp_path):
    local = tmp_path / "source"
    (local / "d/b").unlink()
    os.link(local / "a", local / "d/b")
    cluster.dfs("put", "--overwrite", local / "a", f"{source}/d/b")
    assert "copy" not in str(changes(cluster, "get", "-r", source, local))
    cluster.dfs("get", "-r", source, local)
    assert (local / "a").stat().st_nlink == 2


@pytest.mark.slow
def test_a_user_enters_own_directories_of_mode_000(cluster, source):
    uid = 4321 if os.geteuid() == 0 else None
    cluster.dfs("chmod", "000", f"{source}/d")
    # A mount that is not started provides a home and a binary for that user.
    with contextlib.closing(Mount(cluster, uid=uid)) as user:

        def dfs(*args):
            return run(user.command[0], *args, cwd=user.home, uid=uid, env=user.env).stdout

        dfs("get", "-r", source, "copy")
        cluster.dfs("put", "-", f"{source}/d/new", input=b"new")
        dfs("get", "-r", source, "copy")
        closed = user.home / "copy/d"
        assert closed.stat().st_mode & 0o777 == 0
        closed.chmod(0o700)
        assert (closed / "new").read_text() == "new"
