"""Writes and opens the clusters and backups in testdata/frozen/. scripts/freeze.sh runs this module.

A cluster is written with a clock far in the future, so none of its certificates, keys, retentions and
lifecycle rules is ever due. Its trash, locks and uploads expire by shard time, which stands still meanwhile.
A backup is written with the real clock, because a restore refuses a retention of more than 100 years.
"""

import base64
import contextlib
import datetime
import functools
import hashlib
import json
import os
import shutil
import socket
import ssl
import stat
import subprocess
import sys
import tomllib
from pathlib import Path
from unittest import mock

import zstandard
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from google.protobuf.json_format import MessageToDict

from e2e.harness import MIB, REPOSITORY, Cluster, Key, random_bytes, until
from e2e.harness.node import Node
from e2e.harness.provider import Provider
from e2e.kubernetes.csi import Plugin, capability

DIRECTORY = REPOSITORY / "testdata/frozen"
BACKUPS = DIRECTORY / "backups"
DAYS_AHEAD = 170 * 365
# How long keys and retentions last, so that those in a backup do not end.
LIFETIME = f"{99 * 365}d"
ARCHIVE_BYTES_MAX = 500_000
NODE_ENV = {"DFS_LOG_SEGMENT_SIZE": "2MiB"}
# Fields that count down, or that follow from the time of the request.
VOLATILE = {
    "left_ms",
    "expires",
    "last_active",
    "last",
    "next",
    "validator",
    "revision",
    "exact",
    "conversion",
    "waiting_since",
    "failure",
}
# Fields that a restore may change.
NOT_RESTORED = {"inode", "etag", "version", "dir_version", "created", "ctime", "hash", "certificates"}
# Directories with a file for each way in which content is stored, and their policies.
LAYOUTS = {
    "plain": ["--keep-for", "3650d", "--trash-for", "3650d"],
    "compressed": ["--compress"],
    "coded": ["--ec", "2+1", "--ec-min-size", "128KiB"],
    "paged": ["--chunk-size", "4KiB"],
}
DOCUMENTS = ["policy", "lifecycle_configuration", "cors", "tagging"]
VOLUME = "/volumes/data"


