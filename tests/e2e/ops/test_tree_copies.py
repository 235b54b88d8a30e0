"""Every verb that copies a tree, against one tree that has every setting and every awkward part.

A setting is applied or named on stderr, all bytes arrive, and no copy is more open than its source.
"""

import contextlib
import itertools
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from e2e.harness import MIB, Cluster, Mount, random_bytes, why_no_fuse
from e2e.ops.test_lost_chunks import lose

DOCUMENTS = {
    "bucket policy": "get_bucket_policy",
    "public access block": "get_public_access_block",
    "bucket ACL": "get_bucket_acl",
    "lifecycle rules": "get_bucket_lifecycle_configuration",
    "CORS rules": "get_bucket_cors",
    "bucket tags": "get_bucket_tagging",
    "default encryption": "get_bucket_encryption",
}
# The directories of the tree that have settings, and the commands that set them.
SETTINGS = {
    "limited": [
        "policy set -y @ --keep-versions 3 --trash-for 30d --compress --replicas 1 --allow-lower-tolerance",
        "quota set @ --entries 1",
        "ceiling set @ --max-trash 1h --no-compliance",
    ],
    "versioned": ["policy set -y @ --versioning enabled"],
    "locked": ["policy set -y @ --object-lock --retain-for 1d"],
    "scheduled": ["snapshot schedule set @ --every 7d --keep 3"],
}
FILES = ["top", "private", "shard/f", "ranges/a", "ranges/z", "links/one", "limited/f", "limited/over"]
FILES += ["versioned/f", "locked/f", "scheduled/f"]
NOT_MIRRORED = {"lifecycle rules", "snapshot schedules", "versioning", "Object Lock", "default retention"}

_numbers = itertools.count(1)


@dataclass
class Tree:
    """A bucket, or a local directory if it has no cluster."""

    cluster: Cluster | None
    path: str

    @property
    def name(self):
        return Path(self.path).name

    def run(self, command, **options):
        """Runs a command in which @ stands for the tree."""
        return self.cluster.dfs(*command.replace("@", self.path).split(), **options)

    def put(self, name, content):
        self.run(f"put -p --overwrite - @/{name}", input=content)

    def read(self, name):
        """Returns None if the file cannot be read."""
        if not self.cluster:
            path = Path(self.path, name)
            return path.read_bytes() if path.is_file() else None
        response = self.cluster.api("GET", f"/v1/files{self.path}/{name}")
        return response.body if response.status == 200 else None

    def stat(self, name):
        return self.cluster.json("stat", f"{self.path}/{name}".rstrip("/"))

    def settings(self, directories=SETTINGS):
        """Returns each setting that it has, by its directory and its name in messages."""
        found = {}
        if not self.cluster:
            return found
        for name, call in DOCUMENTS.items():
            with contextlib.suppress(ClientError):
                document = getattr(self.cluster.s3(), call)(Bucket=self.name)
                document.pop("ResponseMetadata")
                if name != "bucket ACL" or "AuthenticatedUsers" in str(document):
                    found["", name] = name == "bucket ACL" or document
        for directory in directories:
            found |= {(directory, name): it for name, it in self.settings_of(directory).items() if it}
        return found

    def settings_of(self, directory):
        path = f"{self.path}/{directory}"
        policy = self.cluster.json("policy", "get", path)["policy"]
        own = {name: it["value"] for name, it in policy.items() if it and it["from"] == path}

        def take(*words):
            return {name: own.pop(name) for name in list(own) if any(word in name for word in words)}

        quotas = self.cluster.json("quota", "get", path)["quotas"]
        schedules = self.cluster.json("snapshot", "schedule", "ls", path)["schedules"]
        return {
            "ceilings": take("max_trash", "no_compliance"),
            "redundancy": take("redundancy"),
            "compression": take("compress"),
            "versioning": take("versioning"),
            "Object Lock": any(take("object_lock").values()),
            "default retention": [it for it in take("retain", "retention").values() if it],
            "storage policy": own,
            "quota": [it["max_entries"] for it in quotas if it["path"] == path],
            "snapshot schedules": [(it["every_ms"], it["keep"]) for it in schedules],
        }


