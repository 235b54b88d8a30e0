"""The verbs that need only a repository, its format, and S3 as its storage."""

import json
import os
import shutil
import stat
import sys

import pytest

from e2e.harness import REPOSITORY, Shell, keys_of, random_bytes, run

GOLDEN = REPOSITORY / "testdata/backup-1"
SCRIPT = REPOSITORY / "examples/backup/restore.py"


def backup(*args, status=0, env=None):
    """Runs `dfs --json backup ARGS` without an identity. Returns its last document, or else its error."""
    result = run(os.environ["DFS"], "--json", "backup", *args, status=status, env=env)
    return json.loads((result.stdout or result.stderr).splitlines()[-1])


def describe(top):
    def entry(path):
        info = path.lstat()
        content = os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
        return info.st_mode, info.st_mtime_ns, content

    return {str(path.relative_to(top)): entry(path) for path in top.rglob("*")}


@pytest.fixture
def repo(tmp_path):
    return shutil.copytree(GOLDEN / "plain", tmp_path / "repo")


@pytest.mark.parametrize("name, keys", [("plain", []), ("encrypted", [GOLDEN / "test.key"])])
def test_dfs_and_the_script_restore_the_golden_repository_alike(tmp_path, name, keys):
    backup("restore", *(f"--key-file={key}" for key in keys), GOLDEN / name, "latest", tmp_path / "dfs")
    run(sys.executable, SCRIPT, GOLDEN / name, "latest", tmp_path / "script", *keys)
    assert describe(tmp_path / "dfs") == describe(tmp_path / "script")
    run("sha256sum", "--check", GOLDEN / "SHA256SUMS", cwd=tmp_path / "script")


def test_the_script_restores_a_new_private_and_encrypted_repository(cluster, directory, tmp_path):
    tree = tmp_path / "tree"
    key = tmp_path / "key"
    repo = tmp_path / "repo"
    (tree / "empty").mkdir(parents=True)
    (tree / "random").write_bytes(random_bytes(300_000))
    (tree / 'a "näme"\n').write_text("text " * 1000)
    (tree / "link").symlink_to("random")
    cluster.dfs("put", "-ra", tree, directory)
    backup("keygen", key)
    cluster.dfs("backup", "create", "--key-file", key, directory, repo)
    backup("keygen", key, status=4)
    run(sys.executable, SCRIPT, repo, "latest", tmp_path / "out", key)
    assert describe(tmp_path / "out") == describe(tree)
    assert {stat.S_IMODE(path.stat().st_mode) for path in [key, repo, *repo.rglob("*")]} == {0o600, 0o700}


def test_ls_rm_and_prune(repo):
    [listed] = backup("ls", repo)["backups"]
    [entry] = backup("ls", repo, listed["id"][:4], "tree/hello.txt")["entries"]
    assert (entry["path"], entry["size"]) == ("/tree/hello.txt", 6)
    assert entry in backup("ls", repo, "latest", "/tree")["entries"]
    backup("ls", repo, "latest", "tree/link/x", status=3)
    backup("ls", repo / "missing", status=3)
    backup("ls", "s3:bucket", status=2)
    backup("rm", repo, "latest", "nothing", status=3)
    assert backup("prune", "--keep-last=0", repo)["removed"] == []
    for flags in [["--dry-run"], []]:
        assert backup("rm", *flags, repo, "latest")["removed"] == [listed["id"]]
    pack_bytes = sum(path.stat().st_size for path in repo.glob("packs/*"))
    for flags in [["--dry-run"], []]:
        assert backup("prune", *flags, repo)["freed_bytes"] == pack_bytes
    assert list(repo.glob("*/*")) == []


def test_a_repeated_rm_removes_what_an_interrupted_one_has_left(repo):
    [listed] = backup("ls", repo)["backups"]
    assert backup("rm", repo, "0" * 32, listed["id"], status=3)["removed"] == [listed["id"]]
    assert backup("ls", repo)["backups"] == []


def test_the_lock_of_another_machine_stays_until_it_is_unlocked(repo):
    (repo / "locks").mkdir(exist_ok=True)
    (repo / "locks/shared_elsewhere_0_0_0_0_2a_0_0_1").touch()
    backup("unlock", "--dry-run", repo)
    assert "process 42 on elsewhere" in backup("prune", repo, status=7)["error"]["message"]
    assert [lock["pid"] for lock in backup("unlock", repo)["removed"]] == [42]
    backup("prune", repo)


def test_a_fifo_in_place_of_a_pack_is_corruption(repo):
    pack = next(repo.glob("packs/*"))
    pack.unlink()
    os.mkfifo(pack)
    report = backup("verify", repo, status=8)
    assert report["damaged"] and report["corrupt_files"] == [f"packs/{pack.name}"]


def test_s3_over_tls_and_its_errors(tls_cluster, tmp_path):
    bucket = tls_cluster.bucket()
    s3 = tls_cluster.s3()
    repo = f"s3://{bucket}/a b+ä/"
    for path in (GOLDEN / "plain").rglob("*"):
        if path.is_file():
            s3.put_object(
                Bucket=bucket, Key=f"a b+ä/{path.relative_to(GOLDEN / 'plain')}", Body=path.read_bytes()
            )
    env = Shell(tls_cluster, tmp_path).env | {"SSL_CERT_FILE": ""}
    env["AWS_ENDPOINT_URL"] = env["AWS_ENDPOINT_URL"].replace("127.0.0.1", "localhost")
    assert backup("verify", repo, env=env)["ok"]
    for change, status, cause in [
        ({"AWS_CA_BUNDLE": ""}, 6, "certificate"),
        ({"AWS_CA_BUNDLE": "/dev/null"}, 2, "CA certificate"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, 5, "SignatureDoesNotMatch"),
        ({"AWS_ENDPOINT_URL": "localhost:1"}, 2, "not a URL"),
        ({"AWS_ENDPOINT_URL": "http://127.0.0.1:1"}, 6, "refused"),
    ]:
        assert cause in backup("ls", repo, env=env | change, status=status)["error"]["message"]
    assert "NoSuchBucket" in backup("ls", "s3://no-such-bucket", env=env, status=3)["error"]["message"]
    backup("ls", repo, status=5)
    backup("rm", repo, "latest", env=env)
    backup("prune", repo, env=env)
    assert keys_of(s3, bucket) == ["a b+ä/config"]
