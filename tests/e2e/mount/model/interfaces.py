"""The operations of `Tree` on a real cluster. Each instance acts as one user through one interface.

A method has the name, arguments and result of the model's, and raises `Rejected` with one code.
"""

import base64
import errno
import json
import os
from urllib.parse import urlencode
from xml.etree import ElementTree

from botocore.exceptions import ClientError

from e2e.harness import RENAME_EXCHANGE, RENAME_NOREPLACE, opened, renameat2

from .tree import Rejected
from .versioned_tree import YEARS


def _date(year):
    return f"{year}-01-01T00:00:00Z"


def _described(version):
    """Returns an item of `list_versions`."""
    if retention := version["retention"]:
        year = int(retention["until"][:4])
        retention = (retention["mode"], year if year in YEARS else 0)
    size = version["size"] if version["kind"] == "file" else None
    return size, version["owner"], int(version["mode"], 8), retention, version["legal_hold"]


class Interface:
    def __init__(self, cluster, bucket, user):
        self.cluster = cluster
        self.bucket = bucket
        self.user = user

    def __str__(self):
        return f"{self.user.name} through {type(self).__name__}"

    def call(self, operation, *args):
        return getattr(self, operation)(*args)

    def remote(self, path):
        """Without a `bucket`, the path starts with one."""
        return "/".join(filter(None, ("/s3", self.bucket, *path)))

    def _version(self, path, age):
        """Looks a version up as the administrator. Age 0 is the current one."""
        response = self.cluster.api("GET", f"/v1/versions{self.remote(path)}")
        if response.status != 200:
            raise Rejected(response.json()["code"])
        return response.json()["versions"][age]

    def _found(self, entries, errors):
        def path_of(item):
            return tuple(item["path"].removeprefix(f"{self.remote(())}/").split("/"))

        return {"entries": [*map(path_of, entries)], "errors": [(path_of(it), it["code"]) for it in errors]}

    def _put_op(self, op, path, data, **fields):
        return {"op": op, "path": self.remote(path), "base64": base64.b64encode(data).decode(), **fields}


class Cli(Interface):
    def __init__(self, cluster, bucket, user, identity):
        super().__init__(cluster, bucket, user)
        self.identity = identity

    def _run(self, *args, input=b""):
        return self._result(args, input).stdout

    def _result(self, args, input=b"", statuses=(0,)):
        args = [self.remote(arg) if isinstance(arg, tuple) else arg for arg in args]
        result = self.cluster.dfs("--identity", self.identity, "--json", *args, input=input, status=None)
        if result.returncode not in statuses:
            error = json.loads(result.stderr.splitlines()[-1])["error"]
            raise Rejected(error["code"]) from RuntimeError(error)
        return result

    def read(self, path):
        return self._run("cat", path)

    def read_range(self, path, offset, length):
        return self._run("cat", "--range", f"{offset}-{offset + length - 1}", path)

    def read_previous(self, path):
        return self.read_version(path, 1)

    def list(self, path):
        return [entry["name"] for entry in json.loads(self._run("ls", path))["entries"]]

    def find(self, path, conditions):
        flags = [f"--type={it[0]}" if key == "kind" else f"--{key}={it}" for key, it in conditions.items()]
        result = self._result(["find", path, *flags], statuses=(0, 10))
        errors = [json.loads(line)["error"] for line in result.stderr.splitlines()]
        assert bool(errors) == bool(result.returncode), result
        return self._found(json.loads(result.stdout)["entries"], errors)

    def create(self, path, data, mode):
        local = self.cluster.dir / f"upload-{self.user.name}"
        local.write_bytes(data)
        local.chmod(mode)
        self._run("put", local, path)

    def overwrite(self, path, data):
        self._run("put", "--overwrite", "-", path, input=data)

    def overwrite_if(self, path, etag, data):
        self._run("put", "--if-match", etag, "-", path, input=data)

    def append(self, path, data):
        self._run("append", "-", path, input=data)

    def copy(self, source, target):
        self._run("cp", source, target)

    def restore_previous(self, path):
        self._run("restore", "--version", self._version(path, 1)["version"], path)

    def mkdir(self, path, mode):
        self._run("mkdir", "--mode", f"{mode:o}", path)

    def chmod(self, path, mode):
        self._run("chmod", f"{mode:o}", path)

    def remove(self, path):
        self._run("rm", path)

    def remove_tree(self, path):
        self._run("rm", "-r", path)

    def rmdir(self, path):
        self._run("rmdir", path)

    def undelete(self, path):
        self._run("undelete", path)

    def rename(self, source, target):
        self._run("mv", "-T", "--if-absent", source, target)

    def exchange(self, first, second):
        self._run("mv", "--exchange", first, second)

    def create_batch(self, paths, data):
        lines = [json.dumps(self._put_op("put", path, data, mode="666")) for path in paths]
        self._run("batch", "-", input="\n".join(lines).encode())

    def create_snapshot(self, path, name):
        self._run("snapshot", "create", path, name)

    def remove_snapshot(self, path, name):
        self._run("snapshot", "rm", "--yes", path, name)

    def _run_on_version(self, path, age, *command, bypass=False):
        flags = ["--bypass-governance"] if bypass else []
        return self._run(*command, *flags, "--version", self._version(path, age)["version"], path)

    def list_versions(self, path):
        return [*map(_described, json.loads(self._run("versions", path))["versions"])]

    def read_version(self, path, age):
        return self._run_on_version(path, age, "cat")

    def erase(self, path, age, bypass):
        self._run_on_version(path, age, "rm", bypass=bypass)

    def purge(self, path):
        self._run("rm", "--purge", path)

    def retain(self, path, age, mode, year, bypass):
        command = ["retention", "set", "--mode", mode, "--until", _date(year)]
        self._run_on_version(path, age, *command, bypass=bypass)

    def hold(self, path, age):
        self._run_on_version(path, age, "retention", "hold")

    def release(self, path, age):
        self._run_on_version(path, age, "retention", "release")


