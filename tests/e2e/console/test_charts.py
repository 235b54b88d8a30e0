"""The history in the charts."""

from playwright.sync_api import expect

from e2e.harness import until

SAMPLES = """async () => {
  const main = document.querySelector("script[type=module]").src;
  return (await import(new URL("lib/cluster.js", main))).cluster.state.samples;
}"""


def test_the_charts_start_with_what_the_node_has_recorded(cluster, open_console):
    def has_writes():
        cluster.dfs("put", "--overwrite", "-", "/charted", input=b"x" * 999)
        points = cluster.api("GET", "/v1/status/history").json()["points"]
        return any(it["traffic"]["written_bytes_per_second"] for it in points)

    until(has_writes, "the write is recorded", interval=0.5)
    page = open_console(cluster.nodes[0], cluster.admin_key).page
    expect(page.locator(".chart")).to_have_count(3)
    opened = page.evaluate("performance.timeOrigin")
    assert any(it["time"] < opened and it.get("written") for it in page.evaluate(SAMPLES))


def test_an_hour_is_drawn_with_its_gap(cluster, open_console):
    def point(age):
        return {"ms_ago": age * 10_000, "traffic": {"requests_per_second": 777 if age > 40 else 55}}

    points = [point(age) for age in range(359, 0, -1) if not 120 < age < 240]
    console = open_console(cluster.nodes[0])
    history = {"interval_ms": 10_000, "points": points}
    console.page.route("**/v1/status/history", lambda route: route.fulfill(json=history))
    console.sign_in(cluster.admin_key)
    card = console.page.locator(".charts .card").first
    area = card.locator(".u-over")

    def expect_reading(fraction, text):
        area.hover(position={"x": area.bounding_box()["width"] * fraction, "y": 20})
        expect(card.locator("dd").first).to_have_text(text)

    expect_reading(0.1, "777")
    for fraction in (0.4, 0.6):
        expect_reading(fraction, "unknown")
    console.button("Last 5 minutes").click()
    expect_reading(0.1, "55")
