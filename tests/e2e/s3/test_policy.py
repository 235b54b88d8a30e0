"""Bucket policies and the public access block."""

import json
import subprocess

import pytest

from e2e.harness import MIB, error_of, keys_of, provide, random_bytes, until
from e2e.http.test_coordination import watch

DENIED = (403, "AccessDenied")
OWNER, BOB = "policy-owner", "policy-bob"


def rule(effect, user, actions, resource, **condition):
    """Returns a statement. `resource` is what follows the bucket's name."""
    return {
        "Effect": effect,
        "Principal": {"AWS": user},
        "Action": [f"s3:{action}" for action in actions.split()],
        "Resource": f"arn:aws:s3:::BUCKET{resource}",
        "Condition": condition,
    }


def put_policy(s3, bucket, *statements):
    text = json.dumps({"Version": "2012-10-17", "Statement": statements}).replace("BUCKET", bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    return text


def unsigned(cluster, target, method="GET"):
    return cluster.raw(method, target, signed=False, node=1)


def new_bucket(cluster, key, *names):
    bucket = cluster.bucket(key)
    for name in names:
        cluster.s3(0, key).put_object(Bucket=bucket, Key=name, Body=name.encode())
    return bucket


def start_upload(s3, bucket, key, **options):
    """Uploads one part, and returns the arguments that complete the upload."""
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **options)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
    return upload | {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}


@pytest.fixture(scope="module")
def owner(cluster):
    return cluster.key(user=OWNER)


@pytest.fixture(scope="module")
def bob(cluster):
    return cluster.key(user=BOB)


@pytest.fixture(scope="module")
def private(cluster, owner):
    """A bucket whose mode admits only its owner, and whose policy allows some more."""
    bucket = new_bucket(cluster, owner, "public/k", "secret")
    put_policy(
        cluster.s3(0, owner),
        bucket,
        rule("Allow", "*", "GetObject", "/public/*"),
        rule("Allow", "*", "ListBucket", "", StringLike={"s3:prefix": "public/*"}),
        rule("Allow", "*", "GetObject", "/*", StringEquals={"s3:ExistingObjectTag/open": "yes"}),
        rule("Allow", BOB, "*", "/${aws:username}/*"),
        rule("Allow", BOB, "Put* Delete*", ""),
        rule("Allow", BOB, "GetObject PutObject DeleteObject", "/current-*"),
        rule("Allow", BOB, "PutObject", "/in/*", StringEquals={"s3:x-amz-acl": "private"}),
        rule("Deny", BOB, "AbortMultipartUpload", "/in/kept"),
        rule("Deny", BOB, "PutObjectTagging", "/*", Null={"s3:RequestObjectTag/open": "false"}),
    )
    return bucket


@pytest.fixture(scope="module")
def shared(cluster, owner):
    """A bucket whose mode admits all users, and whose policy denies Bob `d/closed/`."""
    bucket = new_bucket(cluster, owner, "d/closed/k", "open")
    cluster.dfs("chmod", "-R", "777", f"/s3/{bucket}")
    cluster.dfs("snapshot", "create", f"/s3/{bucket}", "s")
    put_policy(
        cluster.s3(0, owner),
        bucket,
        rule("Deny", BOB, "GetObject PutObject DeleteObject", "/d/closed/*"),
        rule("Deny", BOB, "ListBucket", ""),
        rule("Deny", BOB, "GetObjectVersion", "/unread-*"),
        rule("Deny", BOB, "DeleteObjectVersion", "/kept-*"),
        rule("Deny", "*", "PutObjectAcl PutBucketAcl", "*", StringLike={"s3:x-amz-acl": "public-*"}),
        rule("Allow", BOB, "PutObject", "/parts", StringEquals={"s3:x-amz-acl": "private"}),
        rule("Allow", BOB, "*", "/own/*"),
        rule("Deny", BOB, "PutObjectTagging", "/untagged/*", Null={"s3:RequestObjectTag/open": "false"}),
        rule("Deny", BOB, "PutObject", "/plain/*", Null={"s3:RequestObjectTag/open": "false"}),
    )
    return bucket


