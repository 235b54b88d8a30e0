"""Names, contents and other sites cannot act in the console's origin.

Any alert() and any violation of the policy fails a test: see `Console.check`.
"""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

MARKUP = "<img src=x onerror=alert(1)>"
SVG = b"""<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30" onload="document.title = origin">
<script>alert(1)</script></svg>"""


def test_markup_in_a_file_name_is_text(cluster, console, directory):
    path = f"{directory}/{MARKUP}"
    cluster.dfs("mkdir", path)
    for name in (MARKUP, "photo\u202egnp.exe"):
        cluster.dfs("put", "-", f"{path}/{name}", input=b"x")
    console.browse(path)
    expect(console.page.get_by_role("navigation", name="Path")).to_contain_text(MARKUP)
    expect(console.names).to_have_text([MARKUP, "photo\\u202egnp.exe"])
    console.select(MARKUP)
    console.button("Delete").click()
    expect(console.dialog).to_contain_text(MARKUP)
    console.button("Delete", console.dialog).click()
    console.button("Trash").click()
    expect(console.dialog).to_contain_text(MARKUP)


def test_markup_in_any_name_or_message_of_the_cluster_is_text(cluster, console):
    """The cluster rejects such names of users and nodes. The console must not depend on that."""

    def marked(value, field=None):
        if isinstance(value, dict):
            return {name: marked(it, name) for name, it in value.items()}
        if isinstance(value, list):
            return [marked(it) for it in value]
        names = ("user", "owner", "name", "label", "zone", "rack", "address", "message", "hint")
        return MARKUP if field in names else value

    page = console.page
    for resource in ("whoami", "status", "events*", "keys"):
        page.route(f"**/v1/{resource}", lambda route: route.fulfill(json=marked(route.fetch().json())))
    page.reload()
    expect(page.locator(".account")).to_contain_text(MARKUP)
    for view in ("Overview", "Nodes", "Shards", "Events", "Keys"):
        console.go(view)
        expect(page.get_by_role("main")).to_contain_text(MARKUP)
    page.unroute_all(behavior="ignoreErrors")


def test_the_policy_stops_markup_that_a_defect_would_insert(console):
    with pytest.raises(Exception, match="TrustedHTML"):
        console.page.evaluate("(markup) => (document.body.innerHTML = markup)", MARKUP)
    console.page.context.close()
    console.problems.clear()


def test_stored_html_and_svg_do_not_run(cluster, console, directory):
    page = "<script>alert(1)</script>"
    cluster.dfs("put", "-", f"{directory}/page.html", input=page.encode())
    cluster.dfs("put", "-", f"{directory}/drawing.svg", input=SVG)
    console.browse(directory)
    console.select("page.html")
    expect(console.details.get_by_label("Preview")).to_have_text(page)
    console.select("drawing.svg")
    picture = console.details.get_by_role("img", name="Preview")
    expect(picture).to_have_js_property("naturalWidth", 40)

    # The user may open the picture in a tab of its own, or follow a link to the page.
    tab = console.page.context.new_page()
    tab.goto(picture.get_attribute("src"))
    assert tab.evaluate("origin") == "null"
    link = cluster.api("POST", f"/v1/links{directory}/page.html").json()["url"]
    with console.page.expect_download():
        console.page.evaluate("(url) => (location = url)", link)


def test_another_origin_can_neither_act_nor_frame_the_console(cluster, console, directory, other_origin):
    other, key = console.page.context.new_page(), cluster.admin_key
    other.goto(other_origin)
    send = "([url, options]) => fetch(url, options).then(() => 'sent', () => 'blocked')"
    body = f'{{"operations": [{{"op": "mkdir", "path": "{directory}/forged"}}]}}'
    request = {"method": "POST", "body": body, "credentials": "include"}
    with other.expect_response("**/v1/batch") as response:
        other.evaluate(send, [f"{console.origin}/v1/batch", request | {"mode": "no-cors"}])
    assert response.value.status == 401
    # Even with a key, it would need the setting `cors_origins`.
    headers = {"Authorization": f"Bearer {key.access_key}:{key.secret_key}"}
    assert other.evaluate(send, [f"{console.origin}/v1/batch", request | {"headers": headers}]) == "blocked"
    assert cluster.api("GET", f"/v1/dirs{directory}").json()["entries"] == []

    with other.expect_console_message(lambda message: "frame-ancestors" in message.text):
        other.set_content(f'<iframe src="{console.origin}/"></iframe>')
