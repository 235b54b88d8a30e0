"""The dialog that shows who may do what, and what is public."""

from playwright.sync_api import expect


def test_the_verdicts_of_a_user_and_the_public_entries_are_shown(cluster, console, s3, bucket):
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="private")
    s3.put_object(Bucket=bucket, Key="<b>open", ACL="public-read")
    cluster.dfs("chmod", "700", top)
    cluster.key(user="visitor")
    dialog = console.dialog
    listing = dialog.get_by_role("row").filter(has=console.page.get_by_role("cell", name="list", exact=True))
    console.browse(top)
    console.button("Access to this directory").click()
    expect(listing).to_contain_text("allowed")
    dialog.get_by_role("textbox").fill("visitor")
    console.button("Check").click()
    expect(listing).to_contain_text(f"other::--- on {top}")
    console.button("Anonymous").click()
    expect(listing).to_contain_text("nothing makes it public")
    console.button("Public").click()
    expect(dialog.get_by_role("status")).to_have_text("1 public entry")
    expect(dialog.get_by_role("listitem")).to_contain_text(f"{top}/<b>open")
