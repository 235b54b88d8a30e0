"""The size of the console, and its use by keyboard, on a narrow screen and in the dark."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

VIEWS = ("Overview", "Nodes", "Shards", "Repair", "Events", "Files", "Buckets", "Quotas", "Keys")
VIEWS += ("Backups", "Policies", "Users", "Settings")


def test_the_first_load_has_at_most_320_kib_and_is_all_that_any_view_needs(console):
    expect(console.page.get_by_role("region", name="Requests")).to_be_visible()
    for view in VIEWS:
        console.go(view)
    sizes = console.page.evaluate(
        """performance.getEntries().filter((it) => it.transferSize && !/v1|readyz/.test(it.name))
            .map((it) => it.transferSize)"""
    )
    print(f"{len(sizes)} files, {sum(sizes)} bytes with headers")
    assert 100 * 1024 < sum(sizes) <= 320 * 1024


def test_the_keyboard_alone_signs_in_and_changes_files(cluster, open_console, directory):
    cluster.dfs("put", "-", f"{directory}/file", input=b"text")
    console, key = open_console(cluster.nodes[0]), cluster.key("--prefix", directory)
    keyboard = console.page.keyboard

    def tab_to(target):
        expect(target).to_be_visible()
        for _ in range(30):
            keyboard.press("Tab")
            if target.evaluate("(it) => it === document.activeElement"):
                return
        raise AssertionError(f"Tab does not reach {target}")

    expect(console.page.get_by_label("Access key")).to_be_focused()
    keyboard.type(key.access_key)
    keyboard.press("Tab")
    keyboard.type(f"{key.secret_key}\n")
    tab_to(console.button("New directory"))
    expect(console.button("New directory")).to_have_css("outline-style", "solid")
    keyboard.press("Enter")
    expect(console.dialog.get_by_label("Name")).to_be_focused()
    keyboard.type("a\n")
    expect(console.names).to_have_text(["a", "file"])
    expect(console.button("New directory")).to_be_focused()

    tab_to(console.list)
    keyboard.press("Enter")
    expect(console.page.get_by_text("This directory is empty")).to_be_visible()
    keyboard.press("Backspace")
    expect(console.names).to_have_text(["a", "file"])
    keyboard.press("ArrowDown")
    keyboard.press("Enter")
    expect(console.details).to_be_focused()
    keyboard.press("Escape")
    expect(console.list).to_be_focused()
    keyboard.press("Delete")
    tab_to(console.button("Delete", console.dialog))
    keyboard.press("Enter")
    expect(console.names).to_have_text(["a"])


def test_no_view_is_wider_than_a_phone(cluster, open_console, directory):
    name = "long" * 60
    cluster.dfs("mkdir", f"{directory}/{name}")
    cluster.dfs("put", "-", f"{directory}/{name}/{name}", input=b"wide" * 500)
    console = open_console(cluster.nodes[0], cluster.admin_key, viewport={"width": 375, "height": 700})

    def assert_fits(what):
        expect(console.page.get_by_label("Loading")).to_have_count(0)
        # A table of figures may scroll within its card; nothing else may.
        for element in console.page.locator("html, main, .details, .rows, .wraps").all():
            assert element.evaluate("(it) => it.scrollWidth - it.clientWidth") == 0, what

    for view in VIEWS:
        console.go(view)
        assert_fits(view)
    console.browse(f"{directory}/{name}")
    console.select(name)
    assert_fits("the details")


def test_the_theme_follows_the_system_until_it_is_switched(cluster, open_console):
    console = open_console(cluster.nodes[0], cluster.admin_key, color_scheme="dark")
    body = console.page.locator("body")
    expect(body).to_have_css("background-color", "rgb(14, 16, 21)")
    console.button("Switch between light and dark").click()
    console.page.reload()
    expect(body).to_have_css("background-color", "rgb(246, 247, 249)")
