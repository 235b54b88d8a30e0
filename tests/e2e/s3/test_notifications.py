"""The events of buckets, for webhooks and for listeners."""

import contextlib
import http.client
import json
import os
import random
import shutil
import threading

import pytest

from e2e.harness import Mount, Repeater, run, running, until, why_no_fuse
from e2e.harness.receiver import Receiver
from e2e.harness.sessions import failure


@pytest.fixture
def receiver(cluster, bucket):
    with Receiver(cluster, bucket, token="bearer-token") as receiver:
        yield receiver
        cluster.dfs("webhook", "rm", "--yes", bucket)


def shown(events):
    return [repr(it) for it in events]


def test_each_operation_of_s3_sends_its_event_with_the_object_of_that_time(s3, bucket, receiver):
    rule = receiver.subscribe(s3, bucket)
    assert s3.get_bucket_notification_configuration(Bucket=bucket)["QueueConfigurations"] == [rule]
    receiver.status = 503
    first = s3.put_object(Bucket=bucket, Key="d/a b+c", Body=b"one")["ETag"]
    second = s3.put_object(Bucket=bucket, Key="d/a b+c", Body=b"three")["ETag"]
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "d/a b+c"})
    s3.put_object_tagging(Bucket=bucket, Key="copy", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_object(Bucket=bucket, Key="d/a b+c")
    s3.delete_object(Bucket=bucket, Key="missing")
    s3.put_object(Bucket=bucket, Key="dir/")
    s3.delete_object(Bucket=bucket, Key="dir/")
    receiver.status = 200

    events = receiver.take(7)
    assert shown(events) == [
        *["Put d/a b+c", "Put d/a b+c", "Copy copy", "CompleteMultipartUpload parts"],
        *["Delete d/a b+c", "Put dir/", "Delete dir/"],
    ]
    assert [(it.object["size"], f'"{it.object["eTag"]}"') for it in events[:2]] == [(3, first), (5, second)]
    assert events[0].object["key"] == "d%2Fa+b%2Bc"
    assert events[0].record["s3"]["configurationId"] == "rule"
    assert set(receiver.requests) == {("/secret-path", "Bearer bearer-token")}


def test_the_events_of_a_versioned_bucket_follow_the_current_version(s3, bucket, receiver):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    receiver.subscribe(s3, bucket)
    key = {"Bucket": bucket, "Key": "d/k"}
    ids = [s3.put_object(**key, Body=bytes(size))["VersionId"] for size in range(3)]
    s3.delete_object(**key, VersionId=ids[0])
    marker = s3.delete_object(**key)["VersionId"]
    for id in [marker, ids[2], ids[1]]:
        s3.delete_object(**key, VersionId=id)
    assert [(it.name, it.object.get("versionId")) for it in receiver.take(7)] == [
        *[("Put", id) for id in ids],
        *[("DeleteMarkerCreated", marker), ("Put", ids[2]), ("Put", ids[1]), ("Delete", None)],
    ]


def test_the_command_line_notifies_and_a_directory_sends_one_resync(cluster, s3, bucket, receiver):
    top = f"/s3/{bucket}"
    receiver.subscribe(s3, bucket)
    cluster.dfs("mkdir", "-p", f"{top}/a", f"{top}/shard")
    cluster.dfs("shard", "split", f"{top}/shard")
    cluster.dfs("put", "-", f"{top}/a/f", input=bytes(300_000))
    cluster.dfs("ln", "-s", "f", f"{top}/a/link")
    cluster.dfs("policy", "set", top, "--ec", "2+1")
    assert cluster.json("policy", "apply", top)["rewritten"] == 1
    cluster.dfs("mv", f"{top}/a/f", f"{top}/shard/g")
    cluster.dfs("mv", f"{top}/a", f"{top}/b")
    cluster.dfs("rm", "-r", f"{top}/shard")
    cluster.dfs("undelete", f"{top}/shard")
    cluster.dfs("mv", f"{top}/shard/g", f"/{bucket}-outside")
    assert shown(receiver.take(8)) == [
        *["Put a/f", "Delete a/f", "Put shard/g", "Resync a/", "Resync b/"],
        *["Resync shard/", "Resync shard/", "Delete shard/g"],
    ]


@pytest.mark.skipif(bool(why_no_fuse()), reason="needs FUSE")
def test_a_write_through_a_mount_notifies(cluster, s3, bucket, receiver):
    receiver.subscribe(s3, bucket, "s3:ObjectCreated:*", prefix="in/", suffix=".txt")
    with contextlib.closing(Mount(cluster, f"/s3/{bucket}")) as mount:
        mount.start()
        (mount.path / "in").mkdir()
        for name in ["out.txt", "in/other", "in/f.txt"]:
            (mount.path / name).write_text("text")
    until(lambda: any(it.object["size"] == 4 for it in receiver.events), "the content is announced")
    assert {it.key for it in receiver.events} == {"in/f.txt"}
    etag = s3.head_object(Bucket=bucket, Key="in/f.txt")["ETag"]
    assert receiver.events[-1].object["eTag"] == etag.strip('"')


def test_the_rules_of_a_removed_user_end_with_their_bucket(cluster, receiver):
    key = cluster.key(user="events-gone")
    bucket = cluster.bucket(key)
    receiver.subscribe(cluster.s3(key=key), bucket)
    cluster.dfs("user", "rm", "--yes", "events-gone")
    assert f"/s3/{bucket} ".encode() in cluster.dfs("webhook", "ls").stdout
    cluster.dfs("bucket", "rm", bucket)
    until(lambda: f"/s3/{bucket} ".encode() not in cluster.dfs("webhook", "ls").stdout, "the rules are gone")


def test_the_end_of_the_rules_of_a_renamed_bucket_is_logged(new_cluster):
    cluster = new_cluster(1)
    bucket = cluster.bucket()
    with Receiver(cluster, "renamed") as receiver:
        receiver.subscribe(cluster.s3(), bucket)
        cluster.dfs("mv", f"/s3/{bucket}", f"/s3/{bucket}-new")
        until(lambda: "loses its notification rules" in cluster.nodes[0].log(), "the node warns")


def test_a_webhook_learns_only_what_the_author_of_its_rules_may_list(cluster, receiver):
    key, other = cluster.key(user="events-ann"), cluster.key(user="events-bob")
    bucket, s3 = cluster.bucket(key), cluster.s3(key=key)
    top = f"/s3/{bucket}"
    receiver.subscribe(s3, bucket)
    assert failure(receiver.subscribe, cluster.s3(key=other), bucket).startswith("AccessDenied")
    assert failure(cluster.s3(key=other).get_bucket_notification_configuration, Bucket=bucket).startswith(
        "AccessDenied"
    )
    for limit in ["--read-only", "--actions=list,settings"]:
        limited = cluster.s3(key=cluster.key(limit, user="events-ann"))
        assert failure(receiver.subscribe, limited, bucket).startswith("AccessDenied")

    cluster.dfs("mkdir", f"{top}/private")
    cluster.dfs("chmod", "700", f"{top}/private")
    cluster.dfs("put", "-", f"{top}/private/stays", input=b"secret")
    cluster.dfs("put", "-", f"{top}/private/hidden", input=b"secret")
    cluster.dfs("chmod", "600", f"{top}/private/hidden")
    cluster.dfs("mv", f"{top}/private/hidden", f"{top}/closed")
    (event,) = receiver.take(1)
    assert (event.key, event.object.get("eTag")) == ("closed", None)

    s3.delete_object(Bucket=bucket, Key="closed")
    cluster.dfs("rm", "-r", f"{top}/private")
    assert shown(receiver.take(2)) == ["Delete closed", "Resync private/"]
    # This event also stands for the changes that had not been read yet.
    s3.delete_bucket(Bucket=bucket)
    assert shown(receiver.take(1)) == ["Resync "]
    cluster.s3(key=other).create_bucket(Bucket=bucket)
    assert "QueueConfigurations" not in cluster.s3(key=other).get_bucket_notification_configuration(
        Bucket=bucket
    )
    until(
        lambda: not any(it["buckets"] for it in cluster.json("webhook", "ls") if it["arn"] == receiver.arn),
        "it ends",
    )


def test_a_directory_that_is_opened_sends_a_resync_only_if_it_was_closed_to_the_author(cluster, receiver):
    key = cluster.key(user="events-ann")
    bucket, s3 = cluster.bucket(key), cluster.s3(key=key)
    top = f"/s3/{bucket}"
    receiver.subscribe(s3, bucket)
    cluster.dfs("mkdir", "--mode", "700", *[f"{top}/{it}" for it in ["closed", "shard", "empty", "own"]])
    cluster.dfs("chown", "events-ann", f"{top}/own")
    cluster.dfs("shard", "split", f"{top}/shard")
    for name in ["closed", "own", "shard"]:
        cluster.dfs("put", "-", f"{top}/{name}/f", input=b"text")
    cluster.dfs("chmod", "500", f"{top}/closed")
    cluster.dfs("chmod", "755", top, f"{top}/empty", f"{top}/own", f"{top}/closed")
    assert shown(receiver.take(2)) == ["Put own/f", "Resync closed/"]
    cluster.dfs("chmod", "755", f"{top}/shard")
    assert shown(receiver.take(1)) == ["Resync shard/"]


def test_a_policy_tests_a_delivery_like_the_request_that_has_set_the_rules(cluster, receiver):
    key = cluster.key(user="events-ann")
    bucket, s3 = cluster.bucket(key), cluster.s3(key=key)
    for condition in [
        {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
        {"StringNotLike": {"aws:UserAgent": "Boto*"}},
    ]:
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket", "Condition": condition}
        policy = {"Statement": {**deny, "Resource": f"arn:aws:s3:::{bucket}"}}
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
        receiver.subscribe(s3, bucket)
        name = next(iter(condition))
        s3.put_object(Bucket=bucket, Key=name)
        until(lambda name=name: name in [it.key for it in receiver.events], "the event arrives")


def test_a_multipart_object_that_comes_back_is_a_put(cluster, s3, bucket, receiver):
    upload = {"Bucket": bucket, "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    receiver.subscribe(s3, bucket, "s3:ObjectCreated:*")
    path = f"/s3/{bucket}/k"
    for command in [("rm", path), ("undelete", path), ("mv", path, f"/{bucket}"), ("mv", f"/{bucket}", path)]:
        cluster.dfs(*command)
    s3.put_object(Bucket=bucket, Key="k")
    assert shown(receiver.take(3)) == 3 * ["Put k"]
    newest, _ = s3.list_object_versions(Bucket=bucket)["Versions"]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=newest["VersionId"])
    assert [(it.name, it.object["size"]) for it in receiver.take(1)] == [("Put", 4)]


def test_a_restore_that_changes_only_the_etag_notifies(cluster, s3, bucket, receiver, tmp_path):
    top = f"/s3/{bucket}"
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"text")["ETag"]
    cluster.dfs("backup", "create", top, tmp_path)
    s3.delete_object(Bucket=bucket, Key="k")
    cluster.dfs("backup", "restore", tmp_path, "latest", f"dfs:{top}")
    receiver.subscribe(s3, bucket)
    cluster.dfs("backup", "restore", "-a", "--overwrite", tmp_path, "latest", f"dfs:{top}")
    assert [(it.key, it.object["eTag"]) for it in receiver.take(1)] == [("k", etag.strip('"'))]


def test_the_key_of_a_hidden_directory_is_announced_when_it_comes_back(cluster, s3, bucket, receiver):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ["d/", "d/f"]:
        s3.put_object(Bucket=bucket, Key=key)
    marker = s3.delete_object(Bucket=bucket, Key="d/f")["VersionId"]
    receiver.subscribe(s3, bucket)
    cluster.dfs("rmdir", f"/s3/{bucket}/d")
    s3.delete_object(Bucket=bucket, Key="d/f", VersionId=marker)
    assert shown(receiver.take(3)) == ["Delete d/", "Put d/", "Put d/f"]


def test_a_user_cannot_flood_the_root_group_with_rules(cluster):
    key = cluster.key(user="events-flood")
    target = f"/{cluster.bucket(key)}?notification"

    def is_slowed():
        xml = b"<NotificationConfiguration/>"
        requests = [cluster.start_raw("PUT", target, xml, key=key) for _ in range(40)]
        for request in requests:
            request.sendall(xml)
        statuses = set()
        for request in requests:
            with request, request.makefile("rb") as response:
                statuses.add(response.readline().split()[1])
        assert statuses <= {b"200", b"503"}
        return b"503" in statuses

    until(is_slowed, "some are refused")


def test_a_rule_that_could_not_be_followed_is_refused(s3, bucket, receiver):
    for event in ["s3:ObjectAccessed:*", "s3:ObjectTagging:*", "s3:ObjectCreated:Post"]:
        assert failure(receiver.subscribe, s3, bucket, event).startswith("InvalidArgument")
    assert failure(receiver.subscribe, s3, bucket, prefix="a*").startswith("NotImplemented")
    events = {"Events": ["s3:ObjectCreated:*"]}
    for configuration in [
        {"QueueConfigurations": [{"QueueArn": "arn:minio:sqs::unknown:webhook", **events}]},
        {"QueueConfigurations": [{"QueueArn": "arn:aws:sqs:us-east-1:1:queue", **events}]},
        {"TopicConfigurations": [{"TopicArn": receiver.arn, **events}]},
        {"EventBridgeConfiguration": {}},
    ]:
        error = failure(
            s3.put_bucket_notification_configuration, Bucket=bucket, NotificationConfiguration=configuration
        )
        assert error.startswith("InvalidArgument")


@pytest.mark.parametrize(
    ("status", "why"), [(None, "timed out"), (307, "redirects")], ids=["hangs", "redirects"]
)
def test_a_dead_webhook_is_reported_and_gets_its_backlog_later(new_cluster, status, why):
    cluster = new_cluster(1)
    s3, bucket = cluster.s3(), cluster.bucket()
    with Receiver(cluster, "dead", token="bearer-token") as dead, Receiver(cluster, "alive") as alive:
        dead.status = status
        rules = [it.subscribe(s3, bucket) for it in (dead, alive)]
        s3.put_bucket_notification_configuration(
            Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules}
        )
        for number in range(20):
            s3.put_object(Bucket=bucket, Key=f"{number:02}")
        alive.take(20)

        def is_reported(status):
            return any(it["code"] == "webhook_backlog" for it in status["checks"])

        cluster.wait_for_status(is_reported, "the backlog is reported")
        listing = cluster.dfs("webhook", "ls").stdout.decode()
        assert why in listing
        for secret in ["secret-path", "bearer-token"]:
            assert (
                secret
                not in listing + cluster.nodes[0].log() + cluster.dfs("audit", status=None).stdout.decode()
            )
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        dead.status = 200
        assert [it.key for it in dead.take(20)] == [f"{number:02}" for number in range(20)]
        assert {path for path, _ in dead.requests} == {"/secret-path"}
        cluster.wait_for_status(lambda status: not is_reported(status), "the backlog is gone")


