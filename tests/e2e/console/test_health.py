"""What the console says while nodes fail and come back."""

import signal

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow


def test_health_changes_when_a_node_dies_and_when_it_is_back(new_cluster, open_console):
    cluster = new_cluster()
    victim = cluster.leader()
    console = open_console(next(it for it in cluster.nodes if it is not victim), cluster.admin_key)
    page, usual = console.page, usual_health(cluster)
    checks = page.get_by_role("region", name="Health checks")
    expect(console.health).to_have_text(usual)
    expect(page.get_by_text("3 of 3")).to_be_visible()

    victim.kill()
    expect(checks).to_contain_text("node_down")
    expect(console.health).to_have_text("Degraded")
    expect(page.get_by_text("2 of 3")).to_be_visible()
    console.go("Nodes")
    down = page.get_by_role("article").filter(has_text=victim.listen)
    expect(down).to_contain_text("Its figures are unknown")
    expect(down).not_to_contain_text("0 B")
    disks = page.get_by_role("group", name="Disks of all nodes")
    survivor = next(it for it in cluster.nodes if it is not victim)
    expect(disks.get_by_role("row").filter(has_text=survivor.data.name)).to_contain_text("healthy")
    expect(disks.get_by_role("columnheader", name="Last scrub")).to_be_visible()
    console.go("Events")
    expect(page.get_by_role("cell", name="node_down", exact=True)).to_be_visible()

    victim.start()
    console.go("Overview")
    expect(page.get_by_text("3 of 3")).to_be_visible()
    expect(checks).not_to_contain_text("node_down")
    expect(console.health).to_have_text(usual)


def usual_health(cluster):
    """The disk of a test machine may be nearly full."""
    return {"green": "Healthy", "yellow": "Degraded"}[cluster.json("status")["health"]]


def test_the_console_says_that_its_node_is_dead_or_hung_and_recovers(new_cluster, open_console):
    cluster = new_cluster(nodes=1)
    [node] = cluster.nodes
    console = open_console(node, cluster.admin_key)
    silent = console.alert("This node does not respond")
    expect(console.page.get_by_text("1 of 1")).to_be_visible()

    node.process.send_signal(signal.SIGSTOP)
    expect(silent).to_contain_text("The figures are from")
    expect(console.health).to_have_text("Health unknown")
    expect(console.page.get_by_text("Last known health")).to_be_visible()
    node.process.send_signal(signal.SIGCONT)
    expect(silent).to_have_count(0)

    console.browse("/")
    node.kill()
    expect(silent).to_be_visible()
    expect(console.page.get_by_text("Not live")).to_be_visible()
    node.start()
    cluster.dfs("mkdir", "/meanwhile")
    expect(console.names).to_contain_text(["meanwhile"])
    expect(console.page.get_by_role("alert")).to_have_count(0)
    expect(console.health).not_to_have_text("Health unknown")


def test_without_a_quorum_the_console_says_so_and_signing_in_works(new_cluster, open_console):
    cluster = new_cluster()
    survivor, *others = cluster.nodes
    user_key, usual = cluster.key(user="bob"), usual_health(cluster)
    admin = open_console(survivor, cluster.admin_key)
    for node in others:
        node.kill()
    expect(admin.alert("This node cannot serve requests")).to_contain_text("quorum")
    expect(admin.health).to_have_text("Critical")
    user = open_console(survivor, user_key)
    expect(user.alert("This node cannot serve requests")).to_contain_text("quorum")

    for node in others:
        node.start(wait=False)
    for node in others:
        node.wait_until_ready()
    expect(admin.health).to_have_text(usual)
    expect(user.page.get_by_text("Live", exact=True)).to_be_visible()
    for console in (admin, user):
        expect(console.page.get_by_role("alert")).to_have_count(0)


def test_1000_shards_fill_the_map_and_the_table_stays_short(console):
    def with_shards(route):
        status = route.fetch().json()
        [first] = [shard for shard in status["shards"] if shard["prefix"] == "/"]
        status["shards"] += [
            first | {"shard": 10 + it, "prefix": f"/d{it % 9}/s{it}", "bytes": it * it} for it in range(999)
        ]
        status["shards"][-1] |= {"leader": None, "bytes": None, "ops_per_second": None}
        route.fulfill(json=status)

    page = console.page
    page.route("**/v1/status", with_shards)
    console.go("Shards")
    tiles = page.locator(".treemap > div")
    expect(tiles).to_have_count(1000)
    area = (
        "(all) => all.reduce((sum, it) => sum + parseFloat(it.style.width) * parseFloat(it.style.height), 0)"
    )
    box = page.locator(".treemap").bounding_box()
    assert abs(tiles.evaluate_all(area) / (box["width"] * box["height"]) - 1) < 0.01
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(rows.first).to_contain_text("no leader")
    expect(rows.first).to_contain_text("unknown")
    page.get_by_label("Filter by path").fill("/s997")
    expect(rows).to_have_count(1)
    page.unroute_all(behavior="ignoreErrors")


def test_the_overview_lists_each_redundancy(new_cluster, open_console):
    cluster = new_cluster()
    cluster.dfs("policy", "set", "/", "--ec", "2+1", "--compress")
    cluster.dfs("put", "-", "/text", input=b"abcd" * (1 << 19))
    page = open_console(cluster.nodes[0], cluster.admin_key).page
    rows = page.get_by_role("group", name="Redundancies").get_by_role("row")
    expect(rows.filter(has_text="2+1")).to_contain_text("MiB")
    expect(page.get_by_text("Compression saves")).to_be_visible()