def content(size, seed=0):
    """Repeats a short block, so that the archive stays small."""
    return (random_bytes(251, seed) * (size // 251 + 1))[:size]


def chunk_disk(cluster, index):
    return cluster.dir / f"disk{index}"


def chunk_flags(cluster, index):
    """Each node stores chunks in its data directory and on a chunk disk. So some chunks of /paged have all
    their copies in the one kind of place and some in the other, and no repair can hide a lost kind.
    """
    return ["--chunks", cluster.dir / f"node{index}", "--chunks", chunk_disk(cluster, index)]


def uses_all_disks(cluster):
    def is_used(disk):
        return disk["state"] in ("healthy", "rebalancing") and bool(disk["chunks"])

    return [is_used(disk) for node in cluster.json("disk", "ls") for disk in node["disks"]] == [True] * 6


@contextlib.contextmanager
def csi_controller(cluster):
    plugin = Plugin(cluster, cluster.dir, "controller")
    plugin.start()
    try:
        yield plugin
    finally:
        plugin.stop()


def create_volume(controller):
    return controller.CreateVolume(
        name=Path(VOLUME).name,
        capacity_range={"required_bytes": 64 * MIB},
        volume_capabilities=[capability()],
        parameters={"compression": "zstd"},
    ).volume


def write_files(cluster):
    dfs = cluster.dfs
    for name, policy in LAYOUTS.items():
        dfs("mkdir", f"/{name}")
        dfs("policy", "set", f"/{name}", *policy)
        # Inline, in a pack, and in a chunk file or in several pages.
        sizes = [0, 100, 300_000, 1_200_000 if name == "paged" else 5 * MIB]
        for size in sizes:
            dfs("put", "-", f"/{name}/{size}", input=content(size, len(name)))
    for number in range(3):
        dfs("put", "--overwrite", "-", "/plain/versions", input=content(70_000, number))
    dfs("append", "-", "/plain/versions", input=b"appended")
    dfs("cp", "/plain/300000", "/plain/copy")
    dfs("concat", "/plain/100", "/plain/300000", "/plain/joined")
    dfs("ln", "-s", "100", "/plain/link")
    dfs("xattr", "set", "/plain/100", "user.reviewer", "ann")
    dfs("chown", "ann:staff", "/plain/100")
    dfs("chmod", "640", "/plain/100")
    dfs("acl", "set", "user:bob:rx,default:group:staff:rwx", "/plain")
    dfs("put", "-p", "-", "/plain/removed/file", input=content(70_000, 4))
    dfs("rm", "-r", "/plain/removed")
    dfs("mkdir", "/cold", "/limited", "/scheduled", "/ranges")
    dfs("policy", "set", "/cold", "--ec", "2+1", "--after", "3650d")
    dfs("quota", "set", "/limited", "--bytes", "1GiB", "--entries", "1000")
    dfs("ceiling", "set", "/limited", "--max-trash", "7d")
    dfs("snapshot", "schedule", "set", "/scheduled", "--every", "30d", "--keep", "2")
    for path in ["/limited/file", "/ranges/a", "/ranges/z"]:
        dfs("put", "-", path, input=path.encode())
    dfs("audit", "set", "/limited")
    dfs("shard", "split", "/ranges", "--at", "m")
    dfs("put", "-p", "-", "/home/kept", input=content(70_000, 5))
    dfs("snapshot", "create", "/home", "first")
    dfs("put", "--overwrite", "-", "/home/kept", input=b"replaced")


def write_links_and_special_files(cluster):
    tree = cluster.dir / "tree"
    tree.mkdir()
    (tree / "one").write_bytes(content(70_000, 8))
    os.link(tree / "one", tree / "two")
    os.mkfifo(tree / "fifo")
    os.mknod(tree / "socket", stat.S_IFSOCK | 0o600)
    cluster.dfs("put", "-r", "-a", tree, "/special")
    # Only root could create a device.
    cluster.dfs("put", "-r", "-a", "/dev/null", "/special/device")
    entries = {it["name"]: it for it in cluster.json("ls", "/special")["entries"]}
    assert [entries[name]["kind"] for name in ["fifo", "socket", "device"]] == [
        "fifo",
        "socket",
        "char_device",
    ]
    assert entries["two"]["links"] == 2


def write_volume(cluster):
    """Creates a volume with a snapshot, and attaches it to a host whose identity becomes volume.dfs."""
    key = Ed25519PrivateKey.generate()
    host = base64.urlsafe_b64encode(key.public_key().public_bytes_raw()).decode().rstrip("=")
    with csi_controller(cluster) as controller:
        create_volume(controller)
        cluster.dfs("put", "-", f"{VOLUME}/file", input=content(70_000, 9))
        controller.CreateSnapshot(source_volume_id=VOLUME, name="first")
        context = controller.ControllerPublishVolume(
            volume_id=VOLUME, node_id=f"host/{host}", volume_capability=capability()
        ).publish_context
    # The node plugin would write this file, but needs root and FUSE.
    identity = tomllib.loads((cluster.dir / "ann.dfs").read_text())
    identity["user"] = "volume"
    identity["key"] = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    for name in ["ca", "certificate"]:
        identity[name] = ssl.DER_cert_to_PEM_cert(base64.b64decode(context[name]))
    file = cluster.dir / "volume.dfs"
    file.touch(0o600)
    file.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in identity.items()))


def write_accounts(cluster):
    dfs = cluster.dfs
    dfs("user", "create", "ann", "--uid", "1000", "--group", "staff")
    for name in ["bob", "removed", "disabled", "bound"]:
        dfs("user", "create", name)
    dfs("user", "set", "bob", "--requests", "500")
    dfs("user", "rm", "removed")
    dfs("user", "disable", "disabled")
    dfs("quota", "set", "--user", "ann", "--bytes", "1GiB")
    with Provider(cluster) as provider:
        provider.trust("--map-group", "eng=staff")
    dfs("user", "bind", "bound", "--subject", "1")
    dfs("webhook", "set", "hook", "https://hook.test/events")
    dfs("config", "set", "offline_after", "10m")
    dfs("key", "create", "--user", "bob", "--prefix", "/plain", "--read-only", "--ttl", LIFETIME)
    cluster.login("ann")
    cluster.token()