def test_a_gap_is_reported_and_the_events_go_on(new_cluster):
    cluster = new_cluster(1)
    key = cluster.key(user="ann")
    s3, bucket = cluster.s3(key=key), cluster.bucket(key)
    inner = f"/s3/{bucket}/inner"
    with Receiver(cluster, "hook") as receiver:
        receiver.subscribe(s3, bucket)
        cluster.dfs("user", "disable", "ann")
        until(lambda: b"ann is disabled" in cluster.dfs("webhook", "ls").stdout, "the delivery has stopped")
        # Without the policy of that time, the shard cannot tell which of these changes ann may see.
        policy = {
            "Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "*"}
        }
        cluster.dfs("mkdir", inner)
        cluster.dfs("bucket", "set", inner, "policy", "-", input=json.dumps(policy).encode())
        cluster.dfs("put", "-", f"{inner}/f", input=b"text")
        cluster.dfs("rm", "-r", "--purge", "--yes", inner)
        cluster.dfs("user", "enable", "ann")
        assert shown(receiver.take(1)) == ["Resync "]
        s3.put_object(Bucket=bucket, Key="later")
        assert shown(receiver.take(1)) == ["Put later"]
        cluster.wait_for_status(
            lambda status: "webhook_gap" in [it["code"] for it in status["checks"]], "a warning"
        )


