"""A page of another origin uploads to the S3 gateway."""

import html

import pytest

from e2e.harness import MIB, keys_of, random_bytes

pytestmark = pytest.mark.slow

OUTCOME = ".then(it => [it.status, it.headers.get('ETag')], () => 'blocked')"
PUT = "url => fetch(url, {method: 'PUT', body: 'abc', headers: {'x-amz-meta-a': '1'}})" + OUTCOME
POST = "form => fetch(form.action, {method: 'POST', body: new FormData(form)})" + OUTCOME


def test_a_page_uploads_with_a_form_and_with_a_script_once_cors_allows_it(cluster, browser, other_origin):
    bucket, s3, content = cluster.bucket(), cluster.s3(signature_version="s3v4"), random_bytes(MIB // 2)
    conditions = [["content-length-range", 1, len(content)], ["starts-with", "$success_action_redirect", ""]]
    form = s3.generate_presigned_post(bucket, "in/${filename}", Conditions=conditions)
    url = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "put", "Metadata": {"a": "1"}})

    def fill(filename, content, **fields):
        pairs = (form["fields"] | fields).items()
        inputs = "".join(f'<input name="{name}" value="{html.escape(value)}">' for name, value in pairs)
        page.set_content(
            f'<form action="{form["url"]}" method="post" enctype="multipart/form-data" '
            f'accept-charset="utf-8">{inputs}<input type="file" name="file">'
            '<button name="send">Send</button></form>'
        )
        page.set_input_files("[type=file]", {"name": filename, "mimeType": "a/b", "buffer": content})
        return page.locator("form")

    with browser.new_context() as context:
        page = context.new_page()
        page.goto(other_origin)
        fill("é; 1.bin", content, success_action_redirect=other_origin).get_by_text("Send").click()
        page.wait_for_url(lambda url: url.startswith(f"{other_origin}?bucket={bucket}&key=in/"))
        stored = s3.get_object(Bucket=bucket, Key="in/é; 1.bin")
        assert stored["Body"].read() == content
        assert page.evaluate(PUT, url) == "blocked"
        assert keys_of(s3, bucket) == ["in/é; 1.bin"]

        rule = {
            "AllowedOrigins": [other_origin.rstrip("/")],
            "AllowedMethods": ["PUT", "POST"],
            "AllowedHeaders": ["*"],
            "ExposeHeaders": ["ETag"],
        }
        s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
        assert page.evaluate(PUT, url) == [200, s3.head_object(Bucket=bucket, Key="put")["ETag"]]
        assert fill("script", content).evaluate(POST) == [204, stored["ETag"]]
        assert fill("large", content * 4).evaluate(POST) == [400, None]
    assert keys_of(s3, bucket) == ["in/script", "in/é; 1.bin", "put"]