class Http(Interface):
    def __init__(self, cluster, bucket, user, key, node):
        super().__init__(cluster, bucket, user)
        self.key = key
        self.node = node

    def _send(self, method, target, body=b"", headers=None):
        response = self.cluster.api(method, f"/v1/{target}", body, headers, key=self.key, node=self.node)
        if response.status >= 300:
            raise Rejected(response.json()["code"]) from RuntimeError(response.json())
        return response

    def _batch(self, *operations):
        self._send("POST", "batch", {"operations": operations})

    def _from_to(self, source, target, **fields):
        return {"from": self.remote(source), "to": self.remote(target), **fields}

    def read(self, path):
        return self._send("GET", f"files{self.remote(path)}").body

    def read_range(self, path, offset, length):
        headers = {"range": f"bytes={offset}-{offset + length - 1}"}
        return self._send("GET", f"files{self.remote(path)}", headers=headers).body

    def read_previous(self, path):
        return self.read_version(path, 1)

    def list(self, path):
        listing = self._send("GET", f"dirs{self.remote(path)}").json()
        return [entry["name"] for entry in listing["entries"]]

    def find(self, path, conditions):
        """Reads small pages, so that they start at all kinds of positions."""
        query = {**conditions, "limit": 3}
        entries, errors = [], []
        while True:
            page = self._send("GET", f"find{self.remote(path)}?{urlencode(query)}").json()
            entries += page["entries"]
            errors += page["errors"]
            if page["next"] is None:
                return self._found(entries, errors)
            query["from"] = page["next"]

    def create(self, path, data, mode):
        self._send("PUT", f"files{self.remote(path)}?mode={mode:o}", data, {"if-none-match": "*"})

    def overwrite(self, path, data):
        self.overwrite_if(path, self._version(path, 0)["etag"], data)

    def overwrite_if(self, path, etag, data):
        self._send("PUT", f"files{self.remote(path)}", data, {"if-match": f'"{etag}"'})

    def append(self, path, data):
        self._batch(self._put_op("append", path, data))

    def copy(self, source, target):
        self._batch(self._from_to(source, target, op="cp"))

    def restore_previous(self, path):
        self._send("POST", f"restore{self.remote(path)}?version={self._version(path, 1)['version']}")

    def mkdir(self, path, mode):
        self._send("PUT", f"dirs{self.remote(path)}?mode={mode:o}")

    def chmod(self, path, mode):
        self._batch({"op": "chmod", "path": self.remote(path), "mode": f"{mode:o}"})

    def remove(self, path):
        self._send("DELETE", f"files{self.remote(path)}")

    def remove_tree(self, path):
        self._send("DELETE", f"dirs{self.remote(path)}?recursive=true")

    def rmdir(self, path):
        self._send("DELETE", f"dirs{self.remote(path)}")

    def undelete(self, path):
        self._send("POST", f"undelete{self.remote(path)}")

    def rename(self, source, target):
        self._send("POST", "rename", self._from_to(source, target))

    def exchange(self, first, second):
        self._send("POST", "rename", self._from_to(first, second, exchange=True))

    def create_batch(self, paths, data):
        self._batch(*(self._put_op("put", path, data, mode="666") for path in paths))

    def create_snapshot(self, path, name):
        self._send("POST", f"snapshots{self.remote(path)}?name={name}")

    def remove_snapshot(self, path, name):
        self._send("DELETE", f"snapshots{self.remote(path)}?name={name}")

    def _at(self, path, age, bypass=False):
        flag = "&bypass_governance=true" if bypass else ""
        return f"{self.remote(path)}?version={self._version(path, age)['version']}{flag}"

    def list_versions(self, path):
        return [*map(_described, self._send("GET", f"versions{self.remote(path)}").json()["versions"])]

    def read_version(self, path, age):
        return self._send("GET", f"files{self._at(path, age)}").body

    def erase(self, path, age, bypass):
        self._send("DELETE", f"versions{self._at(path, age, bypass)}")

    def purge(self, path):
        self._send("DELETE", f"files{self.remote(path)}?purge=true")

    def purge_tree(self, path):
        self._send("DELETE", f"dirs{self.remote(path)}?recursive=true&purge=true")

    def retain(self, path, age, mode, year, bypass):
        self._send("PUT", f"retention{self._at(path, age, bypass)}", {"mode": mode, "until": _date(year)})

    def hold(self, path, age):
        self._send("PUT", f"legal-hold{self._at(path, age)}")

    def release(self, path, age):
        self._send("DELETE", f"legal-hold{self._at(path, age)}")


