"""Temporary credentials: STS, session policies, and the endpoint for containers."""

import datetime
import json
import os
import sys
import time
import urllib.parse
import urllib.request

import pytest

from e2e.harness import MIB, Key, run, until
from e2e.harness.sessions import ROLE, assume_role, aws_client, failure


def statement(actions, *resources, effect="Allow", **more):
    resources = [f"arn:aws:s3:::{it}" for it in resources]
    return {"Effect": effect, "Action": [f"s3:{it}" for it in actions.split()], "Resource": resources, **more}


def bearer(session):
    return Key("{AccessKeyId}/{SessionToken}".format(**session), session["SecretAccessKey"])


def test_a_session_works_on_every_gateway_and_in_every_form_of_signature(cluster):
    key = cluster.key(user="sts-ann")
    bucket = cluster.bucket(key)
    session = assume_role(cluster, key, DurationSeconds=900)
    left = session["Expiration"] - datetime.datetime.now(datetime.UTC)
    assert 800 < left.total_seconds() <= 900
    for node in range(3):
        s3 = aws_client(cluster, "s3", session, node)
        s3.put_object(Bucket=bucket, Key="k", Body=bytes(MIB))
        assert len(s3.get_object(Bucket=bucket, Key="k")["Body"].read()) == MIB
        assert (
            aws_client(cluster, "sts", session, node).get_caller_identity()["Arn"].endswith(":user/sts-ann")
        )
    for version in ["s3v4", "s3"]:
        s3 = aws_client(cluster, "s3", session, signature_version=version)
        url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
        assert len(urllib.request.urlopen(url).read()) == MIB
        form = s3.generate_presigned_post(bucket, version)
        fields = [f"--form-string={name}={value}" for name, value in form["fields"].items()]
        run(
            "curl",
            "-fsS",
            *[part for it in fields for part in it.split("=", 1)],
            "-F",
            "file=text",
            form["url"],
        )
        assert s3.get_object(Bucket=bucket, Key=version)["Body"].read() == b"text"
    link = json.loads(cluster.api("POST", f"/v1/links/s3/{bucket}/k", key=bearer(session)).body)["url"]
    assert len(cluster.api("GET", link, headers={"authorization": None}).body) == MIB


def test_issuing_sessions_writes_nothing(new_cluster):
    cluster = new_cluster(1)

    def applied():
        return sum(shard["applied"] for shard in cluster.json("status")["shards"])

    before = applied()
    for _ in range(50):
        assume_role(cluster, cluster.admin_key)
    assert applied() - before < 25


def test_a_session_has_no_more_rights_and_no_longer_life_than_its_key(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="in/k", Body=b"")
    s3.put_object(Bucket=bucket, Key="out", Body=b"")
    key = cluster.key("--prefix", f"/s3/{bucket}/in", "--read-only", "--ttl", "10m")
    session = assume_role(cluster, key, statement("*", "*"))
    assert session["Expiration"].timestamp() <= time.time() + 600
    client = aws_client(cluster, "s3", session)
    client.get_object(Bucket=bucket, Key="in/k")
    assert failure(client.get_object, Bucket=bucket, Key="out").startswith("AccessDenied")
    assert failure(client.put_object, Bucket=bucket, Key="in/k").startswith("AccessDenied")

    session = assume_role(cluster, cluster.admin_key)
    assert failure(assume_role, cluster, session).startswith("AccessDenied")
    assert (
        cluster.api(
            "POST", "/v1/keys", b"{}", {"content-type": "application/json"}, key=bearer(session)
        ).status
        == 403
    )