def test_anonymous_access_reaches_only_what_is_allowed(cluster, s3, private):
    assert unsigned(cluster, f"/{private}/public/k").body == b"public/k"
    assert b"public/k" in unsigned(cluster, f"/{private}?prefix=public/").body
    assert s3.get_bucket_policy_status(Bucket=private)["PolicyStatus"]["IsPublic"]
    for rest in ["", "?policy", "/secret", "/public/k?acl", "/public/k?response-content-type=a"]:
        assert unsigned(cluster, f"/{private}{rest}").error == DENIED, rest
    assert unsigned(cluster, f"/{private}?prefix=s&prefix=public/").status == 400
    cluster.dfs("ln", "-s", "../secret", f"/s3/{private}/public/link")
    cluster.dfs("ln", "-s", "..", f"/s3/{private}/public/up")
    for rest, status in [("link", 404), ("up/secret", 404), ("../secret", 403), (".snap/s/secret", 403)]:
        assert unsigned(cluster, f"/{private}/public/{rest}").status == status, rest
        assert b"<Key>" not in unsigned(cluster, f"/{private}?prefix=public/{rest}").body, rest
    for value, status in [("yes", 200), ("no", 403)]:
        s3.put_object(Bucket=private, Key="tagged", Tagging=f"open={value}")
        assert unsigned(cluster, f"/{private}/tagged").status == status


TAGGING = b"<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
# The action, then a request that needs only it: method and target, body, headers.
REQUESTS = [
    ("ListBucket", "HEAD ", b"", {}),
    ("ListBucket", "GET ?prefix=d%2F", b"", {}),
    ("ListBucketVersions", "GET ?versions", b"", {}),
    ("ListBucketMultipartUploads", "GET ?uploads", b"", {}),
    ("GetBucketLocation", "GET ?location", b"", {}),
    ("GetBucketVersioning", "GET ?versioning", b"", {}),
    ("GetBucketAcl", "GET ?acl", b"", {}),
    ("GetBucketTagging", "GET ?tagging", b"", {}),
    ("GetBucketPolicyStatus", "GET ?policyStatus", b"", {}),
    ("GetObject", "GET /d/k", b"", {}),
    ("GetObject", "HEAD /d/", b"", {}),
    ("GetObjectVersion", "GET /d/k?versionId=null", b"", {}),
    ("GetObjectAcl", "GET /d/k?acl", b"", {}),
    ("PutObjectTagging", "PUT /d/k?tagging", TAGGING, {}),
    ("GetObjectTagging", "GET /d/k?tagging", b"", {}),
    ("DeleteObjectTagging", "DELETE /d/k?tagging", b"", {}),
    ("PutObjectAcl", "PUT /d/k?acl", b"", {"x-amz-acl": "public-read"}),
    ("PutObjectAcl", "PUT /d/k?acl", b"", {"x-amz-acl": "private"}),
    ("PutObject", "PUT /new/k", b"1", {}),
    ("PutObject", "PUT /other/", b"", {}),
    ("PutObject", "POST /parts/k?uploads", b"", {}),
    ("DeleteObject", "DELETE /new/k", b"", {"x-amz-if-match-size": "1"}),
]


def test_each_request_needs_only_its_action_and_obeys_its_deny(cluster, owner, bob):
    s3, bucket = cluster.s3(0, owner), new_bucket(cluster, owner, "d/k")
    s3.put_object(Bucket=bucket, Key="d/")
    assert cluster.raw("PUT", f"/{bucket}?tagging", TAGGING, key=owner).status < 300
    for action, request, body, headers in REQUESTS:
        method, rest = request.split(" ")
        put_policy(s3, bucket, rule("Allow", "*", action, "*"), rule("Deny", OWNER, action, "*"))
        assert cluster.raw(method, f"/{bucket}{rest}", body, headers, key=owner).status == 403, request
        assert cluster.raw(method, f"/{bucket}{rest}", body, headers, key=bob).status < 300, request
        if method in ("GET", "HEAD"):
            assert unsigned(cluster, f"/{bucket}{rest}", method).status == 200, request


