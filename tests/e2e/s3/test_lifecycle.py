"""Lifecycle rules: their document, their headers, `dfs lifecycle run` and the schedule."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from pathlib import Path

import pytest

from e2e.harness import error_of, keys_of, provide, until

OWNER = "lifecycle-owner"
PAST = {"Date": datetime(2020, 1, 1, tzinfo=UTC)}
TAG = {"Key": "class", "Value": "a b"}
ABORT = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}


def set_rules(s3, bucket, *rules):
    rules = [{"ID": f"r {index}", "Status": "Enabled", "Filter": {}} | it for index, it in enumerate(rules)]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    return rules


def set_versioning(s3, bucket, status="Enabled"):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def counts(output):
    return {name: it for name, it in json.loads(output).items() if it and name not in ("bucket", "dry_run")}


def run(cluster, *args, status=0):
    return counts(cluster.dfs("--json", "lifecycle", "run", *args, status=status).stdout)


def message_of(cluster, code, bucket):
    """Returns what the health checks with this code say about a bucket."""
    checks = json.loads(cluster.dfs("--json", "status", status=None).stdout)["checks"]
    return "".join(it["message"] for it in checks if it["code"] == code and f"/s3/{bucket}" in it["message"])


def history(s3, bucket):
    """Returns the keys and sizes of all versions, and the keys of all delete markers."""
    page = s3.list_object_versions(Bucket=bucket)
    versions = [(it["Key"], it["Size"]) for it in page.get("Versions", [])]
    return versions, [it["Key"] for it in page.get("DeleteMarkers", [])]


def fill(cluster, bucket, directory, count):
    """Creates empty objects, and returns their keys."""
    for index in range(count):
        (directory / f"{index:04}").touch()
    cluster.dfs("put", "-r", directory, f"/s3/{bucket}/d")
    return [f"d/{index:04}" for index in range(count)]


@contextlib.contextmanager
def paused_run(cluster, bucket, first_key):
    """Stops a run after its first delete, and lets it finish afterwards."""
    command = cluster.command("--json", "lifecycle", "run", bucket)
    process = subprocess.Popen(command, env=cluster.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def has_started():
        process.send_signal(signal.SIGCONT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.002)
        process.send_signal(signal.SIGSTOP)
        return cluster.raw("HEAD", f"/{bucket}/{first_key}").status == 404

    try:
        until(has_started, "the run deletes", interval=0)
        yield process
        process.send_signal(signal.SIGCONT)
        process.wait(60)
    finally:
        process.kill()


def test_a_document_with_one_bad_element_is_rejected_whole(cluster, s3, bucket):
    def rule(content):
        return f"<Rule><Status>Enabled</Status>{content}</Rule>"

    days = "<Expiration><Days>1</Days></Expiration>"
    for bad, status in [
        ("<Unknown>1</Unknown>", 400),
        (rule(""), 400),
        (rule(days.replace("1", "-1")), 400),
        (rule("<Expiration><Date>2030-01-01T00:00:00+02:00</Date></Expiration>"), 400),
        (rule(days + "<Prefix>a</Prefix><Filter/>"), 400),
        (rule(days + "<Filter><Suffix>a</Suffix></Filter>"), 400),
        (rule(days + "<Filter><And><Suffix>a</Suffix></And></Filter>"), 400),
        # Without their text, these two would match all keys.
        (rule(days + "<Filter>logs/</Filter>"), 400),
        (rule(days + "<Prefix><![CDATA[logs/]]></Prefix>"), 501),
        (rule(days + "<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>"), 501),
    ]:
        body = f"<LifecycleConfiguration>{rule(days)}{bad}</LifecycleConfiguration>"
        assert cluster.raw("PUT", f"/{bucket}?lifecycle", body.encode()).status == status, bad
    cluster.dfs("chmod", "777", f"/s3/{bucket}")
    assert error_of(set_rules, cluster.s3(key=cluster.key(user=OWNER)), bucket, ABORT)[0] == 403
    assert error_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket)[0] == 404
    assert b"has no lifecycle rules" in cluster.dfs("lifecycle", "run", bucket, status=3).stderr


def test_filters_headers_and_a_dry_run(cluster, s3, bucket):
    sizes = {"Prefix": "size", "ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 3}
    rules = set_rules(
        s3,
        bucket,
        {"Filter": {"Prefix": "new/"}, "Expiration": {"Days": 1}},
        ABORT,
        {"Filter": {"Prefix": "old/"}, "Expiration": PAST},
        {"Filter": {"Prefix": " "}, "Expiration": PAST},
        {"Filter": {"Tag": TAG}, "Expiration": PAST},
        {"Filter": {"And": sizes}, "Expiration": PAST},
        {"Status": "Disabled", "Expiration": PAST},
    )
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules

    def is_second_midnight(time):
        return time.timestamp() % 86400 == 0 and 0.99 < (time - datetime.now(UTC)) / timedelta(1) <= 2

    new = {"Bucket": bucket, "Key": "new/k"}
    created = s3.create_multipart_upload(**new)
    upload = new | {"UploadId": created["UploadId"]}
    for response in [created, s3.list_parts(**upload)]:
        assert is_second_midnight(response["AbortDate"]) and response["AbortRuleId"] == "r%201"
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1)["ETag"]}]
    assert run(cluster, bucket) == {}
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="older", Tagging="class=a")
    for response in [
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}),
        s3.put_object(**new),
        s3.copy_object(**new, CopySource=f"{bucket}/older"),
        s3.head_object(**new),
        s3.get_object(**new),
    ]:
        date = re.fullmatch('expiry-date="(.+)", rule-id="r%200"', response["Expiration"])[1]
        assert is_second_midnight(parsedate_to_datetime(date))

    for key, size in {"old/": 0, "old/k": 0, "size1": 1, "size2": 2, "size3": 3, "tag/kept": 0}.items():
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    for key in ["tag/", "tag/k"]:
        s3.put_object(Bucket=bucket, Key=key, Tagging="x=y&class=a%20b")
    assert run(cluster, "--dry-run", bucket) == run(cluster, f"/s3/{bucket}") == {"expired": 5}
    assert keys_of(s3, bucket) == ["new/k", "older", "size1", "size3", "tag/kept"]
    cluster.dfs("undelete", f"/s3/{bucket}/size2")

    cluster.dfs("mv", f"/s3/{bucket}", f"/s3/{bucket}-saved")
    assert b"another owner or name" in cluster.dfs("lifecycle", "run", f"{bucket}-saved", status=4).stderr
    until(lambda: "lifecycle rules" in message_of(cluster, "bucket_suspended", bucket), "status names it")
    s3.delete_bucket_lifecycle(Bucket=f"{bucket}-saved")
    until(lambda: not message_of(cluster, "bucket_suspended", bucket), "the check has cleared")


def test_locked_versions_are_retained(cluster, s3, bucket):
    cluster.dfs("policy", "set", "--yes", "--object-lock", f"/s3/{bucket}")
    retention = {
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(1),
    }
    for size, lock in enumerate([{}, retention, {"ObjectLockLegalHoldStatus": "ON"}, {}, {}, retention]):
        s3.put_object(Bucket=bucket, Key="k", Body=bytes(size), **lock)
    s3.delete_object(Bucket=bucket, Key="never")
    set_rules(
        s3,
        bucket,
        {"Expiration": PAST, "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 1}},
        {"Expiration": {"ExpiredObjectDeleteMarker": True}},
    )
    lines = cluster.dfs("lifecycle", "run", "--dry-run", "-v", f"s3://{bucket}/").stderr.decode()
    assert sorted(re.findall(r"dfs: (.*) \(version (\d)\)", lines)) == [
        ("erase k", "1"),
        ("erase k", "4"),
        ("erase the marker never", "1"),
        ("expire k", "6"),
        ("keep the locked k", "2"),
        ("keep the locked k", "3"),
    ]
    expected = {"expired": 1, "erased_versions": 2, "erased_markers": 1, "retained": 2}
    assert run(cluster, "--dry-run", bucket) == run(cluster, bucket) == expected
    assert history(s3, bucket) == ([("k", 5), ("k", 4), ("k", 2), ("k", 1)], ["k"])


@pytest.mark.slow
def test_a_history_longer_than_a_page_in_a_suspended_bucket(cluster, s3, bucket):
    set_versioning(s3, bucket)
    for size in range(510):
        cluster.raw("PUT", f"/{bucket}/k", bytes(size), {"x-amz-tagging": "class=a+b" if size else "x=y"})
    set_versioning(s3, bucket, "Suspended")
    s3.put_object(Bucket=bucket, Key="k", Body=b"null")
    noncurrent = {"Filter": {"Tag": TAG}, "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 2}}
    set_rules(s3, bucket, {"Expiration": PAST}, noncurrent)
    assert run(cluster, bucket) == {"expired": 1, "erased_versions": 507}
    assert history(s3, bucket) == ([("k", 509), ("k", 508), ("k", 0)], ["k"])


@pytest.mark.slow
def test_what_the_owner_may_not_delete_is_reported_and_skipped(cluster, s3):
    bucket, owner = cluster.bucket(cluster.key(user=OWNER)), cluster.login(OWNER)
    for key in ["a", "b/private", "c/read-only", "d/other-shard", "e"]:
        s3.put_object(Bucket=bucket, Key=key)
    for name, mode in {"b": "700", "c": "755", "d": "777"}.items():
        cluster.dfs("chown", "admin", f"/s3/{bucket}/{name}")
        cluster.dfs("chmod", mode, f"/s3/{bucket}/{name}")
    cluster.dfs("shard", "split", f"/s3/{bucket}/d")
    set_rules(s3, bucket, {"Expiration": PAST})
    cluster.dfs(*cluster.login("lifecycle-other"), "lifecycle", "run", "--dry-run", bucket, status=5)
    done = cluster.dfs(*owner, "--json", "lifecycle", "run", bucket, status=None)
    assert counts(done.stdout) == {"expired": 3, "failed": 2}
    assert done.returncode and b"c/read-only" in done.stderr
    assert [key for key in keys_of(s3, bucket) if key != "d/"] == ["b/private", "c/read-only"]


@pytest.mark.slow
@pytest.mark.parametrize("is_versioned", [False, True])
def test_a_run_spares_what_changes_meanwhile_and_stops_with_its_rules(
    cluster, s3, bucket, tmp_path, is_versioned
):
    if is_versioned:
        set_versioning(s3, bucket)
    keys = fill(cluster, bucket, tmp_path, 520)
    set_rules(s3, bucket, {"Expiration": PAST})
    # The run has evaluated its first page, which ends with these three.
    overwritten, retagged, recreated = keys[497:500]
    with paused_run(cluster, bucket, keys[0]) as process:
        s3.put_object(Bucket=bucket, Key=overwritten)
        s3.put_object_tagging(Bucket=bucket, Key=retagged, Tagging={"TagSet": [TAG]})
        s3.delete_object(Bucket=bucket, Key=recreated)
        s3.put_object(Bucket=bucket, Key=recreated)
        set_rules(s3, bucket, ABORT)
    output, errors = process.communicate()
    assert (process.returncode, counts(output)) == (4, {"expired": 497})
    assert b"have changed" in errors
    assert keys_of(s3, bucket) == keys[497:]


def test_the_schedule_is_listed_as_a_worker(cluster):
    def has_run():
        workers = cluster.json("status", "--workers")["workers"]
        return any(it["name"] == "lifecycle" and it["runs"] and it["queue_length"] == 0 for it in workers)

    until(has_run, "the worker has polled the buckets")


@pytest.mark.slow
def test_a_gateway_empties_a_bucket_whose_leader_has_none(new_cluster):
    cluster = new_cluster(1, gateways=False)
    cluster.add_node()
    owner, other = (cluster.s3(node=1, key=cluster.key(user=user)) for user in (OWNER, "other"))
    owner.create_bucket(Bucket="logs")
    set_versioning(owner, "logs")
    cluster.dfs("chmod", "777", "/s3/logs")
    for key in ["tmp", "tmp", "kept"]:
        owner.put_object(Bucket="logs", Key=key)
        other.create_multipart_upload(Bucket="logs", Key=key)
    actions = {"Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}} | ABORT
    set_rules(owner, "logs", {"Filter": {"Prefix": "tmp"}} | actions)
    cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")
    until(lambda: history(owner, "logs") == ([("kept", 0)], []), "all of tmp has expired")
    assert [it["Key"] for it in other.list_multipart_uploads(Bucket="logs")["Uploads"]] == ["kept"]
    metric = b'dfs_gateway_lifecycle_actions_total{result="aborted_uploads"} 2'
    assert metric in cluster.api("GET", "/metrics", node=1).body
    assert "applied lifecycle rules" in cluster.nodes[1].log()


@pytest.mark.slow
def test_a_restarted_node_continues_an_interrupted_run(new_cluster, tmp_path):
    cluster = new_cluster(1)
    s3, bucket = cluster.s3(), cluster.bucket()
    keys = fill(cluster, bucket, tmp_path, 5000)
    set_rules(s3, bucket, {"Expiration": PAST})
    cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")
    until(lambda: cluster.raw("HEAD", f"/{bucket}/{keys[0]}").status == 404, "the run deletes", interval=0)
    cluster.nodes[0].kill()
    cluster.nodes[0].start()
    until(lambda: not keys_of(cluster.s3(), bucket), "the run ends")


def test_rules_have_the_rights_of_their_author_and_their_failures_show(new_cluster):
    cluster = new_cluster(1)
    owner, admin = cluster.s3(key=cluster.key(user=OWNER)), cluster.s3()
    cluster.dfs("group", "add", "staff")
    cluster.dfs("user", "set", OWNER, "--add-group", "staff")
    owner.create_bucket(Bucket="logs")
    cluster.dfs("mkdir", "--mode", "770", "/s3/logs/team")
    cluster.dfs("chown", ":staff", "/s3/logs/team")
    cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")

    def expires():
        admin.put_object(Bucket="logs", Key="team/a/k")
        until(lambda: keys_of(admin, "logs") == ["team/"], "the object expires, but not its directory")

    set_rules(owner, "logs", {"Expiration": PAST})
    expires()
    cluster.dfs("user", "set", OWNER, "--remove-group", "staff")

    def has_failed():
        admin.put_object(Bucket="logs", Key="team/a/k")
        return "permission denied" in message_of(cluster, "lifecycle_failed", "logs")

    until(has_failed, "status names the cause")
    cluster.dfs("chmod", "755", "/s3/logs/team", "/s3/logs/team/a")
    assert counts(cluster.dfs("--json", "lifecycle", "run", "-n", "logs", status=10).stdout) == {"failed": 1}
    cluster.dfs("chown", "-R", OWNER, "/s3/logs/team")
    until(lambda: not message_of(cluster, "lifecycle_failed", "logs"), "the check has cleared")

    assert b"lifecycle rules keep running" in cluster.dfs("user", "rm", "--yes", OWNER).stderr
    until(lambda: OWNER in message_of(cluster, "bucket_without_owner", "logs"), "status names the bucket")
    expires()


@pytest.mark.slow
def test_wrong_clocks_and_modification_times_expire_nothing(new_cluster, tmp_path):
    provide("need", "faketime", "faketime")
    library = next(Path(shutil.which("faketime")).resolve().parents[1].glob("lib*/**/libfaketimeMT.so.1"))
    fake = {"LD_PRELOAD": str(library), "DONT_FAKE_MONOTONIC": "1", "FAKETIME_CACHE_DURATION": "1"}

    def set_clock(node, offset):
        (tmp_path / "new").write_text(offset)
        clock = (tmp_path / "new").replace(tmp_path / f"clock{node}")
        return fake | {"FAKETIME_TIMESTAMP_FILE": str(clock)}

    cluster = new_cluster(1, env=set_clock(0, "+0d"))
    cluster.add_node(env=set_clock(1, "+0d"))
    s3, bucket = cluster.s3(), cluster.bucket()
    subprocess.check_call(["touch", "-d", "2001-01-01", tmp_path / "old"])
    cluster.dfs("put", "-p", tmp_path / "old", f"/s3/{bucket}/old")
    set_rules(s3, bucket, {"Expiration": {"Days": 1}})

    def attempt(env):
        command = cluster.command("lifecycle", "run", bucket)
        return subprocess.run(command, env=cluster.env | env, capture_output=True, timeout=60)

    until(lambda: attempt(fake | {"FAKETIME": "+5d"}).returncode == 0, "a client that is ahead runs")
    # A node with the right time would take the shard over, and run the rules.
    set_clock(0, "+5d")
    set_clock(1, "+9d")
    until(lambda: b"does not agree with the majority" in attempt({}).stderr, "the run is skipped")
    cluster.dfs("stat", f"/s3/{bucket}/old")


@pytest.mark.slow
def test_mc_ilm(cluster, s3, bucket, tmp_path):
    provide("need_conda", "minio-client=2025.08.13.08.35.41")
    key, target = cluster.admin_key, f"dfs/{bucket}"

    def mc(*args, **options):
        return subprocess.check_output(
            ["mc", "--config-dir", tmp_path, *args], text=True, timeout=60, **options
        )

    mc("alias", "set", "dfs", cluster.nodes[0].s3_url, key.access_key, key.secret_key)
    for flags in [
        "--prefix logs/ --tags a=1&b=2 --size-lt 1MiB --expire-days 30",
        "--noncurrent-expire-days 7 --noncurrent-expire-newer 3 --expire-delete-marker",
    ]:
        mc("ilm", "rule", "add", *flags.split(), target)
    first, second = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert second["NoncurrentVersionExpiration"] == {"NoncurrentDays": 7, "NewerNoncurrentVersions": 3}
    assert first["ID"] in mc("ilm", "rule", "ls", target)
    s3.put_object(Bucket=bucket, Key="logs/k", Tagging="a=1&b=2")
    assert first["ID"] in mc("stat", f"{target}/logs/k")
    exported = mc("ilm", "rule", "export", target)
    mc("ilm", "rule", "rm", "--all", "--force", target)
    assert error_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket)[0] == 404
    mc("ilm", "rule", "import", target, input=exported)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [first, second]


@pytest.mark.slow
def test_gateways_that_compete_for_a_bucket_expire_each_key_once(new_cluster, tmp_path):
    cluster = new_cluster()
    s3, bucket = cluster.s3(), cluster.bucket()
    keys = fill(cluster, bucket, tmp_path, 2000)
    set_rules(s3, bucket, {"Filter": {"Prefix": "d/0"}, "Expiration": {"Days": 1}})
    cluster.dfs("config", "set", "--yes", "lifecycle_day", "1s")

    def total(name):
        return sum(int(it) for node in cluster.nodes for it in re.findall(rf" {name}=(\d+)", node.log()))

    until(lambda: total("expired") == 1000, "the logs count all keys of the prefix")
    assert keys_of(s3, bucket) == keys[1000:]


def test_what_a_rule_expires_stays_within_the_quota_of_its_user(cluster):
    key = cluster.key(user="hoarder")
    s3, bucket = cluster.s3(0, key), cluster.bucket(key)
    cluster.dfs("quota", "set", "--user", "hoarder", "--bytes", "1000")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01"}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    for name in "abc":
        s3.put_object(Bucket=bucket, Key=f"expired-{name}", Body=bytes(900))
        cluster.dfs("lifecycle", "run", bucket)

    def count_trash():
        return cluster.dfs("undelete", "--list", f"/s3/{bucket}").stdout.count(b"expired-")

    until(lambda: count_trash() == 1, "only the newest removal is kept")
