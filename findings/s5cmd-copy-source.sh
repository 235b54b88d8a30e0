#!/usr/bin/env bash
# s5cmd writes a space in the source of a copy as `+`, although it writes `%20` in the request's path.
#
# Version:   s5cmd 2.3.0.
# Expected:  `x-amz-copy-source` is a percent-encoded path, like that of the request.
# Behaviour: it is encoded like a form value. A server that only percent-decodes it, as s3s 0.14.1
#            does, finds no source for "a b", or silently copies the object "a+b" instead.
# Output:
#     PUT /bucket/copy/a%20b from bucket/a+b
#     PUT /bucket/copy/a%2Bb from bucket/a%2Bb
#
# dfs takes `+` in that header for a space: see `source` in src/gateway/s3/context.rs. Needs
# micromamba and python3. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
micromamba create --quiet --yes --prefix "$work/packages" --channel conda-forge s5cmd=2.3.0

cat >"$work/copy_keys.py" <<'PYTHON'
import subprocess, sys, threading
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_HEAD(self):
        self.send_response_only(200)
        self.end_headers()

    def do_PUT(self):
        print(f"PUT {self.path} from {self.headers['x-amz-copy-source']}")
        self.do_HEAD()
        self.wfile.write(b"<CopyObjectResult></CopyObjectResult>")


server = HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
env = {"S3_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}", "AWS_REGION": "us-east-1"}
for key in ["a b", "a+b"]:
    copy = ["cp", f"s3://bucket/{key}", f"s3://bucket/copy/{key}"]
    subprocess.run([sys.argv[1], "--no-sign-request", "--log", "error", *copy], env=env, check=True)
PYTHON

python3 "$work/copy_keys.py" "$work/packages/bin/s5cmd" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