def test_a_long_header_evades_no_deny(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")
    put_policy(s3, bucket, rule("Deny", "*", "GetObject", "/*", StringLike={"aws:Referer": "*bad"}))
    for referer, status in [("good", 200), ("bad", 403), ("x" * 5_000 + "bad", 403)]:
        assert cluster.raw("GET", f"/{bucket}/k", headers={"referer": referer}).status == status


def test_every_key_of_a_request_is_checked(cluster, owner, bob, private):
    s3, own, body = cluster.s3(1, bob), cluster.bucket(bob), random_bytes(MIB)
    home = {"Bucket": private, "Key": f"{BOB}/k"}
    s3.put_object(Bucket=own, Key="k", Body=body)
    s3.copy_object(**home, CopySource=f"{own}/k")
    s3.copy_object(Bucket=own, Key="back", CopySource=home)
    assert s3.get_object(Bucket=own, Key="back")["Body"].read() == body
    assert cluster.json("stat", f"/s3/{private}/{BOB}/k")["owner"] == OWNER
    tags = {"TagSet": [{"Key": "open", "Value": "yes"}]}
    assert error_of(s3.put_object_tagging, **home, Tagging=tags) == DENIED
    assert error_of(s3.put_object, **home, Tagging="open=yes") == DENIED
    s3.put_object_tagging(Bucket=own, Key="k", Tagging=tags)
    assert error_of(s3.copy_object, **home, CopySource=f"{own}/k") == DENIED

    upload = {"Bucket": private, "Key": "in/k"}
    assert error_of(s3.create_multipart_upload, **upload) == DENIED
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="private")["UploadId"]
    for source in [f"{private}/secret", f"{new_bucket(cluster, owner, 'k')}/k"]:
        assert error_of(s3.copy_object, **home, CopySource=source) == DENIED
        assert error_of(s3.upload_part_copy, **upload, PartNumber=1, CopySource=source) == DENIED
    etag = s3.upload_part_copy(**upload, PartNumber=1, CopySource=home)["CopyPartResult"]["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})

    for source, status in [("secret", 403), ("public/k", 403), (home["Key"], 200)]:
        target, headers = f"/{private}/{BOB}/moved?renameObject", {"x-amz-rename-source": source}
        assert cluster.raw("PUT", target, headers=headers, key=bob).status == status
    keys = [{"Key": f"{BOB}/moved"}, {"Key": "secret"}]
    result = s3.delete_objects(Bucket=private, Delete={"Objects": keys})
    assert result["Deleted"] == keys[:1]
    assert [(it["Key"], it["Code"]) for it in result["Errors"]] == [("secret", "AccessDenied")]
    assert error_of(s3.delete_bucket_policy, Bucket=private) == DENIED


def test_an_allow_keeps_the_scope_of_the_key_and_its_name_in_the_audit_log(cluster, private):
    for scope in [["--prefix", "/elsewhere"], ["--prefix", f"/s3/{private}/in"], ["--read-only"]]:
        key = cluster.key(*scope, user=BOB)
        assert cluster.raw("PUT", f"/{private}/{BOB}/scoped", key=key).error == DENIED

    def users():
        logs = [it for node in cluster.nodes for it in node.data.glob("audit/access.log")]
        lines = [line for log in logs for line in log.read_text().splitlines()]
        return {json.loads(line)["user"] for line in lines if key.access_key in line}

    assert until(users, "the denial is audited") == {BOB}


def test_a_deny_overrides_the_mode_in_both_gateways(cluster, s3, bob, shared):
    top, key = f"/s3/{shared}", "d/closed/k"
    version = s3.list_object_versions(Bucket=shared)["Versions"][0]["VersionId"]
    for rest in ["", "?versions", f"/{key}", f"/{key}?versionId={version}"]:
        assert cluster.raw("GET", f"/{shared}{rest}", key=bob).error == DENIED, rest
    assert cluster.raw("GET", f"/{shared}/open", key=bob).status == 200
    assert cluster.api("GET", f"/v1/files{top}/.snap/s/open", key=bob).status == 200
    operations = [
        {"op": "cp", "from": f"{top}/{key}", "to": f"{top}/copy"},
        {"op": "exchange", "from": f"{top}/open", "to": f"{top}/d"},
    ]
    for method, target, body in [
        *[(method, f"files{top}/{key}", b"") for method in ["GET", "DELETE"]],
        ("PUT", f"files{top}/d/closed/new", b""),
        ("POST", f"undelete{top}/d/closed/gone", b""),
        ("GET", f"versions{top}/{key}", b""),
        *[("POST", f"{route}{top}/{key}", b"") for route in ["links", "locks"]],
        *[("GET", f"{route}{top}/d", b"") for route in ["dirs", "find", "trash", "watch"]],
        *[("POST", "batch", {"operations": [operation]}) for operation in operations],
        ("GET", f"files{top}/.snap/s/{key}", b""),
        ("DELETE", f"dirs{top}/d?recursive=true", b""),
        ("POST", "rename", {"from": f"{top}/d", "to": f"{top}/e"}),
    ]:
        response = cluster.api(method, f"/v1/{target}", body, key=bob)
        assert response.status == 403 and b"bucket policy" in response.body, (method, target, body)
    removal = {"op": "rm", "path": f"{top}/d", "recursive": True}
    assert cluster.api("POST", "/v1/batch", {"operations": [removal]}, key=bob).status == 403


def test_the_http_api_obeys_a_deny_at_the_root_of_the_bucket(cluster, owner):
    bucket = new_bucket(cluster, owner, "k")
    top = f"/s3/{bucket}"
    put_policy(cluster.s3(0, owner), bucket, rule("Deny", "*", "*", "*"))
    for method, target, body in [
        *[("GET", f"{route}{top}", b"") for route in ["dirs", "find", "trash"]],
        ("PUT", f"versioning{top}", {"versioning": "enabled"}),
        ("PATCH", f"policies{top}", {"max_versions": "0"}),
        ("POST", "rename", {"from": top, "to": f"{top}-moved"}),
        ("POST", "batch", {"operations": [{"op": "rm", "path": top, "recursive": True}]}),
        ("DELETE", f"dirs{top}?recursive=true", b""),
    ]:
        response = cluster.api(method, f"/v1/{target}", body, key=owner)
        assert response.status == 403 and b"bucket policy" in response.body, (method, target, body)
    assert cluster.api("PUT", f"/v1/buckets/{bucket}/policy", {"text": None}, key=owner).status == 204
    assert cluster.api("GET", f"/v1/dirs{top}", key=owner).status == 200


def test_a_rename_gains_no_access_to_old_versions(cluster, bob, private, shared):
    for bucket, name in [(shared, "unread"), (shared, "kept"), (private, "current")]:
        s3, source = cluster.s3(0, bob), f"{name}-a"
        for body in (b"old", b"new"):
            s3.put_object(Bucket=bucket, Key=source, Body=body)
        # Under the same rules the history moves along. Under others, only a copy arrives.
        for key, version in [(f"{name}-b", 2), (f"{BOB}/gained-{name}", 1)]:
            s3.rename_object(Bucket=bucket, Key=key, RenameSource=source)
            assert cluster.json("stat", f"/s3/{bucket}/{key}")["etag"].startswith(f"{version}-"), key
            source = key


def test_a_rename_takes_no_history_to_a_lifecycle_rule(cluster, owner, bob):
    s3, bucket = cluster.s3(0, owner), cluster.bucket(owner)
    s3.put_object(Bucket=bucket, Key="a")
    actions = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
    allow = {"Effect": "Allow", "Principal": {"AWS": BOB}, "Action": actions}
    policy = {"Version": "2012-10-17", "Statement": [allow | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    rename = cluster.s3(0, bob).rename_object
    rename(Bucket=bucket, Key="b", RenameSource="a")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    expiry = {"Status": "Enabled", "Prefix": "tmp-", "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [expiry]})
    rename(Bucket=bucket, Key="c", RenameSource="b")
    rename(Bucket=bucket, Key="tmp-c", RenameSource="c")
    assert [it["Key"] for it in s3.list_object_versions(Bucket=bucket)["Versions"]] == ["c", "tmp-c"]


def test_a_condition_on_the_acl_covers_one_in_the_body(cluster, owner, shared):
    s3 = cluster.s3(0, owner)
    acl = {name: s3.get_bucket_acl(Bucket=shared)[name] for name in ["Owner", "Grants"]}
    s3.put_object_acl(Bucket=shared, Key="open", AccessControlPolicy=acl)
    everyone = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}
    acl["Grants"].append({"Grantee": everyone, "Permission": "READ"})
    assert error_of(s3.put_object_acl, Bucket=shared, Key="open", AccessControlPolicy=acl) == DENIED
    assert error_of(s3.put_bucket_acl, Bucket=shared, AccessControlPolicy=acl) == DENIED


def test_an_allow_does_not_take_away_an_upload_that_the_mode_has_admitted(cluster, bob, shared):
    s3 = cluster.s3(0, bob)
    s3.complete_multipart_upload(**start_upload(s3, shared, "parts"))
    assert cluster.json("stat", f"/s3/{shared}/parts")["owner"] == BOB


def test_an_allow_does_not_close_the_private_files_of_its_user(cluster, owner, bob, shared):
    top, login, s3 = f"/s3/{shared}/own", cluster.login(BOB), cluster.s3(0, bob)
    cluster.s3(0, owner).put_object(Bucket=shared, Key="own/lent", Body=b"old")
    for name, mode in [("closed", "700"), ("readable", "755")]:
        cluster.dfs(*login, "mkdir", "--mode", mode, f"{top}/{name}")
        s3.put_object(Bucket=shared, Key=f"own/{name}/k", Body=b"old")
        s3.put_object(Bucket=shared, Key=f"own/{name}/new/deep/k")
        s3.complete_multipart_upload(**start_upload(s3, shared, f"own/{name}/parts"))
    cluster.dfs(*login, "put", "-", f"{top}/k", input=b"old")
    cluster.dfs("chmod", "600", f"{top}/k", f"{top}/lent")
    for key in ["lent", "k", "closed/k", "readable/k"]:
        where = {"Bucket": shared, "Key": f"own/{key}"}
        assert s3.get_object(**where)["Body"].read() == b"old"
        s3.copy_object(Bucket=shared, Key="own/copy", CopySource=where)
        s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "1"}]})
        s3.put_object(**where, Body=b"new")
        s3.delete_object(**where)