def listing(s3, bucket, prefix=""):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
    objects = [it for page in pages for it in page.get("Contents", [])]
    return {it["Key"]: it["ETag"].strip('"') for it in objects if not it["Key"].endswith("/")}


def test_a_receiver_equals_the_bucket_after_kills_splits_and_merges(new_cluster):
    cluster = new_cluster(3)
    bucket, lock = cluster.bucket(), threading.Lock()
    top = f"/s3/{bucket}"
    cluster.dfs("mkdir", f"{top}/a", f"{top}/b")

    def change():
        key = {"Bucket": bucket, "Key": f"{random.choice('ab')}/{random.randrange(20)}"}
        with lock:
            s3 = cluster.s3(random.randrange(3))
        try:
            s3.delete_object(**key) if random.random() < 0.3 else s3.put_object(**key, Body=os.urandom(9))
        except Exception:  # noqa: S110 - its node may be down
            pass

    with Receiver(cluster, "mirror") as receiver:
        receiver.subscribe(cluster.s3(), bucket)

        def goes_on():
            count = len(receiver.events)
            until(lambda: len(receiver.events) > count + 30, "more events arrive")

        with Repeater(change), Repeater(change), Repeater(change):
            for step in [
                ("split", f"{top}/a"),
                ("split", top),
                ("split", f"{top}/b", "--at", "3"),
                ("merge", f"{top}/a"),
            ]:
                goes_on()
                cluster.dfs("shard", *step)
                leader = next(it["leader"] for it in cluster.json("status")["shards"] if it["shard"] == 0)
                node = next(it for it in cluster.nodes if it.id == leader)
                node.kill()
                goes_on()
                node.start()
                cluster.wait_until_healthy()

        def applied(events):
            return {
                key: etag for key, etag in {it.key: it.object.get("eTag") for it in events}.items() if etag
            }

        until(
            lambda: applied(list(receiver.events)) == listing(cluster.s3(), bucket),
            "the receiver equals the bucket",
        )
        assert applied(sorted(receiver.events, key=lambda it: it.object["sequencer"])) == applied(
            receiver.events
        )
        assert "Resync" not in {it.name for it in receiver.events}


