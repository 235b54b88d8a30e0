"""This build reads the data directories and backups that releases have written, and keeps their names."""

import contextlib
import os
import re
import tomllib

import pytest

from e2e.harness import REPOSITORY, Key, golden, run, tls, until
from e2e.harness.receiver import Receiver

from . import frozen

ARCHIVES = sorted(frozen.DIRECTORY.glob("*.tar.zst"))
# These are exported only for a moment, or in a state that the test does not cause. Their labels are
# compared only if they happen to be there.
OCCASIONAL_METRICS = {
    "dfs_delegation_events_total",
    "dfs_health_check",
    "dfs_worker_last_error",
    "dfs_worker_progress_percent",
    "dfs_worker_queue_length",
}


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


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name)
def test_the_backup_restores_into_a_new_cluster(archive, new_cluster, tmp_path):
    recorded = frozen.unpack(frozen.BACKUPS / archive.name, tmp_path)
    cluster = new_cluster()
    cluster.dfs("key", "rm", cluster.admin_key.access_key)
    flags = ["--archive", "--accounts", "--keys", "--key-file", tmp_path / "key"]
    cluster.dfs("backup", "restore", *flags, tmp_path / "repository", "latest", "dfs:/")
    cluster.admin_key = Key(*recorded["key"])
    until(lambda: cluster.raw("GET", "/objects").status == 200, "the restored key works")
    assert list(frozen.differences(recorded["seen"], frozen.observe_backed_up(cluster))) == []


def test_the_nodes_export_the_recorded_metrics_with_their_labels(thawed, tmp_path):
    cluster, *_ = thawed
    # Many metrics appear only after some event.
    cluster.dfs("backup", "create", "/home", tmp_path / "repository")
    cluster.dfs("mirror", "--to", cluster.env["DFS_IDENTITY"], "/home", "/mirrored")
    cluster.dfs("stat", "--read", "stale", "/home")
    cluster.dfs("stat", "/missing", status=3)
    cluster.dfs("scrub", "--now")
    recorded = {line.split()[0]: line for line in golden.read("metrics.txt")}
    found = {}

    def missing():
        texts = [cluster.api("GET", "/metrics", node=node.index).body.decode() for node in cluster.nodes]
        found.update((line.split()[0], line) for line in golden.metric_lines("\n".join(texts)))
        return recorded.keys() - found.keys() - OCCASIONAL_METRICS

    # The comparison below names those that do not appear.
    with contextlib.suppress(AssertionError):
        until(lambda: not missing(), "the metrics appear")
    assert [name for name in found if not name.startswith(("dfs_", "process_"))] == []
    absent = [recorded[name] for name in OCCASIONAL_METRICS - found.keys()]
    golden.compare("metrics.txt", [*found.values(), *absent])


def test_each_occasional_metric_is_still_defined():
    sources = [path for path in (REPOSITORY / "src").rglob("*.rs") if "tests" not in path.parts[-3:]]
    texts = set(re.findall(r'"([a-z_{}]+)"', "".join(path.read_text() for path in sources)))

    def is_defined(name):
        # A name may consist of a registry's prefix and a rest, or end in a unit.
        splits = [(name[: it.start()], name[it.end() :]) for it in re.finditer("_", name)]
        return name in texts or any({a, b} <= texts or f"{a}_{{unit}}" in texts for a, b in splits)

    assert [name for name in OCCASIONAL_METRICS if not is_defined(name.removesuffix("_total"))] == []


def test_the_command_line_keeps_its_verbs_flags_and_exit_statuses():
    # A test of dfs-cmd keeps this part of the page equal to the program.
    page = (REPOSITORY / "docs/reference/cli.md").read_text().partition("<!-- The rest is generated")[2]
    verb = "dfs"
    lines = {verb}
    for row in page.splitlines():
        if heading := re.fullmatch(r"#{3,} (dfs .*)", row):
            verb = heading[1]
            lines.add(verb)
        elif flag := re.match(r"\| `(?:(-\w), )?(-[\w-]+)( <)?", row):
            short, name, value = flag.groups()
            lines.add(f"{verb} {name} VALUE" if value else f"{verb} {name}")
            if short:
                lines.add(f"{verb} {short} is {name}")
        elif status := re.match(r"\| (\d+) \|(.*?)\|", row):
            lines |= {f"exit {status[1]} {code}".strip() for code in ["", *re.findall(r"\w+", status[2])]}
    golden.compare("command-line.txt", lines)


def test_the_cluster_keeps_its_settings_and_their_units(thawed):
    cluster, *_ = thawed
    settings = cluster.json("config", "get")["settings"]
    golden.compare("cluster-settings.txt", [f"{it['key']} {it['unit']}" for it in settings])


def test_a_settings_file_with_every_key_is_accepted(tmp_path):
    file = golden.DIRECTORY / "settings.toml"
    # The check reads these two files. The variables override the keys, which are still parsed.
    tls.new_authority(tmp_path)
    env = dict(zip(["DFS_TLS_CERT", "DFS_TLS_KEY"], tls.new_server_certificate(tmp_path)))
    run(os.environ["DFS"], "config", "check", file, env=env)
    keys = {key for table in tomllib.loads(file.read_text()).values() for key in table}
    page = (REPOSITORY / "docs/reference/settings.md").read_text()
    assert keys == set(re.findall(r"(?m)^\| `(\w+)` \| `DFS_", page)), f"add each new key to {file}"