def test_who_may_upload_parts_may_list_and_abort_them(cluster, owner, bob, private):
    s3 = cluster.s3(0, bob)

    def start(key, name):
        upload = start_upload(cluster.s3(0, key), private, name, ACL="private")
        del upload["MultipartUpload"]
        return upload

    own = start(bob, "in/aborted")
    assert len(s3.list_parts(**own)["Parts"]) == 1
    s3.abort_multipart_upload(**own)
    assert error_of(cluster.s3(0, owner).list_parts, **own) == (404, "NoSuchUpload")
    other = start(owner, "secret")
    assert error_of(s3.list_parts, **other) == DENIED
    assert error_of(s3.abort_multipart_upload, **other | {"Key": "in/k"}) == DENIED
    for upload in [other, start(bob, "in/kept")]:
        assert error_of(s3.abort_multipart_upload, **upload) == DENIED


def test_a_rename_shows_no_names_that_may_not_be_listed(cluster, bob, shared):
    top, own = f"/s3/{shared}/unlisted", f"/s3/{cluster.bucket(bob)}"
    cluster.s3(0, bob).put_object(Bucket=shared, Key="unlisted/k")
    move = {"from": top, "to": f"{own}/d"}
    for route, body in [("rename", move), ("batch", {"operations": [move | {"op": "mv"}]})]:
        assert b"denies s3:ListBucket" in cluster.api("POST", f"/v1/{route}", body, key=bob).body
    assert cluster.api("POST", "/v1/rename", {"from": f"{top}/k", "to": f"{own}/k"}, key=bob).status == 200