def write_objects(cluster):
    s3 = cluster.s3()
    bucket = {"Bucket": "objects"}
    s3.create_bucket(**bucket)
    s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ["a/b", "a/b", "marked", "folder/"]:
        body = b"" if key.endswith("/") else content(1_000, len(key))
        s3.put_object(**bucket, Key=key, Body=body, Metadata={"a": "b"}, ChecksumAlgorithm="SHA256")
    s3.put_object_tagging(**bucket, Key="a/b", Tagging={"TagSet": [{"Key": "c", "Value": "d"}]})
    s3.delete_object(**bucket, Key="marked")
    for key in ["completed", "unfinished"]:
        upload = {**bucket, "Key": key, "UploadId": s3.create_multipart_upload(**bucket, Key=key)["UploadId"]}
        etag = s3.upload_part(**upload, PartNumber=1, Body=content(300_000, 6))["ETag"]
        if key == "completed":
            s3.complete_multipart_upload(
                **upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]}
            )
    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::objects/x",
    }
    s3.put_bucket_policy(**bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://app.test"]}
    s3.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": [cors]})
    s3.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "e", "Value": "f"}]})
    subscription = {
        "Id": "incoming",
        "QueueArn": "arn:dfs:sqs::hook:webhook",
        "Events": ["s3:ObjectCreated:*"],
        "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/"}]}},
    }
    s3.put_bucket_notification_configuration(
        **bucket, NotificationConfiguration={"QueueConfigurations": [subscription]}
    )
    cluster.dfs("bucket", "create", "--object-lock", "locked")
    cluster.dfs("put", "-", "/s3/locked/record", input=b"record")
    cluster.dfs("retention", "set", "/s3/locked/record", "--for", LIFETIME, "--mode", "compliance")
    cluster.dfs("retention", "hold", "/s3/locked/record")


def write_unflushed(cluster):
    """What is only in the log when the nodes are killed."""
    cluster.dfs("put", "-", "/home/late", input=content(300_000, 7))
    cluster.dfs("mv", "/home/late", "/plain/moved")
    cluster.dfs("lock", "/limited/file", "--ttl", "24h")
    cluster.dfs("group", "create", "late")


BACKED_UP_QUERIES = [
    "ls -r /",
    "xattr ls /plain/100",
    "acl get /plain",
    "ceiling get /limited",
    "quota ls",
    "snapshot schedule ls /scheduled",
    "retention get /s3/locked/record",
    "user ls",
    "group ls",
    "key ls",
    "config get offline_after",
    *(f"policy get /{name}" for name in [*LAYOUTS, "cold"]),
]
QUERIES = [
    *BACKED_UP_QUERIES,
    "ls -r /home/.snap/first",
    "versions /plain/versions",
    "undelete --list /plain",
    "snapshot ls /home",
    "lock ls /limited",
    "upload ls",
    "sso ls",
    "webhook ls",
    "audit ls",
    "ca get",
]
# The files of a directory are read by one command.
BACKED_UP_READS = [
    *(f"cat /{name}/*0" for name in LAYOUTS),
    "xattr get /plain/100 user.reviewer",
    "cat /special/one /special/two",
]


def stable(value, ignored=VOLATILE):
    if isinstance(value, dict):
        return {key: stable(it, ignored) for key, it in value.items() if key not in ignored}
    return [stable(it, ignored) for it in value] if isinstance(value, list) else value


def hashes(cluster, reads):
    return {read: hashlib.sha256(cluster.dfs(*read.split()).stdout).hexdigest() for read in reads}


def call_s3(cluster, seen, name, **arguments):
    """Adds the response to `seen`, and returns it."""
    response = getattr(cluster.s3(), name)(Bucket="objects", **arguments)
    del response["ResponseMetadata"]
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    target = arguments.get("Key", "") + arguments.get("VersionId", "")
    seen[f"{name} {target}"] = json.loads(json.dumps(response, default=str))
    return response


