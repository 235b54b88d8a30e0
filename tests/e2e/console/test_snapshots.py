"""Snapshots in the file browser."""

import pytest
from playwright.sync_api import expect


def test_a_file_is_restored_from_a_snapshot_without_losing_a_concurrent_write(cluster, console, directory):
    path = f"{directory}/f"
    cluster.dfs("put", "-", path, input=b"old")
    console.browse(directory)
    console.button("Snapshots").click()
    console.button("New snapshot").click()
    console.dialog.get_by_label("Name").fill("<b>50% #1")
    console.button("Create").click()
    console.dialog.get_by_role("link", name="<b>50% #1").click()
    expect(console.page.get_by_role("note")).to_contain_text("read-only")
    cluster.dfs("put", "--overwrite", "-", path, input=b"mistake")
    console.select("f")
    expect(console.details.get_by_label("Preview")).to_have_text("old")
    assert console.download("Download").path().read_bytes() == b"old"
    for name in ("Upload", "New directory", "Trash", "Rename", "Delete"):
        expect(console.button(name)).to_have_count(0)

    console.button("Restore").click()
    expect(console.dialog).to_contain_text("replaces version 2")
    cluster.dfs("put", "--overwrite", "-", path, input=b"theirs")
    console.button("Restore", console.dialog).click()
    expect(console.dialog).to_contain_text("replaces version 3")
    assert cluster.dfs("cat", path).stdout == b"theirs"
    console.button("Restore", console.dialog).click()
    expect(console.alert("Restored")).to_be_visible()
    assert cluster.dfs("cat", path).stdout == b"old"

    console.page.get_by_role("link", name="Go to the live directory").click()
    expect(console.button("Trash")).to_be_visible()
    console.button("Snapshots").click()
    console.button("Delete <b>50% #1").click()
    console.button("Delete", console.dialog).click()
    expect(console.dialog).to_contain_text("No snapshots")


@pytest.mark.slow
def test_a_deleted_file_is_found_in_a_snapshot_of_an_ancestor(cluster, open_console, directory):
    path = f"{directory}/sub/f"
    cluster.dfs("mkdir", f"{directory}/sub")
    cluster.dfs("put", "-", path, input=b"old")
    cluster.dfs("chmod", "600", path)
    cluster.dfs("snapshot", "create", directory, "monday")
    cluster.dfs("rm", "--purge", path)
    for flags, buttons in [(["--read-only"], 0), (["--actions", "all"], 1)]:
        console = open_console(cluster.nodes[0], cluster.key("--prefix", directory, *flags))
        console.browse(f"{directory}/sub")
        console.button("Snapshots").click()
        expect(console.dialog).to_contain_text("monday")
        expect(console.button("New snapshot")).to_have_count(buttons)
        console.dialog.get_by_role("link", name="monday").click()
        console.select("f")
        expect(console.button("Restore")).to_have_count(buttons)
    console.button("Restore").click()
    console.button("Restore", console.dialog).click()
    expect(console.alert("Restored")).to_be_visible()
    assert cluster.dfs("cat", path).stdout == b"old"
    assert int(cluster.json("stat", path)["mode"], 8) == 0o600