def listen(cluster, target, key=None):
    response = http.client.HTTPResponse(cluster.start_raw("GET", target, key=key))
    response.begin()
    return response


def next_event(response):
    while not (records := json.loads(response.readline())["Records"]):
        pass
    return records[0]["eventName"], records[0]["s3"]["object"]["key"]


def test_a_listener_gets_plain_keys_until_it_has_to_list_again(cluster, s3, bucket):
    events = "events=s3%3AObjectAccessed%3A%2A&events=s3%3AObjectCreated%3A%2A"
    response = listen(cluster, f"/{bucket}?{events}&ping=1&prefix=d%2F&suffix=")
    assert response.status == 200
    s3.put_object(Bucket=bucket, Key="other")
    s3.put_object(Bucket=bucket, Key="d/a b+c")
    cluster.dfs("mv", f"/s3/{bucket}/d", f"/s3/{bucket}/e")
    assert [next_event(response) for _ in range(2)] == [
        ("s3:ObjectCreated:Put", "d/a b+c"),
        ("dfs:Resync", "d/"),
    ]
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        response.read()

    assert listen(cluster, f"/{bucket}?{events}&prefix=a&prefix=b").status == 400
    assert listen(cluster, f"/{bucket}?{events}&suffix=%2A.jpg").status == 501
    assert listen(cluster, f"/{bucket}?{events}", cluster.key(user="events-eve")).status == 403
    assert cluster.raw("GET", f"/{bucket}?{events}", signed=False).status == 403
    key = cluster.key()
    response = listen(cluster, f"/{bucket}?{events}", key)
    cluster.dfs("key", "rm", "--yes", key.access_key)
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        response.read()


