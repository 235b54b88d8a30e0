"""A directory's redundancy and compression through every interface, and `dfs policy apply`."""

import contextlib
import json
import os

import pytest
from botocore import UNSIGNED

from e2e.harness import (
    MIB,
    Cluster,
    Mount,
    copy_file_range,
    opened,
    random_bytes,
    run,
    until,
    why_no_fuse,
    write_random,
)

# A small file is embedded in its request, and gets two replicas.
LARGE, SMALL = MIB + 5, 100_000
CODED = ["--ec", "2+1"]
SCRATCH = ["--replicas", "1", "--allow-lower-tolerance"]


@pytest.fixture(scope="module")
def cluster():
    """Not the shared cluster, because a single replica changes what its status says."""
    with Cluster(os.environ["DFS"]) as cluster:
        cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
        cluster.start()
        yield cluster


def make(cluster, directory, flags):
    cluster.dfs("mkdir", "-p", directory)
    cluster.dfs("policy", "set", directory, *flags)


def put(cluster, path, size=LARGE):
    data = os.urandom(size)
    cluster.dfs("put", "--overwrite", "-", path, input=data)
    return data


def check(cluster, path, data, *redundancies):
    """Checks the content of a file, and the redundancies that its chunks have."""
    assert cluster.api("GET", f"/v1/files{path}").body == data, path
    assert {chunk["redundancy"] for chunk in cluster.json("ring", "locate", path)} == set(redundancies), path


def apply(cluster, *args):
    report = cluster.json("policy", "apply", *args)
    return {key: count for key, count in report.items() if count and key not in ("path", "bytes")}


def test_a_policy_must_fit_the_cluster_and_the_user(cluster):
    ann = cluster.login("ann")
    cluster.dfs("mkdir", "/ann")
    cluster.dfs("chown", "ann", "/ann")
    for flags in ["--ec 4+2 --allow-lower-tolerance", "--replicas 4", "--replicas 1"]:
        cluster.dfs("policy", "set", "/ann", *flags.split(), status=4)
    cluster.dfs(*ann, "policy", "set", "/ann", *CODED, status=5)
    cluster.dfs(*ann, "policy", "set", "/ann", "--compress")
    data = os.urandom(LARGE)
    cluster.dfs(*ann, "put", "-", "/ann/own", input=data)
    cluster.dfs(*ann, "chmod", "444", "/ann/own")
    put(cluster, "/ann/foreign")
    cluster.dfs("policy", "set", "/ann", *CODED)
    cluster.dfs(*ann, "policy", "set", "/ann", "--reset", status=5)
    policy = cluster.json("policy", "get", "/ann/own")["policy"]
    assert policy["redundancy"] == {"value": "2+1", "from": "/ann"}
    assert policy["compression"] == {"value": "zstd", "from": "/ann"}
    assert apply(cluster, *ann, "/ann") == {"rewritten": 1, "skipped": 1}
    check(cluster, "/ann/own", data, "2+1")
    assert b"too small" in cluster.dfs("policy", "set", "/ann", "--chunk-size", "64KiB").stderr


def test_commands_obey_an_inherited_policy(cluster, tmp_path):
    cluster.dfs("mkdir", "-p", "/cli/d")
    cluster.dfs("shard", "split", "/cli/d")
    cluster.dfs("policy", "set", "/cli", *CODED)
    large, small = write_random(tmp_path / "large", LARGE), write_random(tmp_path / "small", SMALL)
    cluster.dfs("put", "-r", tmp_path, "/cli/d/tree")
    cluster.dfs("sync", tmp_path, "dfs:/cli/d/sync")
    cluster.dfs("append", large, "/cli/d/append")
    batch = {"op": "put", "path": "/cli/d/batch", "from": str(large)}
    cluster.dfs("batch", "-", input=json.dumps(batch).encode())
    assert cluster.json("put", large, "/cli/d/put")["sent_bytes"] == 0
    for name in ["tree/large", "sync/large", "append", "batch", "put"]:
        check(cluster, f"/cli/d/{name}", large.read_bytes(), "2+1")
    check(cluster, "/cli/d/tree/small", small.read_bytes(), "2x")

    assert b"policy apply" in cluster.dfs("mv", "/cli/d", "/moved").stderr
    assert cluster.json("put", large, "/moved/new")["sent_bytes"] == LARGE
    check(cluster, "/moved/new", large.read_bytes(), "3x")
    assert cluster.dfs("mv", "/moved", "/cli/d").stderr == b""
    check(cluster, "/cli/d/pipe", put(cluster, "/cli/d/pipe"), "2+1")


