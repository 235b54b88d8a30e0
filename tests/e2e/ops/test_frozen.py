"""This build reads the data directories that releases have written, and keeps their metrics."""

import os
import re

import pytest

from e2e.harness import REPOSITORY, golden, until
from e2e.harness.receiver import Receiver

from . import frozen

ARCHIVES = sorted(frozen.DIRECTORY.glob("*.tar.zst"))


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda archive: archive.name)
def thawed(request):
    with frozen.thawed(os.environ["DFS"], request.param) as (cluster, recorded):
        yield cluster, recorded, request.param.name.removesuffix(".tar.zst")


def test_a_release_has_been_frozen():
    assert ARCHIVES, "scripts/freeze.sh writes one"


def test_everything_reads_as_it_was_written_and_can_still_be_changed(thawed):
    cluster, recorded, level = thawed
    assert list(frozen.differences(recorded, frozen.observe(cluster))) == []
    cluster.dfs("fsck")
    cluster.dfs("undelete", "/plain/removed")
    assert cluster.dfs("cat", "/plain/removed/file").stdout == frozen.content(70_000, 4)
    cluster.dfs("append", "-", "/coded/300000", input=b"more")
    assert cluster.dfs("cat", "/coded/300000").stdout == frozen.content(300_000, len("coded")) + b"more"
    cluster.dfs("put", "--overwrite", "-", "/limited/file", input=b"x", status=7)
    cluster.dfs("rm", "--version", "1", "/s3/locked/record", status=5)
    # It needs the CA's sealed key.
    cluster.login("new")
    status = cluster.json("upgrade", "status")
    assert {status["level"], *(node["level"] for node in status["nodes"])} == {level}


def test_the_chunk_disks_are_used_at_their_new_paths(thawed):
    cluster, *_ = thawed
    until(lambda: frozen.uses_all_disks(cluster), "each disk has chunks")


def test_the_names_of_a_hard_link_still_change_together(thawed):
    cluster, *_ = thawed
    cluster.dfs("chmod", "604", "/special/one")
    assert cluster.json("stat", "/special/two")["mode"] == "0604"


def test_the_volume_is_recognized_and_confines_its_host_until_it_is_detached(thawed):
    cluster, *_ = thawed
    host = ["--identity", cluster.dir / "volume.dfs"]
    cluster.dfs(*host, "put", "-", f"{frozen.VOLUME}/new", input=b"new")
    cluster.dfs(*host, "cat", "/plain/100", status=5)
    with frozen.csi_controller(cluster) as controller:
        assert frozen.create_volume(controller).volume_id == frozen.VOLUME
        controller.ControllerUnpublishVolume(volume_id=frozen.VOLUME)
    until(lambda: cluster.dfs(*host, "ls", frozen.VOLUME, status=None).returncode == 5, "the host is denied")


def test_the_subscription_delivers_the_event_that_was_waiting(thawed):
    cluster, *_ = thawed
    with Receiver(cluster, "hook") as receiver:
        assert {repr(event) for event in receiver.take(1)} == {"Put in/waiting"}


def labels_by_metric(text):
    histograms = set(re.findall(r"(?m)^# TYPE (\w+) histogram$", text))
    found = {}
    for name, labels in re.findall(r"(?m)^(\w+)(\{.*\})? ", text):
        family = name.rpartition("_")[0]
        names = re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', labels)
        found.setdefault(family if family in histograms else name, set()).update(set(names) - {"le"})
    return found


def test_the_exported_metrics_have_their_recorded_names_and_labels(thawed):
    cluster, *_ = thawed
    texts = [cluster.api("GET", "/metrics", node=node.index).body.decode() for node in cluster.nodes]
    found = labels_by_metric("\n".join(texts))
    assert "dfs_call_seconds" in found
    assert [name for name in found if not name.startswith(("dfs_", "process_"))] == []
    # Many metrics appear only after some event.
    others = [line for line in golden.read("metrics.txt") if line.split()[0] not in found]
    golden.compare("metrics.txt", others + [" ".join([name, *sorted(found[name])]) for name in found])


def test_each_recorded_metric_is_still_defined():
    sources = [path for path in (REPOSITORY / "src").rglob("*.rs") if "tests" not in path.parts[-3:]]
    texts = set(re.findall(r'"([a-z_{}]+)"', "".join(path.read_text() for path in sources)))

    def is_defined(name):
        # A name may consist of a registry's prefix and a rest, or end in a unit.
        splits = [(name[: it.start()], name[it.end() :]) for it in re.finditer("_", name)]
        return name in texts or any({a, b} <= texts or f"{a}_{{unit}}" in texts for a, b in splits)

    names = [line.split()[0].removesuffix("_total") for line in golden.read("metrics.txt")]
    assert [name for name in names if not is_defined(name)] == []
