"""Keys with characters that have a meaning in URLs or XML stay the same keys."""

import pytest

from e2e.harness import Shell

NAMES = ["a b", "a+b", "a%20b", "a%2Bb", "a&b<c>'\"", "a=b;c,d#e", "ü/日本", "cr\rx", "cr\nx"]


@pytest.fixture
def filled(s3, bucket):
    """A bucket in which each of the names is a key, and also its content."""
    for name in NAMES:
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode(), ContentType="application/xml")
    return bucket


def test_a_listing_without_encoding_type_shows_the_exact_keys(cluster, filled):
    for query in ("", "?list-type=2", "?versions"):
        listing = cluster.raw("GET", f"/{filled}{query}").xml()
        assert [key.text for key in listing.iter("Key")] == sorted(NAMES)
    assert cluster.raw("GET", f"/{filled}/cr%0Dx").body == b"cr\rx"


def test_delete_objects_deletes_and_reports_the_exact_key(s3, filled):
    response = s3.delete_objects(Bucket=filled, Delete={"Objects": [{"Key": "cr\rx"}]})
    assert response["Deleted"] == [{"Key": "cr\rx"}]
    left = s3.list_objects_v2(Bucket=filled, Prefix="cr")["Contents"]
    assert [entry["Key"] for entry in left] == ["cr\nx"]


@pytest.mark.parametrize(("source", "name"), [("a+b", "a b"), ("a%20b", "a b"), ("a%2Bb", "a+b")])
def test_a_plus_in_a_copy_source_is_a_space(cluster, s3, filled, source, name):
    headers, target = {"x-amz-copy-source": f"{filled}/{source}"}, {"Bucket": filled, "Key": "copy"}
    assert cluster.raw("PUT", f"/{filled}/copy", headers=headers).status == 200
    assert s3.get_object(**target)["Body"].read() == name.encode()

    upload = s3.create_multipart_upload(**target)["UploadId"]
    part = cluster.raw("PUT", f"/{filled}/copy?partNumber=1&uploadId={upload}", headers=headers)
    assert part.xml().findtext("ETag") == s3.head_object(Bucket=filled, Key=name)["ETag"]


@pytest.mark.slow
@pytest.mark.parametrize("client", ["aws", "rclone", "s5cmd"])
def test_programs_copy_each_key_to_another_bucket(cluster, s3, filled, tmp_path, client):
    target = cluster.bucket()
    # rclone and s5cmd have rules of their own for control characters.
    names = [name for name in NAMES if name.isprintable()]
    s3.delete_objects(Bucket=filled, Delete={"Objects": [{"Key": "cr\rx"}, {"Key": "cr\nx"}]})
    command = {
        "aws": ["s3", "sync", f"s3://{filled}", f"s3://{target}"],
        "rclone": ["copy", f"dfs:{filled}", f"dfs:{target}"],
        "s5cmd": ["cp", f"s3://{filled}/*", f"s3://{target}/"],
    }
    Shell(cluster, tmp_path)(client, *command[client])
    assert [s3.get_object(Bucket=target, Key=name)["Body"].read().decode() for name in names] == names
