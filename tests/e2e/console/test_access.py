"""Signing in, what each kind of key sees, and managing keys."""

import pytest
from playwright.sync_api import expect

from e2e.harness import Key

pytestmark = pytest.mark.slow


def views(console):
    return console.page.get_by_role("navigation", name="Views").get_by_role("link")


def test_a_wrong_key_is_told_so_and_a_right_one_lasts_until_signing_out(cluster, open_console):
    console, key = open_console(cluster.nodes[0]), cluster.admin_key
    for wrong in (Key(key.access_key, "wrong"), Key("UNKNOWN", key.secret_key), Key("ключ", "x")):
        console.page.reload()
        console.submit_key(wrong)
        expect(console.alert("The access key or its secret is wrong")).to_be_visible()
    console.sign_in(key)
    console.page.reload()
    console.button("Sign out").click()
    expect(console.button("Sign in")).to_be_visible()
    assert console.page.evaluate("JSON.stringify(sessionStorage)") == "{}"
    assert console.page.context.storage_state() == {"cookies": [], "origins": []}
    assert not any(key.secret_key in url for url in console.requests)


def test_a_removed_key_ends_an_idle_session(cluster, open_console):
    key = cluster.key(user="leaver")
    console = open_console(cluster.nodes[0], key)
    console.go("Keys")
    cluster.dfs("key", "rm", key.access_key)
    expect(console.alert("Your access key or session was removed or has expired")).to_be_visible()
    console.submit_key(key)
    expect(console.alert("the key was removed")).to_be_visible()


def test_an_ordinary_user_starts_at_home_and_sees_only_own_keys(cluster, open_console, directory):
    cluster.dfs("user", "add", "alice", "--home")
    cluster.dfs("chmod", "700", directory)
    key = cluster.key(user="alice")
    console = open_console(cluster.nodes[0], key)
    expect(views(console)).to_have_text(["Files", "Buckets", "Policies", "Quotas", "Backups", "Keys"])
    expect(console.page).to_have_url(f"{console.origin}/#/files/home/alice")
    expect(console.page.get_by_text("This directory is empty")).to_be_visible()
    console.page.goto(f"{console.origin}/#/files{directory}")
    expect(console.alert("Cannot list this directory")).to_be_visible()
    console.go("Keys")
    expect(console.page.locator("tbody code")).to_have_text([key.access_key])
    console.page.goto(f"{console.origin}/#/nodes")
    expect(console.page.get_by_role("heading", level=1)).to_have_text("Files")
    assert not any("/v1/status" in url for url in console.requests)


def test_a_read_only_key_with_a_prefix_only_reads_its_directory(cluster, open_console, directory):
    cluster.dfs("put", "-", f"{directory}/report", input=b"figures")
    console = open_console(cluster.nodes[0], cluster.key("--prefix", directory, "--read-only"))
    expect(views(console)).to_have_text(["Files", "Buckets", "Policies", "Quotas", "Backups", "Keys"])
    console.select("report")
    expect(console.details.get_by_label("Preview")).to_have_text("figures")
    expect(console.page.get_by_role("navigation", name="Path")).to_have_text(directory)
    for action in ("Upload", "New directory", "Rename", "Delete"):
        expect(console.button(action)).to_have_count(0)
    console.go("Keys")
    expect(console.page.get_by_text("this session")).to_be_visible()
    expect(console.button("New key")).to_have_count(0)


def test_a_new_key_is_shown_once_and_works_until_it_is_removed(cluster, open_console, directory):
    # The new key must not outlast this one, whatever the dialog's default.
    console = open_console(cluster.nodes[0], cluster.key("--ttl", "2h", "--actions", "all"))
    console.go("Keys")
    console.button("New key").click()
    console.dialog.get_by_label("Path").fill(directory)
    console.dialog.get_by_label("Read-only").check()
    console.button("Create key").click()
    key = Key(*(console.dialog.get_by_role("textbox", name=it).input_value() for it in ("Access", "Secret")))
    console.button("Done").click()
    expect(console.dialog).to_have_count(0)
    assert cluster.api("GET", f"/v1/dirs{directory}", key=key).status == 200
    assert cluster.api("GET", "/v1/dirs/", key=key).status == 403
    assert cluster.api("PUT", f"/v1/dirs{directory}/new", key=key).status == 403
    console.button(f"Remove {key.access_key}").click()
    console.button("Remove key").click()
    expect(console.page.get_by_text(key.access_key)).to_have_count(0)
    assert cluster.api("GET", f"/v1/dirs{directory}", key=key).status == 401
