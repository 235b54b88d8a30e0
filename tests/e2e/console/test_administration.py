"""Users and groups, directory policies, settings, drains, and the capacity bar."""

import os

import pytest
from playwright.sync_api import expect

from e2e.harness import Key

pytestmark = pytest.mark.slow


def row(console, table, text):
    rows = console.page.get_by_role("group", name=table, exact=True).get_by_role("row")
    return rows.filter(has=console.page.locator("td:first-child", has_text=text))


def fill(console, label, value):
    console.dialog.get_by_label(label).first.fill(value)


def press(console, name):
    console.button(name, console.dialog).click()


def finish(console, name):
    press(console, name)
    expect(console.dialog).to_have_count(0)


def test_a_new_user_gets_in_with_a_key_and_a_token_until_removed(new_cluster, open_console):
    cluster = new_cluster(nodes=1)
    console = open_console(cluster.nodes[0], cluster.admin_key)
    console.go("Users")
    console.button("New user").click()
    fill(console, "Name", "admin")
    press(console, "Add user")
    expect(console.alert("is taken")).to_be_visible()
    fill(console, "Name", "ann")
    press(console, "Add user")
    command = console.dialog.get_by_text("dfs config set").inner_text()
    cluster.dfs(*command.split()[1:])
    press(console, "Create")
    key = Key(*(console.dialog.get_by_label(it).input_value() for it in ("Access key", "Secret key")))
    finish(console, "Done")
    own = open_console(cluster.nodes[0], key)
    expect(own.page).to_have_url(f"{own.origin}/#/files/home/ann")
    own.upload("first", b"x")
    expect(own.names).to_have_text(["first"])

    console.button("Give ann access").click()
    press(console, "Login token")
    press(console, "Create")
    identity = ["--identity", cluster.dir / "ann.dfs"]
    cluster.dfs(*identity, *console.dialog.get_by_label("Command").input_value().split()[1:])
    assert cluster.json(*identity, "whoami")["user"] == "ann"
    finish(console, "Done")
    console.page.get_by_role("button", name="Remove token").click()
    finish(console, "Remove token")
    assert cluster.json("token", "ls") == []

    console.button("Remove user ann").click()
    press(console, "Remove user")
    expect(console.alert("Enter the name")).to_be_visible()
    cluster.dfs(*identity, "whoami")
    fill(console, "to confirm", "ann")
    finish(console, "Remove user")
    expect(row(console, "Users", "ann")).to_contain_text("removed")
    expect(own.button("Sign in")).to_be_visible()


def test_groups_and_limits_change_without_undoing_another_change(cluster, console):
    cluster.dfs("user", "add", "carl")
    cluster.dfs("group", "add", "ops")
    console.go("Users")
    console.button("New group").click()
    fill(console, "Name", "dev")
    finish(console, "Add group")
    console.button("Members of dev").click()
    console.dialog.get_by_label("carl").check()
    finish(console, "Save")
    expect(row(console, "Users", "carl")).to_contain_text("carl, dev")

    console.button("Edit carl").click()
    cluster.dfs("user", "set", "carl", "--add-group", "ops", "--requests", "9")
    console.dialog.get_by_role("checkbox", name="dev").uncheck()
    fill(console, "Bytes per second", "5MiB")
    finish(console, "Save")
    expect(row(console, "Users", "carl")).to_contain_text("carl, ops9 requests/s, 5 MiB/s")

    console.button("Remove group carl").click()
    press(console, "Remove group")
    expect(console.alert("primary group of carl")).to_be_visible()
    finish(console, "Cancel")
    console.button("Edit carl").click()
    console.dialog.get_by_label("Primary group").select_option("dev")
    finish(console, "Save")
    console.button("Remove group carl").click()
    finish(console, "Remove group")
    expect(row(console, "Groups", "carl")).to_have_count(0)


