"""The file browser."""

import pytest
from playwright.sync_api import expect

from e2e.harness import MIB, random_bytes, until


def content(cluster, path):
    return cluster.dfs("cat", path).stdout


def test_an_upload_replaces_a_file_only_when_asked_and_a_version_is_restored(cluster, console, directory):
    path = f"{directory}/notes.txt"
    console.browse(directory)
    console.upload("notes.txt", b"first")
    console.select("notes.txt")
    preview = console.details.get_by_label("Preview")
    expect(preview).to_have_text("first")
    console.upload("notes.txt", b"second")
    expect(console.uploads).to_contain_text("A file with this name exists")
    assert content(cluster, path) == b"first"
    console.button("Replace").click()
    expect(preview).to_have_text("second")
    assert console.download("Download version 1").path().read_bytes() == b"first"
    console.button("Restore version 1").click()
    expect(console.details).to_contain_text("Version 3")
    expect(preview).to_have_text("first")
    assert content(cluster, path) == b"first"


@pytest.mark.slow
def test_replacing_does_not_overwrite_a_version_that_came_after_the_question(cluster, console, directory):
    url = f"/v1/files{directory}/f"
    etag = cluster.api("PUT", url, b"old").headers["etag"]
    console.browse(directory)
    console.upload("f", b"mine")
    expect(console.button("Replace")).to_be_visible()
    assert cluster.api("PUT", url, b"theirs", {"if-match": etag}).status == 200
    with console.page.expect_response(f"**/v1/entries{directory}/f"):
        console.button("Replace").click()
    console.button("Skip", console.uploads.locator(".exists")).click()
    expect(console.uploads).to_contain_text("1 skipped")
    assert content(cluster, f"{directory}/f") == b"theirs"


@pytest.mark.slow
def test_a_dropped_tree_is_uploaded_and_downloads_unchanged(cluster, console, directory, tmp_path):
    large, name = random_bytes(20 * MIB), "größe 100% #1?.bin"
    (tmp_path / name).write_bytes(large)
    (tmp_path / "tree/empty").mkdir(parents=True)
    (tmp_path / "tree/many").mkdir()
    # A browser reads a directory in parts of 100 entries.
    for number in range(120):
        (tmp_path / f"tree/many/{number}").write_text(str(number))
    console.browse(directory)
    console.drop(tmp_path / name, tmp_path / "tree")
    expect(console.uploads).to_contain_text("121 files uploaded")
    assert cluster.json("stat", f"{directory}/tree/empty")["kind"] == "dir"
    assert content(cluster, f"{directory}/tree/many/119") == b"119"
    console.select(name)
    download = console.download("Download")
    assert download.path().read_bytes() == large
    assert download.suggested_filename.startswith("größe 100% #1")
    assert cluster.admin_key.secret_key not in download.url


def test_a_file_is_renamed_deleted_and_undeleted(cluster, console, directory):
    for name in ("a", "b"):
        cluster.dfs("put", "-", f"{directory}/{name}", input=name.encode())
    console.browse(directory)
    console.select("a")
    console.button("Rename").click()
    console.dialog.get_by_label("New name").fill("b")
    console.button("Rename", console.dialog).click()
    expect(console.dialog.get_by_role("alert")).to_contain_text("exists")
    console.dialog.get_by_label("New name").fill("c")
    console.button("Rename", console.dialog).click()
    expect(console.names).to_have_text(["b", "c"])
    console.select("c")
    console.button("Delete").click()
    console.button("Delete", console.dialog).click()
    expect(console.names).to_have_text(["b"])
    console.button("Trash").click()
    console.button("Undelete c").click()
    expect(console.dialog).to_contain_text("is empty")
    console.button("Close").click()
    expect(console.names).to_have_text(["b", "c"])
    assert content(cluster, f"{directory}/c") == b"a"