def observe_objects(cluster):
    seen = {}
    call = functools.partial(call_s3, cluster, seen)
    for document in DOCUMENTS:
        call(f"get_bucket_{document}")
    for key in ["a/b", "completed", "folder/"]:
        call("get_object", Key=key, ChecksumMode="ENABLED")
    call("get_object_tagging", Key="a/b")
    for version in call("list_object_versions")["Versions"]:
        call("get_object", Key=version["Key"], VersionId=version["VersionId"])
    return seen


def observe_backed_up(cluster):
    """Like `observe`, for what a backup has."""
    seen = {query: cluster.json(*query.split()) for query in BACKED_UP_QUERIES}
    # A restored key has no administrator's rights.
    seen["key ls"] = stable(seen["key ls"], {"admin"})
    reads = [*BACKED_UP_READS, "cat /plain/copy /plain/joined /plain/versions /ranges/* /home/kept"]
    reads += ["cat /limited/file /s3/locked/record"]
    seen = stable(seen, VOLATILE | NOT_RESTORED) | hashes(cluster, reads) | observe_objects(cluster)
    # The key of a directory gets the time of the restore.
    listed = [it for it in seen["list_object_versions "]["Versions"] if it["Key"] == "folder/"]
    for it in [*listed, seen["get_object folder/"], seen["get_object folder/null"]]:
        del it["LastModified"]
    return seen


def observe(cluster):
    """Returns the response to each query, and the hash of each content."""
    seen = {query: stable(cluster.json(*query.split())) for query in QUERIES}
    reads = [*BACKED_UP_READS, "cat /plain/copy /plain/joined /plain/moved /ranges/* /home/.snap/first/kept"]
    reads += [f"cat --version {number} /plain/versions" for number in range(1, 5)]
    reads += [f"cat {VOLUME}/.snap/csi-first/file"]
    seen |= hashes(cluster, reads) | observe_objects(cluster)
    seen["shards"] = sorted(shard["prefix"] for shard in cluster.json("shard", "ls"))
    seen["whoami"] = stable(cluster.json("--identity", cluster.dir / "ann.dfs", "whoami"))["user"]
    attached = cluster.dfs("--identity", cluster.dir / "volume.dfs", "cat", f"{VOLUME}/file")
    seen["attached volume"] = hashlib.sha256(attached.stdout).hexdigest()
    with csi_controller(cluster) as controller:
        seen["volumes"] = MessageToDict(controller.ListVolumes())
        seen["volume snapshots"] = MessageToDict(controller.ListSnapshots())
    call = functools.partial(call_s3, cluster, seen)
    call("get_bucket_notification_configuration")
    [upload] = call("list_multipart_uploads")["Uploads"]
    call("list_parts", Key=upload["Key"], UploadId=upload["UploadId"])
    return seen


def differences(expected, found, at=""):
    """Yields each place where `found` differs. It may have further fields."""
    if isinstance(expected, dict) and isinstance(found, dict):
        for key, value in expected.items():
            yield from differences(value, found.get(key, "(missing)"), f"{at}[{key}]")
    elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        for index, pair in enumerate(zip(expected, found)):
            yield from differences(*pair, f"{at}[{index}]")
    elif expected != found:
        yield f"{at}: {found} instead of {expected}"


def unpack(archive, directory):
    """Returns what was recorded with the files."""
    files = zstandard.decompress(archive.read_bytes())
    subprocess.run(["tar", "-x", "--no-same-owner", "-C", directory], input=files, check=True)
    return json.loads((directory / "recorded.json").read_text())


@contextlib.contextmanager
def thawed(binary, archive):
    """Yields a copy of the cluster on new ports, and what was read from it before it was frozen."""
    with Cluster(binary) as cluster:
        recorded = unpack(archive, cluster.dir)
        cluster.admin_key = Key(*recorded["key"])
        # The flags tell each node that its disk is now mounted elsewhere.
        cluster.nodes = [Node(cluster, index, chunk_flags(cluster, index), NODE_ENV) for index in range(3)]
        addresses = ",".join(node.listen for node in cluster.nodes)
        for node in cluster.nodes:
            node.start("--join", addresses, wait=False)
        for node in cluster.nodes:
            node.wait_until_ready()
        cluster.env |= {"DFS_CLUSTER": addresses, "DFS_IDENTITY": str(cluster.nodes[0].data / "admin.dfs")}
        until(lambda: cluster.raw("GET", "/objects").status == 200, "the gateway serves")
        yield cluster, recorded["seen"]


