"""Runs other S3 stores, each as one process on loopback."""

import contextlib
import re
import secrets
import socket

from .checks import until
from .processes import run, running
from .tools import provide

MINIO = "minio-server=2025.01.20.14.49.07"
GARAGE = "garage=2.2.0"

_GARAGE_SETTINGS = """\
replication_factor = 1
metadata_dir = "{directory}/garage/metadata"
data_dir = "{directory}/garage/data"
rpc_secret = "{secret}"
rpc_bind_addr = "{rpc}"
rpc_public_addr = "{rpc}"

[s3_api]
s3_region = "garage"
api_bind_addr = "{address}"
"""


def aws_env(url, access_key, secret_key, region="us-east-1"):
    """Returns the variables that point a client at a store."""
    return {
        "AWS_ENDPOINT_URL": url,
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_REGION": region,
    }


def _free_address():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


@contextlib.contextmanager
def minio(directory, bucket, drives=(), parity=0, settings=None):
    """Yields the `aws_env` of the root user of a MinIO that has this bucket. By default it has one drive."""
    provide("need_conda", MINIO)
    address = _free_address()
    user = "root"
    password = "root-password"
    env = {"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password, "HOME": str(directory)}
    env |= {"MINIO_CI_CD": "1", "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"} | (settings or {})
    if parity:
        env["MINIO_STORAGE_CLASS_STANDARD"] = f"EC:{parity}"
    server = ["minio", "server", "--address", address, *(drives or [directory / "minio"])]
    put = ["curl", "-fs", "-XPUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{user}:{password}"]
    with running(*server, log=directory / "minio.log", env=env):
        until(lambda: run(*put, f"{address}/{bucket}", status=None).returncode == 0, "MinIO has a bucket")
        yield aws_env(f"http://{address}", user, password)


@contextlib.contextmanager
def garage(directory, bucket, key_name):
    """Yields the `aws_env` of the owner of this bucket in a Garage, and what the `garage` command needs."""
    provide("need_conda", GARAGE)
    address = _free_address()
    settings = directory / "garage.toml"
    values = {"secret": secrets.token_hex(32), "rpc": _free_address(), "address": address}
    settings.write_text(_GARAGE_SETTINGS.format(directory=directory, **values))
    env = {"GARAGE_CONFIG_FILE": str(settings)}

    def command(words, status=0):
        return run("garage", *words.split(), env=env, status=status)

    with running("garage", "server", log=directory / "garage.log", env=env):
        until(lambda: command("status", None).returncode == 0, "Garage responds")
        node = command("node id --quiet").stdout.partition("@")[0]
        command(f"layout assign --zone one --capacity 10G {node}")
        command("layout apply --version 1")
        key = re.findall(r"(?:Key ID|Secret key):\s+(\S+)", command(f"key create {key_name}").stdout)
        command(f"bucket create {bucket}")
        command(f"bucket allow --read --write --owner {bucket} --key {key_name}")
        yield env | aws_env(f"http://{address}", *key, region="garage")