class S3(Interface):
    _CODES = {
        "AccessDenied": "denied",
        "NoSuchKey": "not_found",
        "PreconditionFailed": "exists",
        "QuotaExceeded": "quota_exceeded",
    }

    def __init__(self, cluster, bucket, user, key, node):
        super().__init__(cluster, bucket, user)
        self.client = cluster.s3(node, key)

    def _send(self, method, path, **fields):
        return self._call(method, Bucket=self.bucket, Key="/".join(path), **fields)

    def _call(self, method, **fields):
        try:
            return getattr(self.client, method)(**fields)
        except ClientError as error:
            code = error.response["Error"]["Code"]
            raise Rejected(self._CODES.get(code, code)) from error

    def _put(self, path, data, **conditions):
        """Uses a multipart upload for every third size."""
        if len(data) % 3:
            self._send("put_object", path, Body=data, **conditions)
            return
        upload = {"UploadId": self._send("create_multipart_upload", path)["UploadId"]}
        etag = self._send("upload_part", path, PartNumber=1, Body=data, **upload)["ETag"]
        parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        try:
            self._send("complete_multipart_upload", path, MultipartUpload=parts, **upload, **conditions)
        except Rejected:
            self._send("abort_multipart_upload", path, **upload)
            raise

    def read(self, path):
        return self._send("get_object", path)["Body"].read()

    def read_range(self, path, offset, length):
        return self._send("get_object", path, Range=f"bytes={offset}-{offset + length - 1}")["Body"].read()

    def read_previous(self, path):
        return self._send("get_object", path, VersionId=self._version(path, 1)["etag"])["Body"].read()

    def create_object(self, path, data):
        self._put(path, data, IfNoneMatch="*")

    def overwrite(self, path, data):
        self._put(path, data)

    def delete_version(self, path):
        self._send("delete_object", path, VersionId=self._version(path, 0)["etag"])

    def remove(self, path):
        self._send("delete_object", path)

    def rename_over(self, source, target):
        self._send("rename_object", target, RenameSource="/".join((self.bucket, *source)))

    delete_object = remove

    def all_versions(self, prefix):
        """Yields the fields of each version and marker, as the administrator. boto3 loses their order."""
        query = {"versions": "", "prefix": "/".join(prefix), "max-keys": 7}
        while True:
            response = self.cluster.raw("GET", f"/{self.bucket}?{urlencode(query)}")
            assert response.status == 200, response
            page = ElementTree.fromstring(response.body)
            for item in page.iterfind("*[{*}VersionId]"):
                yield {field.tag.rpartition("}")[2]: field.text for field in item}
            if page.findtext("{*}IsTruncated") == "false":
                return
            query["key-marker"] = page.findtext("{*}NextKeyMarker")
            query["version-id-marker"] = page.findtext("{*}NextVersionIdMarker", "")

    def _send_on_version(self, method, path, age, **fields):
        return self._send(method, path, VersionId=[*self.all_versions(path)][age]["VersionId"], **fields)

    def read_version(self, path, age):
        return self._send_on_version("get_object", path, age)["Body"].read()

    def erase(self, path, age, bypass):
        self._send_on_version("delete_object", path, age, BypassGovernanceRetention=bypass)

    def retain(self, path, age, mode, year, bypass):
        retention = {"Mode": mode.upper(), "RetainUntilDate": _date(year)}
        fields = {"Retention": retention, "BypassGovernanceRetention": bypass}
        self._send_on_version("put_object_retention", path, age, **fields)

    def hold(self, path, age):
        self._send_on_version("put_object_legal_hold", path, age, LegalHold={"Status": "ON"})

    def release(self, path, age):
        self._send_on_version("put_object_legal_hold", path, age, LegalHold={"Status": "OFF"})


