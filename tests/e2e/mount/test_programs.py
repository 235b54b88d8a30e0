"""Real programs. Each works through one mount, and its result is checked through another."""

import json
import os
import stat
import sys

import pytest

from e2e.harness import MIB, REPOSITORY, random_bytes, run, sh

GIT = {
    "GIT_AUTHOR_NAME": "Ann",
    "GIT_AUTHOR_EMAIL": "ann@example.com",
    "GIT_COMMITTER_NAME": "Ann",
    "GIT_COMMITTER_EMAIL": "ann@example.com",
    "GIT_CONFIG_NOSYSTEM": "1",
}


def describe(top):
    """Returns what an archiving copy must keep of each entry below `top`, by relative path."""
    entries = {}
    for path in top.rglob("*"):
        status = path.lstat()
        entry = [oct(status.st_mode), status.st_uid, status.st_gid, status.st_mtime_ns]
        if stat.S_ISLNK(status.st_mode):
            entry.append(os.readlink(path))
        elif stat.S_ISREG(status.st_mode):
            entry += [status.st_size, hash(path.read_bytes())]
        entries[str(path.relative_to(top))] = entry
    return entries


def add_unusual_entries(top):
    (top / "empty directory").mkdir(0o700)
    (top / "empty").touch()
    (top / "größe ✓").write_text("a name that is not ASCII")
    (top / "read-only").write_bytes(random_bytes(300_000))
    (top / "read-only").chmod(0o444)
    (top / "link").symlink_to("empty")
    (top / "dangling").symlink_to("/no/such/file")
    os.mkfifo(top / "fifo")
    with (top / "sparse").open("wb") as file:
        file.seek(2 * MIB)
        file.write(b"between two holes")
        file.truncate(3 * MIB)
    os.utime(top / "empty", ns=(0, 1_234_567_890_123_456_789))
    if os.geteuid() == 0:
        os.chown(top / "read-only", 1234, 5678)


COPIES = {
    "tar": 'mkdir "$TO"; tar -c --sparse --format=posix . | tar -xp --numeric-owner -C "$TO"',
    "cp": 'cp -a . "$TO"',
    "rsync": 'rsync -a ./ "$TO"',
}


def test_tar_keeps_unusual_entries(a, b, tmp_path):
    add_unusual_entries(tmp_path)
    sh(COPIES["tar"], tmp_path, env={"TO": f"{a}/copy"})
    assert describe(b / "copy") == describe(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("program", COPIES)
def test_a_copy_of_a_real_tree_equals_it(cluster, remote, a, b, tmp_path, program):
    tree = tmp_path / "tree"
    tree.mkdir()
    run("cp", "-a", *(REPOSITORY / name for name in ["src", "docs", "scripts", "testdata"]), tree)
    add_unusual_entries(tree)
    (tree / "large").write_bytes(random_bytes(40 * MIB))
    expected = describe(tree)

    sh(COPIES[program], tree, env={"TO": f"{a}/copy"})
    assert describe(b / "copy") == expected
    assert describe(a / "copy") == expected
    assert sh(f"rsync -ain --delete ./* {b}/copy", tree) == ""
    # And back, so that the program reads from a mount.
    sh(COPIES[program], b / "copy", env={"TO": f"{tmp_path}/back"})
    assert describe(tmp_path / "back") == expected
    assert cluster.dfs("cat", f"{remote}/copy/large").stdout == random_bytes(40 * MIB)


@pytest.mark.slow
def test_git_commits_from_two_mounts(a, b):
    sh("git init -q --template= .; echo one >f; git add f; git commit -qm one", a, env=GIT)
    sh("echo two >>f; git commit -qam two", b, env=GIT)
    assert sh("git fsck --strict; git log --format=%s; cat f", a, env=GIT) == "two\none\none\ntwo\n"


@pytest.mark.slow
def test_git_clones_commits_and_collects_a_real_repository(a, b, new_mount):
    if not (REPOSITORY / ".git").exists():
        pytest.skip("the sources of dfs are not in a git repository")
    sh(f"git clone -q --no-local {REPOSITORY} clone", a, env=GIT)
    # Unlike `git status`, this does not forgive a file whose inode number or times have changed. Another
    # mount shows the ctime of the commit, and not the one that git has noted before the close.
    changed = "git -c core.trustCtime=false diff-files --name-only"
    assert sh(changed, b / "clone", env=GIT) == ""
    assert sh("git diff-files --name-only", a / "clone", env=GIT) == ""
    assert sh("git status --porcelain", b / "clone", env=GIT) == ""
    assert sh("git diff-files --name-only", new_mount().path / "clone", env=GIT) == ""

    script = """
        git checkout -q -b change
        git mv docs documents
        sed -i s/dfs/DFS/ README.md
        git commit -qam Change
        git checkout -q HEAD~20
        git checkout -q change
        git gc -q --prune=now
        git clone -q . ../second  # Tries hard links first.
        git rev-parse HEAD
    """
    head = sh(script, a / "clone", env=GIT)
    for clone in (b / "clone", b / "second"):
        sh("git fsck --full --strict", clone, env=GIT)
        assert sh("git rev-parse HEAD; git status --porcelain", clone, env=GIT) == head


# The compiler loads the macro as a shared library, and cargo runs the build script.
PACKAGE = {
    "Cargo.toml": """
        package = { name = "program", version = "0.1.0", edition = "2024" }
        dependencies.answer.path = "answer"
        [workspace]
    """,
    "build.rs": """fn main() {
        std::fs::write(std::env::var("OUT_DIR").unwrap() + "/word", "built").unwrap();
    }""",
    "src/main.rs": """fn main() {
        println!("{} {}", include_str!(concat!(env!("OUT_DIR"), "/word")), answer::answer!());
    }""",
    "answer/Cargo.toml": """
        package = { name = "answer", version = "0.1.0", edition = "2024" }
        lib.proc-macro = true
    """,
    "answer/src/lib.rs": """
        use proc_macro::TokenStream;
        #[proc_macro]
        pub fn answer(_: TokenStream) -> TokenStream { "41".parse().unwrap() }
    """,
}


@pytest.mark.slow
def test_cargo_builds_and_rebuilds_only_what_has_changed(a, b):
    for name, text in PACKAGE.items():
        (a / name).parent.mkdir(parents=True, exist_ok=True)
        (a / name).write_text(text)
    env = {name: value for name, value in os.environ.items() if name.startswith("RUSTUP_")}

    def build():
        """Returns whether cargo has compiled anything."""
        result = run("cargo", "build", "--offline", "--message-format=json", cwd=a, env=env)
        return not all(json.loads(line).get("fresh", True) for line in result.stdout.splitlines())

    assert build()
    assert run(b / "target/debug/program").stdout == "built 41\n"
    assert not build()
    sh("sed -i s/41/42/ answer/src/lib.rs", a)
    assert build()
    assert run(b / "target/debug/program").stdout == "built 42\n"


@pytest.mark.slow
def test_a_virtual_environment_is_made_and_used(a, b):
    run(sys.executable, "-m", "venv", a / "venv")
    run(a / "venv/bin/pip", "install", "--no-index", "--find-links", os.environ["WHEELS"], "pygments")
    highlight = ["-m", "pygments", "-l", "python", "-f", "html"]
    assert '<span class="k">pass</span>' in run(b / "venv/bin/python", *highlight, input="pass").stdout
    run(b / "venv/bin/python", "-m", "pip", "uninstall", "--yes", "pygments")
    assert "No module named" in run(a / "venv/bin/python", *highlight, status=1).stderr