def test_sorting_covers_the_pages_that_are_not_on_the_screen(cluster, console, directory):
    puts = [{"op": "put", "path": f"{directory}/f{number:04}", "data": ""} for number in range(1_200)]
    assert cluster.api("POST", "/v1/batch", {"operations": puts}).status == 200
    cluster.dfs("put", "-", f"{directory}/large", input=b"12345")
    cluster.dfs("put", "-", f"{directory}/g-newest", input=b"1")
    console.browse(directory)
    for column, first in [("size", "large"), ("modified", "g-newest"), ("name", "f0000"), ("name", "large")]:
        console.button(f"Sort by {column}").click()
        expect(console.names.first).to_have_text(first)


def test_selected_entries_are_downloaded_and_deleted_unless_they_have_changed(cluster, console, directory):
    for name in "abcd":
        cluster.dfs("put", "-", f"{directory}/{name}", input=name.encode())
    cluster.dfs("mkdir", "-p", f"{directory}/e/below")
    console.browse(directory)
    selection = console.page.get_by_role("group", name="Selection")
    console.page.get_by_label("Select b").click()
    console.page.get_by_label("Select e").click(modifiers=["Shift"])
    expect(selection).to_contain_text("4 selected")
    downloads = []
    console.page.on("download", lambda download: downloads.append(download))
    with console.page.expect_download(lambda _: len(downloads) == 3):
        console.button("Download 3 files").click()
    assert sorted(it.path().read_bytes() for it in downloads) == [b"b", b"c", b"d"]

    console.button("Delete selected").click()
    expect(console.dialog).to_contain_text("e and everything in it")
    cluster.dfs("put", "--overwrite", "-", f"{directory}/c", input=b"changed")
    console.button("Delete", console.dialog).click()
    expect(console.alert("1 entry was not deleted")).to_be_visible()
    console.button("Cancel").click()
    expect(console.names).to_have_text(["a", "c"])
    expect(selection).to_contain_text("1 selected")

    console.list.press("Control+a")
    expect(selection).to_contain_text("2 selected")
    console.list.press("Delete")
    console.button("Delete", console.dialog).click()
    expect(console.page.get_by_text("This directory is empty")).to_be_visible()


@pytest.mark.slow
def test_the_list_follows_the_changes_of_other_clients(cluster, console, directory):
    console.browse(directory)
    cluster.dfs("put", "-", f"{directory}/new", input=b"x")
    expect(console.names).to_have_text(["new"])
    cluster.dfs("mv", f"{directory}/new", f"{directory}/moved")
    expect(console.names).to_have_text(["moved"])
    cluster.dfs("rm", "-r", directory)
    expect(console.alert("Cannot list this directory")).to_be_visible()
    cluster.dfs("mkdir", "-p", f"{directory}/again")
    expect(console.names).to_have_text(["again"])


@pytest.mark.slow
def test_100000_entries_are_paged_and_few_are_elements(cluster, console, directory):
    names = [f"f{number:06}" for number in range(100_000)]
    for start in range(0, len(names), 5_000):
        puts = [{"op": "put", "path": f"{directory}/{it}", "data": ""} for it in names[start : start + 5_000]]
        assert cluster.api("POST", "/v1/batch", {"operations": puts}).status == 200

    def listings():
        return sum("/v1/dirs/" in url for url in console.requests)

    console.browse(directory)
    expect(console.names.first).to_have_text(names[0])
    assert listings() <= 2
    expect(console.page.get_by_text("500 entries so far")).to_be_visible()

    def is_at_the_end():
        console.list.press("End")
        return console.names.last.inner_text() == names[-1]

    until(is_at_the_end, "the list is scrolled to its end", seconds=300)
    expect(console.page.get_by_text("100,000 entries", exact=True)).to_be_visible()
    assert console.page.locator("*").count() < 1_000

    # A change reloads only its own page.
    before = listings()
    cluster.dfs("rm", f"{directory}/{names[0]}", f"{directory}/{names[-1]}")
    expect(console.names.last).to_have_text(names[-2])
    assert listings() - before <= 2
    console.list.press("Home")
    expect(console.names.first).to_have_text(names[1])

    console.page.get_by_label("Name starts with").fill("f07770")
    expect(console.names).to_have_text(names[77_700:77_710])
