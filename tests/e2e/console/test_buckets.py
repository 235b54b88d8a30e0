"""The view of the buckets, and share links."""

from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect


@pytest.mark.slow
def test_a_bucket_is_created_and_configured(cluster, console):
    s3, dialog = cluster.s3(), console.dialog
    row = console.page.get_by_role("row").filter(has_text="photos")

    def save():
        console.button("Save").click()
        expect(dialog).to_be_hidden()

    console.go("Buckets")
    console.button("New bucket").click()
    dialog.get_by_label("Name").fill("Photos")
    console.button("Create bucket").click()
    expect(console.alert("lowercase")).to_be_visible()
    dialog.get_by_label("Name").fill("photos")
    console.button("Create bucket").click()
    for setting in ["Policy", "CORS", "Lifecycle", "Tags"]:
        console.button(setting, row).click()
        console.button("Insert an example").click()
        save()
    s3.put_object(Bucket="photos", Key="public/k")
    assert cluster.raw("GET", "/photos/public/k", signed=False).status == 200
    assert 'rule-id="tmp"' in s3.put_object(Bucket="photos", Key="tmp/k")["Expiration"]
    assert s3.get_bucket_cors(Bucket="photos")["CORSRules"][0]["AllowedMethods"] == ["GET"]
    assert s3.get_bucket_tagging(Bucket="photos")["TagSet"] == [{"Key": "team", "Value": "web"}]

    console.button("Public access", row).click()
    dialog.get_by_label("Ignore public statements").check()
    save()
    assert cluster.raw("GET", "/photos/public/k", signed=False).status == 403

    console.button("Policy", row).click()
    editor = dialog.get_by_role("textbox")
    editor.fill(editor.input_value().replace("photos", "another"))
    console.button("Save").click()
    expect(console.alert("not in the bucket")).to_be_visible()
    editor.fill("")
    save()
    assert cluster.raw("GET", "/photos?policy").status == 404


def test_a_share_link_works_without_a_key_and_expires(cluster, console, directory):
    cluster.dfs("put", "-", f"{directory}/f", input=b"shared")
    console.browse(directory)
    console.select("f")
    console.button("Share").click()
    console.dialog.get_by_label("Expires").select_option("7d")
    with console.page.expect_response("**/v1/links/**") as created:
        console.button("Create link").click()
    left = datetime.fromisoformat(created.value.json()["expires"]) - datetime.now(UTC)
    assert timedelta(days=6) < left < timedelta(days=8)
    assert console.page.request.get(console.dialog.get_by_label("Link").input_value()).body() == b"shared"
    assert cluster.api("POST", f"/v1/links{directory}/f?ttl=8d").status == 400