def test_no_rename_or_copy_carries_a_denied_tag(cluster, bob, shared):
    top, s3 = f"/s3/{shared}", cluster.s3(0, bob)
    for tag, status in [("open", 403), ("other", 200)]:
        for key in [f"with-{tag}", f"dir-{tag}/"]:
            s3.put_object(Bucket=shared, Key=key, Tagging=f"{tag}=yes")
        for target, headers in [
            ("untagged/", {"x-amz-copy-source": f"{shared}/dir-{tag}/"}),
            ("untagged/k?renameObject", {"x-amz-rename-source": f"with-{tag}"}),
        ]:
            assert cluster.raw("PUT", f"/{shared}/{target}", headers=headers, key=bob).status == status
    cluster.dfs("mkdir", "-p", "--mode", "777", f"{top}/plain")
    for key in ["plain/moved", "untagged/moved"]:
        move = {"from": f"{top}/with-open", "to": f"{top}/{key}"}
        for route, body in [("rename", move), ("batch", {"operations": [move | {"op": "cp"}]})]:
            assert b"denies s3:PutObject" in cluster.api("POST", f"/v1/{route}", body, key=bob).body


def test_a_search_or_watch_from_above_leaves_out_a_denied_bucket(cluster, s3, bob, shared):
    after = f"/s3/{shared}-next"
    with watch(cluster, "/s3?recursive=true", key=bob) as events:
        s3.put_object(Bucket=shared, Key="hidden")
        assert cluster.api("PUT", f"/v1/buckets/{shared}-next", key=bob).status == 204
        assert next(events)[2]["path"] == after
    page = cluster.api("GET", f"/v1/find/s3?from={shared}", key=bob).json()
    assert [it["path"] for it in page["entries"][:2]] == [f"/s3/{shared}", after]
    assert page["errors"][0]["path"] == f"/s3/{shared}"


