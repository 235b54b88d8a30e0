"""Names that are not UTF-8, on mounts and in transfers."""

import os

from e2e.harness import errno_of, run

LATIN = os.fsdecode(b"caf\xe9")
ESCAPED = "caf\uefe9"
# The cluster orders these differently than their bytes. The last would be `é` if it were unescaped.
NAMES = [*map(os.fsdecode, [b"\x80", b"\xe9" * 85, b"\xff"]), "é", "한", "😀", "\uefc3\uefa9"]


def make_tree(root):
    (root / LATIN).mkdir(parents=True)
    for name in NAMES:
        (root / LATIN / name).write_bytes(os.fsencode(name))
    (root / "link").symlink_to(f"{LATIN}/{NAMES[0]}")
    return root


def test_names_survive_mounts_put_and_get(cluster, remote, a, b, tmp_path):
    tree = make_tree(tmp_path / "tree")
    cluster.dfs("put", "-r", tree, f"{remote}/put")
    assert ESCAPED in cluster.dfs("ls", f"{remote}/put").stdout.decode()
    run("cp", "-r", a / "put", a / "copy")
    (a / "copy").rename(a / LATIN)
    run("diff", "-r", tree, b / LATIN)
    cluster.dfs("get", "-rL", f"{remote}/{LATIN}", f"{tmp_path}/")
    run("diff", "-r", tree, tmp_path / LATIN)

    cluster.dfs("put", tree / LATIN / NAMES[1], remote)
    cluster.dfs("get", f"{remote}/{NAMES[1]}", tmp_path)
    assert (tmp_path / NAMES[1]).read_bytes() == (b / NAMES[1]).read_bytes()
    run("rm", "-r", b / LATIN, b / NAMES[1])
    assert os.listdir(a) == ["put"]


def test_sync_pairs_the_names_of_both_sides(cluster, remote, tmp_path):
    tree = make_tree(tmp_path / "tree")
    for source, target in [(tree, f"dfs:{remote}"), (f"dfs:{remote}", tmp_path / "back")]:
        cluster.dfs("sync", source, target)
        again = cluster.json("sync", "--delete", source, target)
        assert (again["copied"], again["deleted"]) == (0, 0)
    run("diff", "-r", tree, tmp_path / "back")


def test_names_that_cannot_be_stored_are_reported_and_replace_nothing(cluster, remote, a, tmp_path):
    for name in [LATIN, ESCAPED, os.fsdecode(b"\xe9" * 86)]:
        (tmp_path / name).write_bytes(os.fsencode(name))
    for command in [
        ("put", "-r", tmp_path, remote),
        ("sync", "--delete", tmp_path, f"dfs:{remote}"),
        ("sync", "--delete", f"dfs:{remote}", tmp_path),
    ]:
        errors = cluster.dfs(*command, status=10).stderr.decode()
        assert "longer than 255 bytes" in errors
        assert "reserved" in errors
        assert os.listdir(a) == [LATIN]
        assert (a / LATIN).read_bytes() == os.fsencode(LATIN)
        assert len(os.listdir(tmp_path)) == 3


def test_a_conflict_copy_keeps_the_name_and_is_counted(mount_a, a, b):
    before = mount_a.metric("dfs_mount_conflict_copies_total", location="cluster")
    (a / LATIN).write_text("first")
    loser = os.open(a / LATIN, os.O_WRONLY)
    os.write(loser, b"loser")
    (b / LATIN).write_text("winner")
    assert errno_of(os.close, loser) == "EIO"
    assert [copy.read_text() for copy in b.glob(f"{LATIN}.conflict-*")] == ["loser"]
    assert (a / LATIN).read_text() == "winner"
    assert mount_a.metric("dfs_mount_conflict_copies_total", location="cluster") == before + 1