def test_a_policy_shows_its_origins_and_changes_only_as_reviewed(cluster, console, directory):
    path = f"{directory}/a #b"
    cluster.dfs("mkdir", path)
    cluster.dfs("policy", "set", directory, "--trash-for", "90m")
    console.go("Policies")
    console.page.get_by_label("Directory").fill(path)
    console.button("Show").click()
    trash = row(console, "Storage and history", "Trash")
    expect(trash).to_contain_text(f"90minherited from {directory}")

    console.button("Edit policy").click()
    console.dialog.get_by_label("Compression").select_option("zstd")
    for value, text in [("soon", "Trash: bad duration"), ("2h", "from 90m to 2h"), ("1h", "for good")]:
        fill(console, "Trash", value)
        press(console, "Review")
        expect(console.alert(text)).to_be_visible()
    assert cluster.json("policy", "get", path)["policy"]["trash_for_ms"]["from"] == directory
    finish(console, "Apply")
    expect(trash).to_contain_text("1hset here")

    console.button("Edit policy").click()
    fill(console, "Trash", "")
    press(console, "Review")
    finish(console, "Apply")
    expect(trash).to_contain_text("90minherited")
    expect(row(console, "Storage and history", "Compression")).to_contain_text("zstdset here")

    console.button("Edit versioning").click()
    console.dialog.get_by_label("State").select_option("locked")
    fill(console, "to confirm", "a #b")
    finish(console, "Save")
    expect(row(console, "Versioning and Object Lock", "Object Lock")).to_contain_text("yesset here")


def test_a_setting_is_checked_reviewed_and_unset(cluster, console):
    console.go("Settings")
    console.button("Change offline_after").click()
    expect(console.page.locator("td.wide small:empty")).to_have_count(0)
    for value, text in [("1s", "from 5s to 30m"), ("7s", "is copied to other nodes")]:
        fill(console, "Value", value)
        press(console, "Review")
        expect(console.alert(text)).to_be_visible()
    finish(console, "Apply")
    expect(row(console, "Settings", "offline_after")).to_contain_text("7scluster")
    console.button("Change offline_after").click()
    fill(console, "Value", "")
    press(console, "Review")
    finish(console, "Apply")
    expect(row(console, "Settings", "offline_after")).to_contain_text("default")


def test_a_drain_is_tried_cancelled_and_completed(new_cluster, open_console):
    cluster = new_cluster(nodes=4)
    cluster.dfs("config", "set", "chunk_size", "64KiB")
    cluster.dfs("put", "-", "/file", input=os.urandom(2**21))
    console = open_console(cluster.nodes[0], cluster.admin_key)
    console.go("Nodes")
    card = console.page.get_by_role("article").filter(has_text=cluster.nodes[3].listen)

    def state():
        return cluster.json("node", "ls")[3]["state"]

    console.button("Drain…", card).click()
    expect(console.dialog.get_by_role("group", name="Receivers")).to_be_visible()
    assert state() == "online"
    for box in console.dialog.get_by_role("checkbox").all():  # If this machine's disk is nearly full.
        box.check()
    # Without this receiver, the drain cannot end before it is cancelled.
    cluster.nodes[2].kill()
    finish(console, "Start drain")
    expect(card.get_by_role("progressbar", name="Drain")).to_be_attached()
    expect(console.alert("is down and cannot take over")).to_be_visible()
    console.button("Cancel drain").click()
    expect(console.button("Drain…", card)).to_be_visible()
    assert state() == "online"

    cluster.nodes[2].start()
    cluster.wait_until_healthy()
    cluster.dfs("node", "drain", 4)
    expect(console.button("Return to service")).to_be_visible()
    assert state() == "drained"


def test_a_read_only_administrator_is_offered_no_change(cluster, open_console):
    console = open_console(cluster.nodes[0], cluster.key("--read-only"))
    for view, text, buttons in [("Nodes", "Uptime", []), ("Policies", "Chunk size", ["Show"])]:
        console.go(view)
        expect(console.page.get_by_text(text)).to_be_visible()
        expect(console.page.get_by_role("main").get_by_role("button")).to_have_text(buttons)
    console.page.goto(f"{console.origin}/#/users")
    expect(console.page.get_by_role("heading", level=1)).to_have_text("Overview")


def test_the_bar_of_space_is_drawn_against_the_capacity(cluster, open_console):
    space = cluster.api("GET", "/v1/df").json()
    space |= dict.fromkeys(["versions", "uploads", "snapshots", "garbage", "inline", "raw_dead"], 0)
    # Compression halves the content.
    space |= {"live": 400, "trash": 200, "stored": 600, "raw_chunks": 900, "copies": 3}
    space |= {"capacity": 1000, "available": 650}
    console = open_console(cluster.nodes[0])
    console.page.route("**/v1/df", lambda route: route.fulfill(json=space))
    console.sign_in(cluster.admin_key)
    bar = console.page.get_by_role("img", name="350 B of 1000 B used")
    whole = bar.bounding_box()["width"]
    assert [round(100 * it.bounding_box()["width"] / whole) for it in bar.locator("i").all()] == [20, 10, 5]