def test_only_the_owner_sets_a_document_and_only_a_valid_one(cluster, s3, bob, shared):
    before = s3.get_bucket_policy(Bucket=shared)["Policy"]
    part = cluster.key("--prefix", f"/s3/{shared}/d", user=OWNER)
    for key in [bob, part, cluster.key("--read-only", user=OWNER)]:
        for name in ["policy", "tagging", "publicAccessBlock"]:
            assert cluster.raw("DELETE", f"/{shared}?{name}", key=key).error == DENIED
        assert cluster.api("PUT", f"/v1/buckets/{shared}/policy", {"text": None}, key=key).status == 403
    assert cluster.raw("GET", f"/{shared}?policy", key=bob).error == DENIED
    for text in ["{", before.replace(shared, "another"), before + " " * 21_000]:
        assert error_of(s3.put_bucket_policy, Bucket=shared, Policy=text) == (400, "MalformedPolicy")
        assert cluster.api("PUT", f"/v1/buckets/{shared}/policy", {"text": text}).status == 400
    assert cluster.api("PUT", f"/v1/buckets/{shared}/policy", {}).status == 400
    assert cluster.api("GET", f"/v1/buckets/{shared}/policy").json() == {"text": before}


def test_a_change_is_in_force_on_all_gateways_and_cannot_lock_out_the_owner(cluster, owner):
    s3, bucket = cluster.s3(0, owner), new_bucket(cluster, owner, "k")

    def statuses():
        return {cluster.raw("GET", f"/{bucket}/k", key=owner, node=node).status for node in range(3)}

    link = cluster.api("POST", f"/v1/links/s3/{bucket}/k", key=owner).json()["url"]
    assert statuses() == {200}
    text = put_policy(s3, bucket, rule("Deny", "*", "*", "*"))
    assert statuses() == {403}
    assert cluster.api("GET", link).status == 403
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text
    s3.delete_bucket_policy(Bucket=bucket)
    assert statuses() == {200}


def test_an_absent_setting_is_404(cluster, bucket):
    for name, code in {
        "policy": "NoSuchBucketPolicy",
        "publicAccessBlock": "NoSuchPublicAccessBlockConfiguration",
        "lifecycle": "NoSuchLifecycleConfiguration",
        "object-lock": "ObjectLockConfigurationNotFoundError",
        "replication": "ReplicationConfigurationNotFoundError",
        "website": "NoSuchWebsiteConfiguration",
        "ownershipControls": "OwnershipControlsNotFoundError",
    }.items():
        assert cluster.raw("GET", f"/{bucket}?{name}").error == (404, code)
        assert cluster.raw("GET", f"/missing?{name}").error == (404, "NoSuchBucket")


