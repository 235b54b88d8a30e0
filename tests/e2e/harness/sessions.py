"""Clients of STS, and of S3 with temporary credentials."""

import json

from .cluster import _session


def aws_client(cluster, service, credentials=None, node=0, **config):
    """Returns a client that does not retry. `credentials` is a `Key`, those of STS, or None."""
    from botocore.config import Config

    if isinstance(credentials, dict):
        keys = [credentials[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    else:
        keys = (
            [credentials.access_key, credentials.secret_key, None] if credentials else ["none", "none", None]
        )
    defaults = {"region_name": "us-east-1", "retries": {"total_max_attempts": 1}, "proxies": {}}
    return _session().client(
        service,
        endpoint_url=cluster.nodes[node].s3_url,
        aws_access_key_id=keys[0],
        aws_secret_access_key=keys[1],
        aws_session_token=keys[2],
        config=Config(**(defaults | {"s3": {"addressing_style": "path"}} | config)),
    )


ROLE = {"RoleArn": "arn:aws:iam::000000000000:role/any", "RoleSessionName": "test"}


def assume_role(cluster, key, *statements, **parameters):
    """Returns the credentials of a session, with a policy if there are statements."""
    if statements:
        parameters["Policy"] = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return aws_client(cluster, "sts", key).assume_role(**ROLE, **parameters)["Credentials"]


def with_web_token(cluster, token, node=0, **parameters):
    sts = aws_client(cluster, "sts", node=node)
    return sts.assume_role_with_web_identity(**ROLE, WebIdentityToken=token, **parameters)["Credentials"]


def failure(call, *args, **parameters):
    """Returns `CODE: MESSAGE` of a call of boto3 that must fail."""
    from botocore.exceptions import ClientError

    try:
        call(*args, **parameters)
    except ClientError as error:
        return "{Code}: {Message}".format(**error.response["Error"])
    raise AssertionError("the call has succeeded")