def test_a_session_ends_with_its_key_its_user_and_its_time(cluster):
    key = cluster.key(user="sts-bob")
    clients = [aws_client(cluster, "s3", assume_role(cluster, key), node) for node in range(3)]
    cluster.dfs("user", "disable", "sts-bob")
    assert all(failure(it.list_buckets).startswith("InvalidToken") for it in clients)
    assert failure(cluster.s3(key=key).list_buckets).startswith("InvalidAccessKeyId")
    cluster.dfs("user", "enable", "sts-bob")
    assert all(failure(it.list_buckets).startswith("ExpiredToken") for it in clients)
    clients = [aws_client(cluster, "s3", assume_role(cluster, key), node) for node in range(3)]
    # Enabling a user who is not disabled ends no session.
    cluster.dfs("user", "enable", "sts-bob")
    assert all(it.list_buckets() for it in clients)
    cluster.dfs("key", "rm", "--yes", key.access_key)
    assert all(failure(it.list_buckets).startswith("InvalidToken") for it in clients)

    session = assume_role(cluster, cluster.key("--ttl", "4s"))
    until(lambda: time.time() > session["Expiration"].timestamp(), "the session expires")
    assert failure(aws_client(cluster, "s3", session).list_buckets).startswith("ExpiredToken")


def test_a_token_works_only_unaltered_and_with_its_own_credentials(cluster):
    session = assume_role(cluster, cluster.admin_key, statement("GetObject", "none/*"))
    other = assume_role(cluster, cluster.admin_key)
    token = session["SessionToken"]
    altered = token[:30] + ("A" if token[30] != "A" else "B") + token[31:]
    for wrong in [altered, token[:-1], other["SessionToken"], "x", None]:
        client = aws_client(cluster, "s3", session | {"SessionToken": wrong})
        assert failure(client.list_buckets).startswith("InvalidToken")
    client = aws_client(cluster, "s3", other | {"SecretAccessKey": session["SecretAccessKey"]})
    assert failure(client.list_buckets).startswith("SignatureDoesNotMatch")
    key = cluster.admin_key
    client = aws_client(
        cluster, "s3", session | {"AccessKeyId": key.access_key, "SecretAccessKey": key.secret_key}
    )
    assert failure(client.list_buckets).startswith("InvalidToken")
    for node in cluster.nodes:
        assert token not in node.log()


@pytest.mark.parametrize("user", [None, "sts-cy"], ids=["administrator", "owner"])
def test_a_policy_restricts_a_session_to_what_it_allows(cluster, user):
    key = cluster.key(user=user)
    bucket, other = cluster.bucket(key), cluster.bucket(key)
    for name in ["job/in", "job/secret/k", "outside"]:
        cluster.s3(key=key).put_object(Bucket=bucket, Key=name, Body=b"text")
    cluster.dfs("shard", "split", f"/s3/{bucket}/job")
    session = assume_role(
        cluster,
        key,
        statement("GetObject PutObject DeleteObject", f"{bucket}/job/*"),
        statement("ListBucket", bucket, Condition={"StringLike": {"s3:prefix": "job/*"}}),
        statement("GetObject", f"{bucket}/job/secret/*", effect="Deny"),
    )
    s3 = aws_client(cluster, "s3", session, node=1)

    assert s3.get_object(Bucket=bucket, Key="job/in")["Body"].read() == b"text"
    s3.put_object(Bucket=bucket, Key="job/new/deep/out", Body=bytes(MIB), Metadata={"a": "b"})
    s3.copy_object(Bucket=bucket, Key="job/copy", CopySource=f"{bucket}/job/in")
    upload = {"Bucket": bucket, "Key": "job/parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_object(Bucket=bucket, Key="job/new/deep/out")
    listed = s3.list_objects_v2(Bucket=bucket, Prefix="job/")["Contents"]
    assert [it["Key"] for it in listed] == ["job/copy", "job/in", "job/parts", "job/secret/k"]

    denied = [
        lambda: s3.get_object(Bucket=bucket, Key="outside"),
        lambda: s3.get_object(Bucket=bucket, Key="job/secret/k"),
        lambda: s3.copy_object(Bucket=bucket, Key="job/leak", CopySource=f"{bucket}/job/secret/k"),
        lambda: s3.rename_object(Bucket=bucket, Key="job/leak", RenameSource=f"{bucket}/job/secret/k"),
        lambda: s3.put_object(Bucket=bucket, Key="outside"),
        lambda: s3.put_object(Bucket=other, Key="job/in"),
        lambda: s3.put_object(Bucket=bucket, Key="job/public", ACL="public-read"),
        lambda: s3.delete_object(Bucket=bucket, Key="outside"),
        lambda: s3.list_objects_v2(Bucket=bucket),
        lambda: s3.list_object_versions(Bucket=bucket, Prefix="job/"),
        lambda: s3.list_buckets(),
        lambda: s3.create_bucket(Bucket="not-allowed"),
        lambda: s3.delete_bucket(Bucket=other),
        lambda: s3.get_bucket_acl(Bucket=bucket),
        lambda: s3.delete_bucket_policy(Bucket=bucket),
        lambda: s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"}),
        lambda: s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={}),
    ]
    assert [failure(call).split(":")[0] for call in denied] == ["AccessDenied"] * len(denied)
    assert cluster.api("GET", f"/v1/files/s3/{bucket}/job/in", key=bearer(session)).status == 403