@pytest.mark.slow
def test_mc_adds_a_rule_and_mirrors_a_watched_bucket(cluster, s3, bucket, receiver, tmp_path):
    mc = shutil.which("mc") or shutil.which("mcli")
    alias = cluster.nodes[0].s3_url.replace("://", f"://{cluster.admin_key.bearer}@")
    env = os.environ | {"MC_HOST_dfs": alias, "MC_CONFIG_DIR": str(tmp_path / "mc")}
    run(mc, "event", "add", f"dfs/{bucket}", receiver.arn, "--event", "put,delete", env=env)
    copy = tmp_path / "copy"
    copy.mkdir()

    def has(*names):
        return {str(it.relative_to(copy)) for it in copy.rglob("*") if it.is_file()} == set(names)

    s3.put_object(Bucket=bucket, Key="first", Body=b"text")
    with running(mc, "mirror", "--watch", "--remove", f"dfs/{bucket}", copy, log=tmp_path / "log", env=env):
        until(lambda: has("first"), "mc has listed the bucket")
        s3.put_object(Bucket=bucket, Key="d/a b+c", Body=b"text")
        s3.delete_object(Bucket=bucket, Key="first")
        until(lambda: has("d/a b+c"), "mc has followed the events")
        cluster.dfs("mv", f"/s3/{bucket}/d", f"/s3/{bucket}/e")
        until(lambda: has("e/a b+c"), "mc has listed again")
    assert shown(receiver.take(5))[:3] == ["Put first", "Put d/a b+c", "Delete first"]
