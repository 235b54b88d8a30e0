"""Versioning and Object Lock, in the views of the buckets and of the files."""

import pytest
from playwright.sync_api import expect


@pytest.mark.slow
def test_a_bucket_is_locked_and_its_files_show_their_history(cluster, s3, bucket, console):
    dialog, page = console.dialog, console.page

    def edit(state):
        console.button("Versioning", page.get_by_role("row").filter(has_text=bucket)).click()
        dialog.get_by_label("State").select_option(state)

    def save():
        console.button("Save").click()
        expect(dialog).to_be_hidden()

    def lock():
        return s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]

    console.go("Buckets")
    for state in ["Enabled", "Suspended"]:
        edit(state.lower())
        save()
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == state
    edit("locked")
    dialog.get_by_label("Default retention").select_option("governance")
    dialog.get_by_label("Days").fill("30")
    console.button("Save").click()
    expect(console.alert("name of the bucket")).to_be_visible()
    assert cluster.raw("GET", f"/{bucket}?object-lock").status == 404
    dialog.get_by_label("Name of the bucket").fill(bucket)
    save()
    assert lock()["Rule"] == {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}
    s3.put_object(Bucket=bucket, Key="k", Body=b"old", ObjectLockLegalHoldStatus="ON")
    edit("locked")
    expect(dialog.get_by_label("State").get_by_role("option")).to_have_count(1)
    expect(dialog.get_by_label("Days")).to_have_value("30")
    dialog.get_by_label("Default retention").select_option("none")
    save()
    assert "Rule" not in lock()

    s3.delete_object(Bucket=bucket, Key="k")
    s3.put_object(Bucket=bucket, Key="k", Body=b"new")
    console.browse(f"/s3/{bucket}")
    console.select("k")
    versions = console.details.get_by_role("listitem")
    expect(versions).to_contain_text(["current", "delete marker", "(governance)legal hold"])
    expect(versions.nth(1).get_by_role("button")).to_have_count(0)
    console.button("Delete", console.details).click()
    expect(dialog).to_contain_text("behind a delete marker")
    console.button("Delete", dialog).click()
    expect(console.alert("Its versions are kept")).to_be_visible()
    console.button("Trash").click()
    expect(dialog).to_contain_text("Delete marker")
    console.button("Undelete k").click()
    expect(dialog).to_contain_text("is empty")
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"new"