@pytest.fixture(scope="module")
def sites():
    """Two clusters, in which Ann and Bob have each other's uids."""
    with Cluster(os.environ["DFS"]) as one, Cluster(os.environ["DFS"]) as other:
        for cluster, users in [(one, ["ann", "bob"]), (other, ["bob", "ann"])]:
            cluster.env["DFS_LOG_SEGMENT_SIZE"] = "2MiB"
            cluster.start(1)
            cluster.keys = {user: cluster.key(user=user) for user in users}
            cluster.dfs("config", "set", "encrypted_disks", "yes")
            cluster.bucket()
        yield one, other


def new_bucket(cluster, user=None):
    return Tree(cluster, f"/s3/{cluster.bucket(cluster.keys.get(user))}")


def statement(tree, effect, principal, keys):
    resource = f"arn:aws:s3:::{tree.name}/{keys}"
    return {"Effect": effect, "Principal": principal, "Action": "s3:GetObject", "Resource": resource}


def set_policy(tree, *statements, user=None):
    s3 = tree.cluster.s3(key=tree.cluster.keys.get(user))
    s3.put_bucket_policy(Bucket=tree.name, Policy=json.dumps({"Statement": statements}))


def get_status(tree, key, user=None):
    options = {"key": tree.cluster.keys[user]} if user else {"signed": False}
    return tree.cluster.raw("GET", f"/{tree.name}/{key}", **options).status


def set_documents(tree):
    s3, bucket = tree.cluster.s3(), {"Bucket": tree.name}
    set_policy(tree, statement(tree, "Allow", "*", "top"))
    s3.put_bucket_acl(**bucket, ACL="authenticated-read")
    block = {"BlockPublicAcls": True, "BlockPublicPolicy": True}
    s3.put_public_access_block(**bucket, PublicAccessBlockConfiguration=block)
    s3.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}
    s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    s3.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": [cors]})
    encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(**bucket, ServerSideEncryptionConfiguration={"Rules": [encryption]})


def build(cluster):
    """Returns a bucket that has everything, and its files."""
    tree = new_bucket(cluster)
    files = {name: name.encode() for name in FILES} | {"large": random_bytes(MIB, next(_numbers))}
    for name, content in files.items():
        tree.put(name, content)
    if not why_no_fuse():
        mount = Mount(cluster, tree.path)
        with contextlib.closing(mount):
            mount.start()
            os.link(mount.path / "links/one", mount.path / "links/two")
        files["links/two"] = files["links/one"]
    for command in [
        "shard split @/shard",
        "shard split @/ranges --at m",
        "chmod 600 @/private",
        "chown ann @/private",
        "acl set user:bob:r @/private",
    ]:
        tree.run(command)
    for directory, commands in SETTINGS.items():
        for command in commands:
            tree.run(command.replace("@", f"@/{directory}"))
    tree.put("versioned/removed", b"old")
    tree.run("rm @/versioned/removed")
    set_documents(tree)
    return tree, files


@pytest.fixture(scope="module")
def source(sites):
    tree, files = build(sites[0])
    settings = tree.settings()
    assert len({name for _, name in settings}) == 16, "the tree has every kind of setting"
    return tree, files, settings


class Copier:
    """Runs one verb from a bucket to a target of its own. `run` may be repeated."""

    def __init__(self, verb, tree, sites, directory):
        self.verb, self.tree, self.sites, self.directory = verb, tree, sites, directory
        if verb in ("get", "sync down", "restore locally"):
            self.target = Tree(None, str(directory / "copy"))
        elif verb in ("put", "sync up", "restore", "mirror"):
            self.target = Tree(sites[1], tree.path)
        elif verb == "rollback":
            self.target = tree
            tree.run("snapshot create @ good")
        else:
            self.target = Tree(sites[0], f"/s3/copy-{next(_numbers)}")

    def run(self, *flags, status=0):
        """Returns what the verb has printed on stderr."""
        here, there = self.sites
        source, target, local = self.tree.path, self.target.path, self.directory / "local"
        if self.verb in ("put", "sync up"):
            here.dfs("sync", "--delete", f"dfs:{source}", local)
        if self.verb.startswith("restore"):
            here.dfs("backup", "create", source, local)
        if self.verb == "clone":
            self.tree.run(f"snapshot create @ for-{self.target.name}", status=None)
        identity = there.nodes[0].data / "admin.dfs"
        restore = ["backup", "restore", "-a", "--overwrite", local, "latest"]
        cluster, *command = {
            "put": [there, "put", "-r", local, target],
            "sync up": [there, "sync", local, f"dfs:{target}"],
            "get": [here, "get", "-r", source, target],
            "sync down": [here, "sync", f"dfs:{source}", target],
            "cp": [here, "cp", "-r", "-a", source, target],
            "clone": [here, "snapshot", "clone", source, f"for-{self.target.name}", target],
            "restore": [there, *restore, f"dfs:{target}"],
            "restore locally": [here, *restore, target],
            "rollback": [here, "snapshot", "rollback", "--yes", source, "good"],
            "mirror": [here, "mirror", "--to", identity, source, target],
        }[self.verb]
        return cluster.dfs(*command, *flags, status=status).stderr.decode()