def record(cluster, seen):
    key = cluster.admin_key
    recorded = {"key": [key.access_key, key.secret_key], "seen": seen}
    (cluster.dir / "recorded.json").write_text(json.dumps(recorded, indent=1))


def write_cluster(cluster):
    """Leaves the cluster's nodes killed, and returns its feature level."""
    prefix = Path(shutil.which("faketime")).resolve().parents[1]
    library = next(prefix.glob("lib*/**/faketime/libfaketimeMT.so.1"))
    cluster.env |= {"LD_PRELOAD": str(library), "FAKETIME": f"+{DAYS_AHEAD}d", "DONT_FAKE_MONOTONIC": "1"}
    for index, name in enumerate("abc"):
        args = ["--name", name, "--zone", name, "--capacity", "1GiB", *chunk_flags(cluster, index)]
        cluster.add_node(args=args, env=NODE_ENV)
    cluster.wait_until_healthy()
    assert cluster.json("stat", "/")["created"] > "2150", "the program must be linked dynamically"
    cluster.admin_key = cluster.key()
    for write in [write_accounts, write_files, write_links_and_special_files, write_volume, write_objects]:
        write(cluster)
    for node in cluster.nodes:
        assert node.stop() == 0
        node.start()
        cluster.wait_until_healthy()
    write_unflushed(cluster)
    until(lambda: uses_all_disks(cluster), "each disk has chunks")
    cluster.wait_until_healthy()
    # The webhook does not exist, so this event waits, and the cluster does not stay healthy.
    cluster.s3().put_object(Bucket="objects", Key="in/waiting", Body=b"waiting")
    record(cluster, observe(cluster))
    level = cluster.json("upgrade", "status")["level"]
    for node in cluster.nodes:
        node.kill()
    return level


def write_backup(cluster):
    """It is encrypted. A plain one differs only in its frames, which testdata/backup-1/ has."""
    cluster.start(env=NODE_ENV)
    for write in [write_accounts, write_files, write_links_and_special_files, write_objects]:
        write(cluster)
    key = cluster.dir / "key"
    cluster.dfs("backup", "keygen", key)
    cluster.dfs("backup", "create", "--keys", "--key-file", key, "/", cluster.dir / "repository")
    record(cluster, observe_backed_up(cluster))


def pack(archive, directory, names):
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0"]
    options += ["--exclude=node?/reserve", "--exclude=node?/lock", "--exclude=disk?/lock"]
    files = subprocess.check_output(["tar", "-c", *options, "recorded.json", *names], cwd=directory)
    assert bytes(REPOSITORY) not in files, f"a file names {REPOSITORY}"
    parameters = zstandard.ZstdCompressionParameters.from_level(19, window_log=27, write_content_size=True)
    packed = zstandard.ZstdCompressor(compression_params=parameters).compress(files)
    assert len(packed) <= ARCHIVE_BYTES_MAX, f"the archive has {len(packed)} bytes"
    archive.parent.mkdir(exist_ok=True)
    archive.write_bytes(packed)
    print(f"{archive.relative_to(REPOSITORY)}: {len(packed)} bytes; tests/e2e/ops/test_frozen.py checks it")


def freeze(binary):
    socket.sethostname("frozen")
    # S3 signatures must have the nodes' date.
    now = lambda: datetime.datetime.now(datetime.UTC) + datetime.timedelta(DAYS_AHEAD)
    with Cluster(binary) as cluster, mock.patch("botocore.auth.get_current_datetime", now):
        level = write_cluster(cluster)
        names = ["ann.dfs", "volume.dfs"]
        for node in cluster.nodes:
            names += [node.data.name, chunk_disk(cluster, node.index).name]
        pack(DIRECTORY / f"{level}.tar.zst", cluster.dir, names)
    with Cluster(binary) as cluster:
        write_backup(cluster)
        pack(BACKUPS / f"{level}.tar.zst", cluster.dir, ["key", "repository"])


if __name__ == "__main__":
    freeze(sys.argv[1])