class Fuse(Interface):
    _CODES = {
        errno.EACCES: "denied",
        errno.EPERM: "denied",
        errno.ENOENT: "not_found",
        errno.EEXIST: "exists",
        errno.ENOTEMPTY: "not_empty",
        errno.EXDEV: "conflict",
        errno.EDQUOT: "quota_exceeded",
    }

    def __init__(self, cluster, bucket, user, mount):
        super().__init__(cluster, bucket, user)
        self.mount = mount

    def call(self, operation, *args):
        try:
            return super().call(operation, *args)
        except OSError as error:
            raise Rejected(self._CODES.get(error.errno, errno.errorcode[error.errno])) from error

    def local(self, path):
        return self.mount.path.joinpath(*path)

    def _write(self, path, flags, data, offset=0, mode=0):
        with opened(self.local(path), os.O_WRONLY | flags, mode) as fd:
            assert os.pwrite(fd, data, offset) == len(data)

    def _rename(self, source, target, flags):
        """Follows the guide: a directory that has just moved elsewhere may need a `stat` first."""
        paths = [self.local(source), self.local(target)]
        try:
            renameat2(*paths, flags)
        except OSError as error:
            if error.errno != errno.ESTALE or not [path for path in paths if os.path.isdir(path)]:
                raise
            renameat2(*paths, flags)

    def read(self, path):
        return self.local(path).read_bytes()

    def read_range(self, path, offset, length):
        with opened(self.local(path), os.O_RDONLY) as fd:
            return os.pread(fd, length, offset)

    def list(self, path):
        return sorted(os.listdir(self.local(path)))

    def create(self, path, data, mode):
        self._write(path, os.O_CREAT | os.O_EXCL, data, mode=mode)

    def overwrite(self, path, data):
        self._write(path, os.O_TRUNC, data)

    def append(self, path, data):
        self._write(path, os.O_APPEND, data)

    def write_at(self, path, offset, data):
        self._write(path, 0, data, offset)

    def truncate(self, path, size):
        os.truncate(self.local(path), size)

    def mkdir(self, path, mode):
        os.mkdir(self.local(path), mode)

    def chmod(self, path, mode):
        os.chmod(self.local(path), mode)

    def remove(self, path):
        os.unlink(self.local(path))

    def rmdir(self, path):
        os.rmdir(self.local(path))

    def rename(self, source, target):
        self._rename(source, target, RENAME_NOREPLACE)

    def rename_over(self, source, target):
        os.rename(self.local(source), self.local(target))

    def exchange(self, first, second):
        self._rename(first, second, RENAME_EXCHANGE)