def test_a_copy_has_the_redundancy_of_a_bucket_that_its_user_cannot_see(cluster):
    make(cluster, "/s3/drop", CODED)
    make(cluster, "/s3/drop/from", SCRATCH)
    data = put(cluster, "/s3/drop/from/k")
    cluster.dfs("config", "set", "--yes", "s3_public_writes", "yes")
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::drop/*"}
    cluster.s3().put_bucket_policy(Bucket="drop", Policy=json.dumps({"Statement": [allow]}))
    cluster.s3(signature_version=UNSIGNED).copy_object(Bucket="drop", Key="k", CopySource="drop/from/k")
    check(cluster, "/s3/drop/k", data, "2+1")


def test_a_copy_rewrites_only_weaker_chunks(cluster):
    make(cluster, "/scratch", SCRATCH)
    make(cluster, "/copies", CODED)
    large, small = put(cluster, "/scratch/large"), put(cluster, "/scratch/small", SMALL)
    strong = put(cluster, "/strong")
    cluster.dfs("cp", "-r", "-a", "/scratch", "/copies/tree")
    cluster.dfs("snapshot", "create", "/scratch", "s")
    cluster.dfs("snapshot", "clone", "/scratch", "s", "/copies/clone")
    for tree in ["tree", "clone"]:
        check(cluster, f"/copies/{tree}/large", large, "2+1")
        check(cluster, f"/copies/{tree}/small", small, "2x")
    cluster.dfs("concat", "/scratch/small", "/scratch/large", "/strong", "/scratch/large", "/copies/all")
    check(cluster, "/copies/all", small + large + strong + large, "2x", "2+1", "3x")
    copy = {"op": "cp", "from": "/scratch/large", "to": "/batch-copy"}
    assert cluster.api("POST", "/v1/batch", {"operations": [copy]}).status == 200
    check(cluster, "/batch-copy", large, "3x")


@pytest.mark.slow
def test_a_snapshot_keeps_its_redundancy_and_its_clone_gets_the_stronger_one(cluster):
    make(cluster, "/raised", CODED)
    data = put(cluster, "/raised/f")
    cluster.dfs("snapshot", "create", "/raised", "s")
    make(cluster, "/raised", ["--replicas", "3"])
    assert apply(cluster, "/raised")["rewritten"] == 1
    check(cluster, "/raised/.snap/s/f", data, "2+1")
    cluster.dfs("snapshot", "clone", "/raised", "s", "/raised/clone")
    check(cluster, "/raised/clone/f", data, "3x")


def test_gateways_obey_the_policy(cluster, s3, bucket):
    root = f"/s3/{bucket}"
    make(cluster, root, CODED)
    make(cluster, f"{root}/scratch", SCRATCH)
    data = put(cluster, f"{root}/scratch/f")
    source = f"{bucket}/scratch/f"
    s3.copy_object(Bucket=bucket, Key="new/dir/copy", CopySource=source)
    s3.put_object(Bucket=bucket, Key="put", Body=data)
    assert cluster.api("PUT", f"/v1/files{root}/http", data, node=1).status == 201
    for name in ["new/dir/copy", "put", "http"]:
        check(cluster, f"{root}/{name}", data, "2+1")

    key = {"Bucket": bucket, "Key": "parts"}
    upload = key | {"UploadId": s3.create_multipart_upload(**key)["UploadId"]}
    first = s3.upload_part(**upload, PartNumber=1, Body=5 * data)
    second = s3.upload_part_copy(**upload, PartNumber=2, CopySource=source)["CopyPartResult"]
    parts = [{"PartNumber": 1, "ETag": first["ETag"]}, {"PartNumber": 2, "ETag": second["ETag"]}]
    etag = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"]
    check(cluster, f"{root}/parts", 6 * data, "2+1")
    make(cluster, root, ["--replicas", "2"])
    assert apply(cluster, f"{root}/parts") == {"rewritten": 1}
    assert s3.head_object(**key)["ETag"] == etag


def test_a_mount_obeys_the_policy_and_writes_on_during_a_rewrite(cluster):
    if reason := why_no_fuse():
        pytest.skip(reason)
    make(cluster, "/mount", CODED)
    make(cluster, "/mount/scratch", SCRATCH)
    data = put(cluster, "/mount/scratch/f")
    with contextlib.closing(Mount(cluster, "/mount")) as mount:
        mount.start()
        with (mount.path / "scratch/f").open("rb") as source, (mount.path / "f").open("wb") as target:
            assert copy_file_range(source.fileno(), target.fileno(), LARGE) == LARGE
        with (mount.path / "f").open("ab") as file:
            file.write(data[::-1])
        data += data[::-1]
        check(cluster, "/mount/f", data, "2+1")
        with opened(mount.path / "f", os.O_RDWR) as fd:
            os.pwrite(fd, b"one", 0)
            os.fsync(fd)
            check(cluster, "/mount/f", b"one" + data[3:], "2+1", "2x")
            os.pwrite(fd, b"two", 3)
            os.ftruncate(fd, LARGE + 9)
            cluster.dfs("policy", "set", "/mount", "--reset")
            assert apply(cluster, "/mount/f")["rewritten"] == 1
        check(cluster, "/mount/f", b"onetwo" + data[6 : LARGE + 9], "3x")


def test_the_short_commits_of_a_mount_end_up_coded(cluster):
    if reason := why_no_fuse():
        pytest.skip(reason)
    make(cluster, "/slow", CODED)
    data = os.urandom(140_000)
    with contextlib.closing(Mount(cluster, "/slow")) as mount:
        mount.start()
        with (mount.path / "f").open("wb", buffering=0) as file:
            for start in range(0, len(data), 20_000):
                file.write(data[start : start + 20_000])
                os.fsync(file.fileno())
    check(cluster, "/slow/f", data, "2+1")


def test_a_cold_object_keeps_its_etag_and_its_version(cluster, s3, bucket):
    root, key = f"/s3/{bucket}", {"Bucket": bucket, "Key": "k"}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    make(cluster, root, [*CODED, "--after", "1s"])
    data = os.urandom(LARGE)
    before = s3.put_object(**key, Body=data)
    until(lambda: cluster.json("policy", "get", root)["conversion"]["total_converted"], "it is converted")
    check(cluster, f"{root}/k", data, "2+1")
    after = s3.head_object(**key)
    assert (after["ETag"], after["VersionId"]) == (before["ETag"], before["VersionId"])
    make(cluster, root, CODED)
    assert "conversion" not in cluster.json("policy", "get", root)


def test_apply_converts_files_and_changes_nothing_else(cluster, tmp_path):
    def entries():
        changing = dict.fromkeys(["etag", "version", "chunks"])
        return [entry | changing for entry in cluster.json("ls", "-l", "/apply")["entries"]]

    make(cluster, "/apply", ["--chunk-size", "64KiB"])
    pieces = put(cluster, "/apply/pieces")
    make(cluster, "/apply", ["--reset", "--max-versions", "1"])
    old, new = put(cluster, "/apply/versions"), put(cluster, "/apply/versions")
    small = put(cluster, "/apply/small", SMALL)
    put(cluster, "/apply/inline", 10)
    sparse = write_random(tmp_path / "sparse", 2 * MIB)
    os.truncate(sparse, 4 * MIB)
    os.utime(sparse, (0, 0))
    cluster.dfs("put", sparse, "/apply/")
    make(cluster, "/apply", CODED)
    before = entries()

    assert apply(cluster, "--dry-run", "/apply") == {"rewritten": 4, "unchanged": 1, "old_versions": 1}
    assert apply(cluster, "--older", "1d", "/apply") == {"rewritten": 1, "unchanged": 1, "skipped": 3}
    token = cluster.json("lock", "/apply/versions")["token"]
    assert apply(cluster, "/apply") == {"rewritten": 2, "unchanged": 2, "skipped": 1}
    cluster.dfs("unlock", "/apply/versions", "--token", token)
    cluster.dfs("snapshot", "create", "/apply", "before")
    assert apply(cluster, "/apply") == {"rewritten": 1, "unchanged": 4, "old_versions": 1, "snapshots": 1}
    assert apply(cluster, "/apply") == {"unchanged": 5}

    assert entries() == before
    assert cluster.dfs("snapshot", "diff", "/apply", "before").stdout == b""
    for name, data in [("pieces", pieces), ("versions", new), ("sparse", sparse.read_bytes())]:
        check(cluster, f"/apply/{name}", data, "2+1")
    check(cluster, "/apply/small", small, "2x")
    assert cluster.dfs("cat", "/apply/.snap/before/versions").stdout == new
    assert cluster.dfs("cat", "--version", "1", "/apply/versions").stdout == old
    cluster.dfs("fsck", "/apply")


def test_apply_compresses_stored_files_once(cluster):
    cluster.dfs("mkdir", "/logs")
    for size in [LARGE, 2 * SMALL]:
        cluster.dfs("put", "-", f"/logs/{size}", input=b"x" * size)
    make(cluster, "/logs", ["--compress"])
    assert apply(cluster, "/logs") == {"unchanged": 2}
    assert apply(cluster, "--compress", "/logs") == {"rewritten": 2}
    assert apply(cluster, "--compress", "/logs") == {"unchanged": 2}
    until(lambda: cluster.json("df")["compression_saved"] > 3 * (LARGE + SMALL), "both files are compressed")
    check(cluster, f"/logs/{LARGE}", b"x" * LARGE, "3x")


@pytest.mark.slow
def test_backups_and_mirrors_carry_the_policy_where_it_fits(cluster, new_cluster, tmp_path):
    single = new_cluster(nodes=1)
    mirror = ["mirror", "--to", single.nodes[0].data / "admin.dfs", "/site", "/mirror"]
    repository = tmp_path / "repository"
    cluster.dfs("mkdir", "-p", "/site/d")
    data = put(cluster, "/site/d/f")
    cluster.dfs(*mirror)
    cluster.dfs("backup", "create", "/site", repository)

    make(cluster, "/site/d", [*CODED, "--compress"])
    assert apply(cluster, "/site")["rewritten"] == 1
    cluster.dfs("cp", "/site/d/f", "/site/d/copy")
    run = cluster.json(*mirror)
    assert (run["sent_bytes"], run["not_kept"]["policies"]) == (0, 1)
    check(single, "/mirror/d/copy", data, "3x")
    # A rewrite in the target is not a foreign change.
    assert apply(single, "--compress", "/mirror")["rewritten"] == 2
    cluster.dfs(*mirror)
    cluster.dfs("backup", "create", "/site", repository)
    assert sum(path.stat().st_size for path in repository.glob("packs/**/*")) < LARGE + SMALL

    for target, redundancy in [(cluster, "2+1"), (single, "3x")]:
        output = target.dfs("backup", "restore", "-a", repository, "latest", "dfs:/restored").stdout
        assert (b"not kept: 1 policy" in output) == (target is single)
        check(target, "/restored/d/f", data, redundancy)


