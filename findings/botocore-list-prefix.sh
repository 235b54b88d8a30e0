#!/usr/bin/env bash
# botocore does not decode the `Prefix` of a ListObjects response, although it asks for the encoding.
#
# Version:   botocore 1.45.8.
# Expected:  botocore adds `encoding-type=url` to each listing and decodes the response, so the
#            caller gets back the prefix that it has sent.
# Behaviour: that holds for ListObjectsV2 and ListObjectVersions. For ListObjects it decodes the
#            keys, but not `Prefix`, which its own API description lists among the encoded fields.
# Output:
#     list_objects: Prefix 'a%20b/', CommonPrefixes 'a b/c/'
#     list_objects_v2: Prefix 'a b/', CommonPrefixes 'a b/c/'
#     list_object_versions: Prefix 'a b/', CommonPrefixes 'a b/c/'
#
# In that field dfs encodes only what XML or a decoder would change: see `apply_sparingly` in
# src/gateway/s3/list/encoding.rs. Needs python3. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" botocore==1.45.8

cat >"$work/list.py" <<'PYTHON'
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import botocore.session
from botocore.config import Config

BODY = b"""<ListBucketResult><EncodingType>url</EncodingType><Prefix>a%20b/</Prefix>
<CommonPrefixes><Prefix>a%20b/c/</Prefix></CommonPrefixes></ListBucketResult>"""


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        assert "encoding-type=url" in self.path
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(BODY)


server = HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
s3 = botocore.session.get_session().create_client(
    "s3",
    "us-east-1",
    endpoint_url=f"http://127.0.0.1:{server.server_port}",
    config=Config(signature_version=botocore.UNSIGNED, proxies={}),
)
for operation in ["list_objects", "list_objects_v2", "list_object_versions"]:
    page = getattr(s3, operation)(Bucket="bucket", Prefix="a b/", Delimiter="/")
    common = page["CommonPrefixes"][0]["Prefix"]
    print(f"{operation}: Prefix {page['Prefix']!r}, CommonPrefixes {common!r}")
PYTHON

seen=$(PYTHONPATH=$work/packages python3 "$work/list.py")
echo "$seen"
[ "$seen" = "$(sed -n 's/^#     \([a-z]\)/\1/p' "$0")" ]
