"""The arm64 release under qemu-user, in one cluster with x86-64 nodes.

ARM64_DFS names a binary that scripts/release.sh has built. Without it, the tests build one.
"""

import os
import platform
import shutil

import pytest

from e2e.harness import MIB, provide, random_bytes, run, sh, write_random

from . import releases

pytestmark = [
    pytest.mark.slow,
    pytest.mark.seconds(3600),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="not an x86-64 machine"),
]

POLICIES = {"/replicated": ["--replicas", "3"], "/coded": ["--ec", "2+1", "--compress"]}


@pytest.fixture(scope="module")
def release():
    if "ARM64_DFS" in os.environ:
        return releases.make(DFS=os.environ["ARM64_DFS"])
    return releases.make("aarch64", PROFILE="demo")


@pytest.fixture(scope="module")
def emulated(release, tmp_path_factory):
    """A script that runs the arm64 binary."""
    provide("need_qemu_aarch64")
    script = tmp_path_factory.mktemp("arm64") / "dfs"
    # The default processor authenticates pointers, which is very slow to emulate.
    script.write_text(
        f'#!/bin/sh\nexec {shutil.which("qemu-aarch64")} -cpu neoverse-n1 {release.binary} "$@"\n'
    )
    script.chmod(0o755)
    return script


def test_the_release_is_for_arm64_kernels_of_any_page_size(release, emulated):
    assert release.tarball.name == f"dfs-{release.version}-aarch64-linux.tar.gz"
    assert run("dpkg-deb", "--field", release.package, "Architecture").stdout == "arm64\n"
    assert (
        "Page size: 65536" in run(emulated, "--version", env={"_RJEM_MALLOC_CONF": "stats_print:true"}).stderr
    )
    headers = run("readelf", "--program-headers", "--wide", release.binary).stdout.splitlines()
    assert {line.split()[-1] for line in headers if " LOAD " in line} == {"0x10000"}


def test_both_architectures_share_a_cluster_and_a_data_directory(emulated, new_cluster, tmp_path):
    cluster = new_cluster(nodes=2)
    native = cluster.binary
    # The launcher drops the native binary from the arguments. A starting node checks the codec's vectors.
    arm = cluster.add_node(launcher=["sh", "-c", f'exec {emulated} "$@"'])
    assert os.readlink(f"/proc/{arm.process.pid}/exe").endswith("qemu-aarch64")
    cluster.wait_until_healthy(300)

    # Inline, packed and coded sizes, text to compress, and a name with bytes that a signed char misorders.
    tree = tmp_path / "tree"
    for size in [0, 100, 100_000, *range(MIB + 1, MIB + 7)]:
        write_random(tree / f"größe-{size}", size)
    (tree / "gross").write_text(random_bytes(2 * MIB).hex())
    (tree / "link").symlink_to("gross")

    def compare(path, binary):
        cluster.dfs("get", "-r", path, tmp_path / "copy", binary=binary)
        sh("diff -r --no-dereference tree copy && rm -r copy", tmp_path)

    for directory, policy in POLICIES.items():
        cluster.dfs("mkdir", directory)
        cluster.dfs("policy", "set", directory, *policy)
        cluster.dfs("put", "-r", tree, f"{directory}/tree", binary=emulated)
        compare(f"{directory}/tree", native)
    assert cluster.dfs("ls", "/coded/tree", binary=emulated).stdout == cluster.dfs("ls", "/coded/tree").stdout
    bucket, body = cluster.bucket(), random_bytes(MIB)
    cluster.s3(arm.index).put_object(Bucket=bucket, Key="key", Body=body)
    assert cluster.s3().get_object(Bucket=bucket, Key="key", ChecksumMode="ENABLED")["Body"].read() == body
    cluster.wait_until_healthy(300)

    # Every commit and every coded chunk now needs the arm64 node, which first recovers from a crash.
    arm.kill()
    arm.start()
    cluster.nodes[0].kill()
    cluster.dfs("--timeout", "2m", "mv", "/coded/tree", "/coded/moved")
    for binary in [native, emulated]:
        compare("/coded/moved", binary)

    # Its disk moves to an x86-64 machine.
    assert arm.stop() == 0
    arm.launcher = []
    arm.start()
    compare("/coded/moved", native)
    cluster.nodes[0].start()
    cluster.wait_until_healthy(300)
    cluster.dfs("fsck")