def assert_has(target, files):
    assert [name for name, content in files.items() if target.read(name) != content] == []


def assert_keeps_attributes(target, files):
    assert target.stat("private")["owner"] == "ann"
    assert b"user:bob:r" in target.run("acl get @/private").stdout
    if "links/two" in files:
        assert target.stat("links/two")["links"] == 2


def is_named(said, directory, name):
    lines = [line for line in said.splitlines() if "settings left out" in line and name in line]
    return any(f"{directory}: settings left out" in line for line in lines)


def wreck(tree):
    """Removes all that can be removed, and changes the rest."""
    s3 = tree.cluster.s3()
    for what in ["bucket_policy", "public_access_block", "bucket_tagging", "bucket_cors"]:
        getattr(s3, f"delete_{what}")(Bucket=tree.name)
    s3.put_bucket_acl(Bucket=tree.name, ACL="public-read")
    tree.run("rm -r @/limited @/versioned @/locked @/links @/private @/ranges/z")
    tree.run("mv @/shard @/renamed")
    tree.put("top", b"later")


VERBS = ["put", "sync up", "get", "sync down", "cp", "clone", "restore", "restore locally", "mirror"]


@pytest.mark.parametrize("verb", [*VERBS, pytest.param("rollback", marks=pytest.mark.slow)])
def test_all_bytes_arrive_and_each_setting_is_applied_or_named(verb, source, sites, tmp_path):
    tree, files, settings = source
    if verb == "rollback":
        tree, files = build(sites[0])
        settings = tree.settings()
    copier = Copier(verb, tree, sites, tmp_path)
    target = copier.target
    if verb == "rollback":
        wreck(tree)
    if verb in ("put", "sync up", "mirror"):
        # The restore needs the source's path.
        target.path += f"-{verb.split()[0]}"
    said = copier.run()
    assert_has(target, files)
    assert target.read("versioned/removed") is None
    if verb in ("put", "sync up"):
        return
    kept = target.settings()
    lacking = {key for key, value in settings.items() if kept.get(key) != value}
    if verb not in ("restore", "rollback", "mirror"):
        # A plain copy takes these from where it goes.
        lacking = {key for key in lacking if key[1] not in ("storage policy", "redundancy", "compression")}
    assert [key for key in lacking if not is_named(said, *key)] == [], said
    assert kept.keys() <= settings.keys()
    names = {name for _, name in lacking}
    if verb in ("restore", "rollback"):
        assert names == set() and "left out" not in said, said
        assert get_status(target, "top") == 200
        assert "retention" not in target.run("--json stat @/locked/f").stdout.decode()
    if verb == "mirror":
        assert names == NOT_MIRRORED | {"bucket ACL"}, said
    if target.cluster:
        assert_keeps_attributes(target, files)
        assert get_status(target, "private") == 403
    if verb in ("cp", "clone", "mirror"):
        assert get_status(target, "top") == 403, "nothing is published under another name"


@pytest.mark.parametrize("verb", ["cp", "clone", "restore", "rollback", "mirror"])
def test_a_deny_holds_in_the_copy_or_the_copy_stays_closed(verb, sites, tmp_path):
    tree = new_bucket(sites[0])
    for name in ["secret/f", "open"]:
        tree.put(name, b"text")
    tree.run("chmod -R 755 @")
    bob = str(next(it["uid"] for it in sites[0].json("user", "ls") if it["name"] == "bob"))
    no_writes = statement(tree, "Deny", "*", "*") | {"Action": ["s3:PutObject", "s3:DeleteObject"]}
    no_writes["Condition"] = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    set_policy(tree, statement(tree, "Deny", {"AWS": bob}, "secret/*"), no_writes)
    copier = Copier(verb, tree, sites, tmp_path)
    target = copier.target
    if verb == "rollback":
        sites[0].s3().delete_bucket_policy(Bucket=tree.name)
        tree.run("rm -r @/secret")
    said = copier.run(status=None if verb in ("cp", "clone") else 0)
    assert get_status(target, "secret/f", "bob") == 403, said
    if verb in ("cp", "clone"):
        assert is_named(said, "", "bucket policy"), said
        return
    assert get_status(target, "secret/f", "ann") == get_status(target, "open", "bob") == 200
    target.run("put - @/new", status=5)
    if verb == "mirror":
        # The Deny, which the target has by now, must not stop the mirror.
        sites[0].s3().put_object(Bucket=tree.name, Key="new", Body=b"new", ServerSideEncryption="AES256")
        copier.run()
        assert target.read("new") == b"new"
        target.run("put - @/newer", status=5)