def test_a_policy_that_allows_everything_changes_nothing_and_grants_nothing(cluster, bucket):
    s3 = aws_client(cluster, "s3", assume_role(cluster, cluster.key(user="sts-di"), statement("*", "*")))
    assert failure(s3.list_objects_v2, Bucket=bucket).startswith("AccessDenied")
    own = {"Bucket": "session-bucket"}
    s3.create_bucket(**own)
    assert "session-bucket" in [it["Name"] for it in s3.list_buckets()["Buckets"]]
    s3.put_object(**own, Key="d/", Body=b"")
    s3.delete_object(**own, Key="d/")
    s3.put_object(**own, Key="public", ACL="public-read")
    s3.delete_object(**own, Key="public")
    s3.put_bucket_ownership_controls(
        **own, OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    )
    s3.put_bucket_tagging(**own, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.put_bucket_versioning(**own, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(**own, Key="k", Tagging="a=b")["VersionId"]
    s3.get_object(**own, Key="k", VersionId=version)
    s3.delete_object(**own, Key="k", VersionId=version)
    s3.delete_bucket(**own)


@pytest.mark.parametrize(
    ("parameters", "code"),
    [
        ({"DurationSeconds": 43_201}, "ValidationError"),
        ({"Policy": "{"}, "MalformedPolicyDocument"),
        (
            {"Policy": json.dumps({"Statement": statement("GetObjcet", "*", effect="Deny")})},
            "MalformedPolicyDocument",
        ),
        (
            {"Policy": json.dumps({"Statement": statement("*", "*", Principal="*")})},
            "MalformedPolicyDocument",
        ),
        ({"Policy": json.dumps({"Statement": statement("*", "b" * 2048)})}, "MalformedPolicyDocument"),
        ({"PolicyArns": [{"arn": "arn:aws:iam::aws:policy/ReadOnlyAccess"}]}, "NotImplemented"),
        ({"SerialNumber": "123456789", "TokenCode": "123456"}, "NotImplemented"),
    ],
)
def test_no_restriction_of_a_session_is_ignored(cluster, parameters, code):
    assert failure(
        aws_client(cluster, "sts", cluster.admin_key).assume_role, **ROLE, **parameters
    ).startswith(code)


def test_a_policy_in_a_body_that_is_not_read_as_a_form_is_not_ignored(cluster):
    policy = json.dumps({"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": "*"}})
    as_json = json.dumps({"Policy": policy}).encode()
    assert cluster.raw("POST", "/?Action=AssumeRole", as_json).status == 501
    form = urllib.parse.urlencode({"Policy": policy}).encode()
    headers = {"authorization": cluster.admin_key.bearer, "content-length": len(form)}
    assert cluster.raw("GET", "/_dfs/credentials", form, headers, signed=False).status == 400


def test_sts_needs_the_right_secret(cluster):
    wrong = Key(cluster.admin_key.access_key, "wrong")
    assert failure(assume_role, cluster, wrong).startswith("SignatureDoesNotMatch")
    assert cluster.raw("POST", "/?Action=AssumeRole", signed=False).status == 403
    for headers in [{}, {"authorization": wrong.bearer}]:
        assert cluster.raw("GET", "/_dfs/credentials", headers=headers, signed=False).status == 403


BOTO3 = "import boto3; print(boto3.client('s3').get_object(Bucket=bucket, Key='k')['Body'].read().decode())"
PYARROW = """import pyarrow.fs
print(pyarrow.fs.S3FileSystem(endpoint_override=url).open_input_stream(bucket + '/k').read().decode())"""
OBSTORE = """import obstore
store = obstore.store.S3Store(bucket, client_options={'allow_http': True})
print(bytes(store.get('k').bytes()).decode())"""


def container_environment(cluster, tmp_path):
    url = cluster.nodes[0].s3_url
    (tmp_path / "token").write_text(cluster.admin_key.bearer)
    return os.environ | {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/_dfs/credentials",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(tmp_path / "token"),
        "AWS_ENDPOINT_URL": url,
        "AWS_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def run_python(cluster, bucket, code, env):
    start = f"bucket = {bucket!r}; url = {cluster.nodes[0].s3_url!r}\n"
    return run(sys.executable, "-c", start + code, env=env)


@pytest.mark.parametrize(
    "code",
    [BOTO3, pytest.param(PYARROW, marks=pytest.mark.slow), pytest.param(OBSTORE, marks=pytest.mark.slow)],
    ids=["boto3", "pyarrow", "obstore"],
)
def test_libraries_use_the_endpoint_for_containers(cluster, s3, bucket, tmp_path, code):
    s3.put_object(Bucket=bucket, Key="k", Body=b"content")
    assert "content" in str(run_python(cluster, bucket, code, container_environment(cluster, tmp_path)))


def test_boto3_gets_the_credentials_of_an_identity_from_the_command(cluster, s3, bucket, tmp_path):
    s3.put_object(Bucket=bucket, Key="k", Body=b"content")
    (tmp_path / "config").write_text(f"[default]\ncredential_process = {cluster.binary} credentials\n")
    env = os.environ | cluster.env | {"AWS_CONFIG_FILE": str(tmp_path / "config")}
    assert "content" in str(
        run_python(cluster, bucket, BOTO3, env | {"AWS_ENDPOINT_URL": cluster.nodes[0].s3_url})
    )


@pytest.mark.slow
def test_rclone_assumes_a_role_and_uses_the_endpoint_for_containers(cluster, s3, bucket, tmp_path):
    s3.put_object(Bucket=bucket, Key="k", Body=b"content")
    env = container_environment(cluster, tmp_path)
    command = [
        "rclone",
        "cat",
        "--s3-provider=Other",
        f"--s3-endpoint={cluster.nodes[0].s3_url}",
        f":s3:{bucket}/k",
    ]
    assert "content" in str(run(*command, "--s3-env-auth", env=env))
    # Only with --s3-env-auth does rclone read the address of STS.
    env = {name: value for name, value in env.items() if not name.startswith("AWS_CONTAINER")} | {
        "AWS_ACCESS_KEY_ID": cluster.admin_key.access_key,
        "AWS_SECRET_ACCESS_KEY": cluster.admin_key.secret_key,
        "AWS_ENDPOINT_URL_STS": cluster.nodes[0].s3_url,
    }
    assert "content" in str(run(*command, "--s3-env-auth", f"--s3-role-arn={ROLE['RoleArn']}", env=env))


@pytest.mark.slow
def test_duckdb_and_minio_use_sessions(cluster, s3, bucket):
    import minio
    from minio.credentials import AssumeRoleProvider

    from e2e.harness import duckdb_with_httpfs

    s3.put_object(Bucket=bucket, Key="k", Body=b"content")
    url, key = cluster.nodes[0].s3_url, cluster.admin_key
    host = url.removeprefix("http://")
    client = minio.Minio(
        host,
        secure=False,
        credentials=AssumeRoleProvider(
            sts_endpoint=url, access_key=key.access_key, secret_key=key.secret_key
        ),
    )
    assert client.get_object(bucket, "k").read() == b"content"

    session = assume_role(cluster, key, statement("GetObject", f"{bucket}/*"))
    database = duckdb_with_httpfs()
    secret = "KEY_ID '{AccessKeyId}', SECRET '{SecretAccessKey}', SESSION_TOKEN '{SessionToken}'".format(
        **session
    )
    database.sql(f"CREATE SECRET (TYPE s3, {secret}, ENDPOINT '{host}', USE_SSL false, URL_STYLE 'path')")
    assert database.sql(f"SELECT content FROM read_text('s3://{bucket}/k')").fetchall() == [("content",)]
