"""HTTP requests that are sent exactly as written, for input that no SDK would produce."""

import hashlib
import http.client
import json
import urllib.parse
from dataclasses import dataclass
from xml.etree import ElementTree

REGION = "us-east-1"


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage  # Names are not case-sensitive; a missing one gives None.
    body: bytes

    def json(self):
        return json.loads(self.body)

    def xml(self):
        """Returns the root element, with namespaces removed from all tags."""
        root = ElementTree.fromstring(self.body)
        for element in root.iter():
            element.tag = element.tag.rpartition("}")[2]
        return root

    @property
    def error(self):
        """The status and the S3 error code, which is None without a body."""
        return self.status, self.xml().findtext("Code") if self.body else None


def sign(key, method, target, headers, body, region=REGION):
    """Returns `headers` with a Signature V4. A given `x-amz-content-sha256` is kept."""
    from botocore.auth import S3SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    headers = dict(headers)
    payload_hash = headers.pop("x-amz-content-sha256", None) or hashlib.sha256(body).hexdigest()
    path, _, query = target.partition("?")
    request = AWSRequest(
        method,
        f"http://{headers['host']}{path}",
        headers,
        params=urllib.parse.parse_qsl(query, keep_blank_values=True),
    )
    signer = S3SigV4Auth(Credentials(key.access_key, key.secret_key), "s3", region)
    # Signs the hash that the request declares, whether or not it is true.
    signer.payload = lambda _: payload_hash
    signer.add_auth(request)
    return dict(request.headers.items())


def with_defaults(headers, address, method, body):
    """Lowers the header names, and adds Host and Content-Length. A value of None omits a header."""
    given = {name.lower(): value for name, value in (headers or {}).items()}
    defaults = {"host": address}
    if (body or method in ("PUT", "POST", "PATCH")) and "transfer-encoding" not in given:
        defaults["content-length"] = len(body)
    return {name: str(value) for name, value in (defaults | given).items() if value is not None}


def request_head(method, target, headers):
    """Returns the request line and the headers as bytes."""
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()


def read_response(connection, method="GET"):
    """Reads one whole response from a socket."""
    with http.client.HTTPResponse(connection, method=method) as response:
        response.begin()
        return Response(response.status, response.headers, response.read())


def exchange(connection, method, body):
    """Sends the body of a started request, reads the response and closes the socket."""
    with connection:
        try:
            connection.sendall(body)
        except (BrokenPipeError, ConnectionResetError):
            pass  # A server may respond and close before it has read the body.
        return read_response(connection, method)