def test_a_part_of_a_bucket_keeps_what_it_inherits(sites, tmp_path):
    here, there = sites
    tree = new_bucket(here)
    for name in ["secret/f", "open/f"]:
        tree.put(name, b"text")
    tree.run("chmod -R 755 @")
    tree.run("policy set -y @ --versioning enabled")
    set_policy(tree, statement(tree, "Deny", {"AWS": "bob"}, "secret/*"))
    tree.run(f"backup create @ {tmp_path}/all")
    for name, status, mode in [("secret", 10, "0700"), ("open", 0, "0755")]:
        tree.run(f"backup create @/{name} {tmp_path}/{name}")
        identity = there.nodes[0].data / "admin.dfs"
        for cluster, command in [
            (there, f"backup restore -a {tmp_path}/{name} latest dfs:@"),
            (there, f"backup restore -a --path /{name} {tmp_path}/all latest dfs:@"),
            (here, f"mirror --to {identity} {tree.path}/{name} @"),
        ]:
            target = Tree(there, f"/part-{next(_numbers)}")
            said = Tree(cluster, target.path).run(command, status=status).stderr.decode()
            assert target.stat("")["mode"] == mode, command
            is_versioned = b"enabled" in target.run("policy get @").stdout
            assert status or is_versioned or is_named(said, "", "versioning"), command
        tree.run(f"backup restore -a {tmp_path}/{name} latest dfs:@/{name}")


def test_an_owner_gets_documents_and_settings_back(sites, tmp_path):
    here, there = sites
    ann = " ".join(map(str, here.login("ann")))
    tree = new_bucket(here, "ann")
    tree.run(f"{ann} put - @/page", input=b"text")
    set_policy(tree, statement(tree, "Allow", "*", "page"), user="ann")
    tree.run(f"{ann} policy set -y @ --keep-versions 2 --versioning enabled")
    tree.run(f"{ann} snapshot create @ good")
    here.s3(key=here.keys["ann"]).delete_bucket_policy(Bucket=tree.name)
    tree.run(f"{ann} snapshot rollback --yes @ good")
    assert get_status(tree, "page") == 200

    # An incremental backup notices a new schedule, which changes nothing in the tree.
    tree.run(f"backup create @ {tmp_path}")
    tree.run(f"{ann} snapshot schedule set @ --every 7d --keep 2")
    tree.run(f"backup create @ {tmp_path}")
    copy = Tree(there, tree.path)
    copy.run(f"backup restore -a {tmp_path} latest dfs:@")
    assert get_status(copy, "page") == 200
    ann = " ".join(map(str, there.login("ann")))
    copy.run(f"{ann} snapshot schedule rm @")
    copy.run(f"{ann} policy set -y @ --keep-versions 5 --versioning suspended")
    there.s3(key=there.keys["ann"]).delete_bucket_policy(Bucket=copy.name)


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["get", "sync down", "cp", "clone", "rollback", "mirror"])
def test_a_lost_chunk_of_the_source_fails_its_file_alone(verb, sites, tmp_path):
    tree = new_bucket(sites[0])
    files = {f"d/{name}": name.encode() for name in "amz"} | {"d/large": random_bytes(MIB, next(_numbers))}
    for name, content in files.items():
        tree.put(name, content)
    copier = Copier(verb, tree, sites, tmp_path)
    lose(sites[0], files.pop("d/large"))
    if verb == "rollback":
        tree.run("mv @/d @/renamed")
    said = copier.run(status=10)
    assert "/large" in said
    if verb == "clone":
        copier.target.path = re.search(r"the copy in (\S+) is incomplete", said)[1]
    assert_has(copier.target, files)
