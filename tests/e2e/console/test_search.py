"""The search of the file browser."""

from playwright.sync_api import expect


def test_a_search_pages_names_what_it_skips_and_leads_to_a_match(cluster, open_console, directory):
    cluster.dfs("mkdir", "-p", *(f"{directory}/deep/<b>note-{n:03}" for n in range(120)))
    cluster.dfs("mkdir", f"{directory}/closed")
    cluster.dfs("chmod", "700", f"{directory}/closed")
    console = open_console(cluster.nodes[0], cluster.key("--prefix", directory, user="searcher"))
    console.browse(directory)
    console.button("Search").click()
    name = console.dialog.get_by_label("Name")
    name.fill("[")
    name.press("Enter")
    expect(console.alert("Bad pattern")).to_be_visible()
    name.fill("note")
    name.press("Enter")
    status = console.dialog.get_by_role("status")
    expect(status).to_have_text("100 matches so far")
    expect(console.alert("1 directory could not be searched")).to_contain_text(f"{directory}/closed")
    console.button("Find more").click()
    expect(status).to_have_text("120 matches")
    console.button("Show").last.click()
    expect(console.details.get_by_role("heading", level=2)).to_have_text("<b>note-119")