def test_the_public_access_block_covers_acls_and_policies(cluster, s3, bucket):
    where, public = {"Bucket": bucket, "Key": "acl"}, rule("Allow", "*", "GetObject", "/policy")
    s3.put_object(**where, ACL="public-read")
    s3.put_object(Bucket=bucket, Key="policy")
    acl = {name: s3.get_object_acl(**where)[name] for name in ["Owner", "Grants"]}
    text = put_policy(s3, bucket, public)
    assert {unsigned(cluster, f"/{bucket}/{key}").status for key in ["acl", "policy"]} == {200}
    upload = start_upload(s3, bucket, "parts", ACL="public-read")
    names = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"]
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=dict.fromkeys(names, True))
    assert {unsigned(cluster, f"/{bucket}/{key}").status for key in ["acl", "policy"]} == {403}
    assert error_of(s3.put_bucket_policy, Bucket=bucket, Policy=text) == DENIED
    assert error_of(s3.complete_multipart_upload, **upload) == DENIED
    assert error_of(s3.put_object, **where, ACL="public-read") == DENIED
    assert error_of(s3.put_object_acl, **where, AccessControlPolicy=acl) == DENIED
    assert error_of(s3.put_bucket_acl, Bucket=bucket, AccessControlPolicy=acl) == DENIED


@pytest.mark.slow
def test_no_copy_carries_a_policy_and_only_a_rollback_changes_one(cluster, s3, bucket, tmp_path):
    top = f"/s3/{bucket}"
    s3.put_object(Bucket=bucket, Key="k")
    first = put_policy(s3, bucket, rule("Allow", "*", "GetObject", "*"))
    cluster.dfs("snapshot", "create", top, "s")
    cluster.dfs("cp", "-r", "-a", top, f"{top}-copy")
    cluster.dfs("snapshot", "clone", top, "s", f"{top}-clone")
    cluster.dfs("sync", "-a", f"dfs:{top}", tmp_path / "local")
    cluster.dfs("sync", "-a", tmp_path / "local", f"dfs:{top}-sync")
    for copy in [f"{bucket}-{name}" for name in ["copy", "clone", "sync"]]:
        assert keys_of(s3, copy) == ["k"]
        assert error_of(s3.get_bucket_policy, Bucket=copy) == (404, "NoSuchBucketPolicy")
    later = put_policy(s3, bucket, rule("Allow", "*", "ListBucket", ""))
    for command, text in [
        (["sync", "-a", tmp_path / "local", f"dfs:{top}"], later),
        (["snapshot", "rollback", top, "s"], first),
    ]:
        cluster.dfs("xattr", "set", top, "user.later", "1")
        cluster.dfs(*command)
        assert cluster.dfs("xattr", "ls", top).stdout == b""
        assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text


@pytest.mark.slow
def test_a_new_bucket_does_not_inherit_the_policy_of_its_name(cluster, s3, bucket):
    put_policy(s3, bucket, rule("Allow", "*", "ListBucket", ""))
    assert unsigned(cluster, f"/{bucket}").status == 200
    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    assert unsigned(cluster, f"/{bucket}").error == DENIED


@pytest.mark.slow
def test_mc_anonymous(cluster, s3, bucket, tmp_path):
    provide("need_conda", "minio-client=2025.08.13.08.35.41")
    key, prefix = cluster.admin_key, f"dfs/{bucket}/public"

    def mc(*args):
        return subprocess.check_output(["mc", "--config-dir", tmp_path, *args], text=True, timeout=60)

    def statuses():
        return [unsigned(cluster, f"/{bucket}/{name}").status for name in ["public/k", "secret"]]

    mc("alias", "set", "dfs", cluster.nodes[0].s3_url, key.access_key, key.secret_key)
    for name in ["public/k", "secret"]:
        s3.put_object(Bucket=bucket, Key=name)
    for level, status in [("upload", 403), ("public", 200), ("private", 403), ("download", 200)]:
        mc("anonymous", "set", level, prefix)
        assert f"is `{level}`" in mc("anonymous", "get", prefix)
        assert statuses() == [status, 403]
    links = mc("anonymous", "--recursive", "links", f"dfs/{bucket}").split()
    assert links == [f"{cluster.nodes[0].s3_url}/{bucket}/public/k"]
