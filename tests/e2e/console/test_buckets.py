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
        if setting == "Lifecycle":
            console.button("Edit as JSON").click()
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


def bucket_row(console, bucket):
    console.go("Buckets")
    return console.page.get_by_role("row").filter(has=console.page.get_by_text(bucket, exact=True))


def test_a_bucket_shows_its_size_and_state_and_gets_a_quota(cluster, console, s3, bucket):
    for key in ["a", "d/b"]:
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(1024))
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    row, dialog = bucket_row(console, bucket), console.dialog
    expect(row.get_by_role("cell")).to_contain_text([bucket, "Public", "2", "2 KiB"])
    console.button("Public access", row).click()
    dialog.get_by_label("Ignore existing public ACLs").check()
    console.button("Save").click()
    expect(row).to_contain_text("Not public")

    console.button("Quota", row).click()
    dialog.get_by_label("Size").fill("much")
    console.button("Save").click()
    expect(console.alert("Bad size")).to_be_visible()
    dialog.get_by_label("Size").fill("3KiB")
    # The form must not undo this.
    cluster.dfs("quota", "set", f"/s3/{bucket}", "--entries", "9")
    console.button("Save").click()
    expect(row.get_by_role("cell")).to_contain_text(["2 quota 9", "2 KiB quota 3 KiB"])
    assert cluster.raw("PUT", f"/{bucket}/c", bytes(2048)).error == (403, "QuotaExceeded")

    console.go("Quotas")
    console.button("Edit", console.page.get_by_role("row").filter(has_text=f"/s3/{bucket}")).click()
    dialog.get_by_label("Size").fill("")
    console.button("Save").click()
    expect(dialog).to_be_hidden()
    assert cluster.raw("PUT", f"/{bucket}/c", bytes(2048)).status == 200


def test_the_form_edits_common_lifecycle_rules_and_keeps_the_others(console, s3, bucket):
    def rules():
        return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]

    tagged = {"ID": "tagged", "Status": "Enabled", "Filter": {"Tag": {"Key": "k", "Value": "v"}}}
    tagged["Expiration"] = {"Days": 5}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [tagged]})
    row, dialog = bucket_row(console, bucket), console.dialog
    console.button("Lifecycle", row).click()
    expect(dialog.get_by_role("region", name="Rule 1")).to_contain_text("Edit those as JSON")
    console.button("Add a rule").click()
    console.button("Save").click()
    expect(console.alert("rule 2: it has no action")).to_be_visible()
    dialog.get_by_label("Keys that start with").fill("tmp/")
    dialog.get_by_label("Delete objects after").fill("30")
    dialog.get_by_label("Abort uploads after").fill("2")
    console.button("Save").click()
    expect(dialog).to_be_hidden()
    added = {"ID": "rule-1", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}
    assert rules() == [tagged, added | {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}}]

    console.button("Lifecycle", row).click()
    console.button("Remove rule 1").click()
    expect(dialog.get_by_label("Delete objects after")).to_have_value("30")
    dialog.get_by_label("Abort uploads after").fill("")
    dialog.get_by_label("Enabled").uncheck()
    console.button("Save").click()
    expect(dialog).to_be_hidden()
    assert rules() == [added | {"Status": "Disabled"}]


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