@pytest.fixture
def small_cluster():
    """Three nodes, each with its chunks on a tmpfs of 24 MiB."""
    with Cluster(os.environ["DFS"]) as cluster, contextlib.ExitStack() as mounts:
        cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
        for index in range(3):
            disk = cluster.dir / f"disk{index}"
            disk.mkdir()
            if run("mount", "-t", "tmpfs", "-o", "size=24m", "chunks", disk, status=None).returncode != 0:
                pytest.skip("cannot mount a tmpfs")
            mounts.callback(run, "umount", "--lazy", disk)
            cluster.add_node(args=["--chunks", disk / "chunks", "--capacity", "1GiB"])
        cluster.wait_until_healthy()
        yield cluster


@pytest.mark.slow
@pytest.mark.root
def test_full_survivors_exchange_their_fragments_when_a_larger_node_replaces_one(small_cluster):
    cluster, files = small_cluster, {}
    make(cluster, "/full", CODED)
    # One at a time and of one size, so that the space of an old fragment suffices for a new one.
    for number in range(60):
        path, data = f"/full/{number}", random_bytes(MIB, number)
        result = cluster.dfs("put", "--ack", "all", "-", path, input=data, status=None)
        if result.returncode != 0:
            break
        files[path] = data
    assert result.returncode == 9, result.stderr

    *survivors, lost = cluster.nodes
    lost.kill()
    # An equal node would leave all other fragments where they are.
    cluster.add_node(args=["--capacity", "4GiB"])
    remove = ["node", "remove", lost.id, "--force"]
    until(lambda: cluster.dfs(*remove, status=None).returncode == 0, "the node is removed", interval=1)

    def is_restored(status):
        full = [check["subject"] for check in status["checks"] if check["code"] == "disk_full"]
        # Writes survive no failure, because only one node has space.
        stored = {row["redundancy"]: row["failures_tolerated"] for row in status["by_redundancy"]}
        # The last fragments stay swapped if neither node has space to go first.
        others = {check["code"] for check in status["checks"]} - {"disk_full", "misplaced", "writes_rejected"}
        return len(full) == 2 and not others and stored["2+1"] == 1

    # An old fragment stays for a minute after its last use.
    cluster.wait_for_status(is_restored, "only the two full disks are reported", seconds=300)
    copied = {report["node"]: report["copied"] for report in cluster.json("repair")}
    assert all(copied[node.id] for node in survivors), "the ring gave a survivor no other fragment"
    cluster.dfs("fsck", "/")
    for node in cluster.running:
        node.kill()
        assert cluster.dfs("cat", *files).stdout == b"".join(files.values()), f"without node {node.id}"
        node.start()
        cluster.wait_for_status(is_restored, f"node {node.id} is back")
