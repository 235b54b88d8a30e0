"""The part of a cluster's DNS that the chart uses: the addresses of pods behind a headless Service."""

import contextlib
import socket
import struct

from e2e.harness import Repeater

from .host import ADDRESS

DOMAIN = "cluster.local"

_HEADER_BYTES = 12
_TYPE_A = 1
_RESPONSE, _NO_SUCH_NAME = 0x8580, 3


def _resolve(kube, name):
    """Returns the address of POD.SERVICE.NAMESPACE.svc.DOMAIN if the Service publishes it."""
    match name.removesuffix(f".svc.{DOMAIN}").split("."):
        case [pod, service, namespace]:
            path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
            for part in kube.get(f"{path}?labelSelector=kubernetes.io/service-name={service}")["items"]:
                for endpoint in part["endpoints"] or []:
                    if endpoint.get("hostname") == pod and endpoint["conditions"]["ready"]:
                        return endpoint["addresses"][0]
    return None


def _respond(kube, query):
    labels, end = [], _HEADER_BYTES
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    [kind] = struct.unpack_from("!H", query, end + 1)
    address = _resolve(kube, ".".join(labels))
    answers = []
    if address and kind == _TYPE_A:
        # The name is a pointer to the question's. The class is 1, and the lifetime 0.
        answers.append(
            struct.pack("!HHHIH", 0xC000 | _HEADER_BYTES, kind, 1, 0, 4) + socket.inet_aton(address)
        )
    header = struct.pack("!5H", _RESPONSE | (0 if address else _NO_SUCH_NAME), 1, len(answers), 0, 0)
    return b"".join([query[:2], header, query[_HEADER_BYTES : end + 5], *answers])


@contextlib.contextmanager
def serving(kube):
    with kube.host.socket(socket.SOCK_DGRAM) as server:
        server.bind((ADDRESS, 53))
        server.settimeout(0.5)

        def serve_one():
            with contextlib.suppress(TimeoutError):
                query, client = server.recvfrom(512)
                server.sendto(_respond(kube, query), client)

        with Repeater(serve_one):
            yield
