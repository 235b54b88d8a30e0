"""What the audit log never drops, and whom it names."""

import contextlib
import json

import pytest

from e2e.harness import MIB, Mount, why_no_fuse
from e2e.http.test_administration import wait_for_audit
from e2e.s3.test_policy import put_policy, rule


def final_lines(cluster, name):
    """Stops the node, which then has written all its lines."""
    node = cluster.nodes[0]
    if node.process:
        node.stop()
    return [json.loads(line) for line in (node.data / "audit" / name).read_text().splitlines()]


def test_every_bypass_and_change_of_permissions_is_recorded(new_cluster):
    cluster, count = new_cluster(nodes=1), 120
    cluster.dfs("user", "add", "ann")
    cluster.dfs("group", "create", "object-lock")
    cluster.dfs("user", "set", "ann", "--add-group", "object-lock")
    login = cluster.login("ann")
    key = cluster.key("--user", "ann")
    s3, bucket = cluster.s3(0, key), cluster.bucket(key)
    cluster.dfs(*login, "policy", "set", f"/s3/{bucket}", "--object-lock", "--retain-for", "1d")
    names = [str(number) for number in range(count)]
    objects = [{"Key": it, "VersionId": s3.put_object(Bucket=bucket, Key=it)["VersionId"]} for it in names]
    cluster.dfs(*login, "chmod", "640", f"/s3/{bucket}/*")
    s3.put_object(Bucket=bucket, Key="public", ACL="public-read")
    cluster.dfs(*login, "acl", "set", "user:0:r", f"/s3/{bucket}/public")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": objects}, BypassGovernanceRetention=True)
    put_policy(s3, bucket, rule("Allow", "*", "GetObject", "/*"))

    lines = [it for it in final_lines(cluster, "access.log") if it.get("key") == key.access_key]
    assert [it["action"] for it in lines[:-1]] == ["version erase"] * count
    assert lines[-1]["path"] == f"/s3/{bucket}"
    assert {(it["user"], it["client"], it["outcome"]) for it in lines} == {("ann", "127.0.0.1", "ok")}
    acls = [{"acl": "public-read"}, {"access_acl": "modify user:0:r--"}]
    assert [it["args"] for it in final_lines(cluster, "permissions.log")] == [{"mode": "0640"}] * count + acls


def test_all_access_below_an_audited_directory_is_recorded(new_cluster):
    cluster = new_cluster(nodes=1)
    s3, bucket = cluster.s3(), cluster.bucket()
    top, audited = f"/s3/{bucket}", f"/s3/{bucket}/hr"
    for key in ["hr/a", "hr/b", "hr-not/a"]:
        s3.put_object(Bucket=bucket, Key=key)
    put_policy(s3, bucket, rule("Allow", "*", "GetObject", "/*"))
    cluster.dfs("snapshot", "create", top, "s")
    cluster.dfs(*cluster.login("eve"), "audit", "set", "/s3", status=5)
    cluster.dfs("audit", "set", "/mistyped", status=3)
    cluster.dfs("audit", "set", audited)
    assert cluster.json("audit", "ls") == [audited]

    assert cluster.raw("GET", f"/{bucket}/hr/a", signed=False).status == 200
    wait_for_audit(cluster, "paths.log", user=None, role="anonymous", client="127.0.0.1", path=f"{audited}/a")
    for directory in [audited, f"{top}/hr-not"]:
        cluster.dfs("put", "-", f"{directory}/large", input=b"x" * MIB)
        cluster.dfs("cat", "--read=follower", f"{directory}/a")
    cluster.dfs("cat", f"{top}/.snap/s/hr/b")
    cluster.dfs("find", "/s3")
    for source in [audited, top]:
        assert b"is audited" in cluster.dfs("mv", source, "/moved", status=5).stderr
    cluster.dfs("audit", "rm", audited)
    cluster.dfs("mv", audited, f"{top}/hr-not/moved")

    lines = final_lines(cluster, "admin-paths.log")
    assert {(it["action"], it["path"], it["outcome"]) for it in lines} >= {
        ("write", f"{audited}/large", "ok"),
        ("read", f"{audited}/a", "ok"),
        ("read", f"{top}/.snap/s/hr/b", "ok"),
        ("find", "/s3", "ok"),
        ("rename", top, "denied"),
    }
    assert "hr-not" not in json.dumps(lines)


def test_a_mount_asks_for_each_open_below_an_audited_directory(new_cluster):
    if reason := why_no_fuse():
        pytest.skip(reason)
    cluster, count = new_cluster(nodes=1), 300
    cluster.dfs("mkdir", "/hr")
    cluster.dfs("put", "-", "/hr/f", input=b"pay")
    cluster.dfs("audit", "set", "/hr")
    with contextlib.closing(Mount(cluster, user="eve")) as mount:
        mount.start()
        for _ in range(count):
            assert (mount.path / "hr/f").read_bytes() == b"pay"
    assert [it["path"] for it in final_lines(cluster, "paths.log")].count("/hr/f") >= count
