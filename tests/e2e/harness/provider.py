"""A real OpenID Connect provider, and a user who fills in its forms."""

import html
import http.cookiejar
import json
import os
import re
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path

from .checks import until
from .node import unused_port


class Provider:
    """`accounts` has the claims of each subject."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.issuer = f"http://127.0.0.1:{unused_port()}"
        self.accounts = {}
        port = self.issuer.rsplit(":", 1)[1]
        command = ["node", Path(__file__).with_suffix(".mjs"), port, cluster.nodes[0].http_url + "/"]
        with open(cluster.dir / f"provider-{port}.log", "wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=os.environ)
        until(self._responds, "the provider listens")

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.process.kill()
        self.process.wait()

    def trust(self, *args, name="corp", prefix="", status=0):
        """Runs `dfs sso set`. The prefix `None` is the default one."""
        args += () if prefix is None else (f"--name-prefix={prefix}",)
        return self.cluster.dfs(
            "sso", "set", name, "--issuer", self.issuer, "--client-id", "dfs", *args, status=status
        )

    def set_account(self, subject, name=None, groups=()):
        self.accounts[subject] = {"preferred_username": name or subject, "groups": list(groups)}
        self._control("set", {"accounts": self.accounts})

    def remove_account(self, subject):
        del self.accounts[subject]
        self._control("set", {"accounts": self.accounts})

    def hang(self, hangs=True):
        self._control("set", {"hangs": hangs})

    def rotate_key(self):
        self._control("rotate", {})

    def token(self, subject, header=None, **claims):
        """Returns the token of a job. A claim that is None is left out."""
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": "dfs", "sub": subject, "iat": now, "exp": now + 600} | claims
        claims = {name: value for name, value in claims.items() if value is not None}
        return self._control("mint", {"claims": claims, "header": header})

    def login(self, subject, file, node=0, status=0):
        """Runs `dfs login --sso` and approves it. Returns the arguments for that identity, and the output."""
        identity = ["--identity", self.cluster.dir / file]
        command = self.cluster.command(*identity, "login", "--sso", self.cluster.nodes[node].http_url)
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, env=self.cluster.env, **options) as process:
            try:
                first = process.stdout.readline()
                url = re.search(r"open (http\S+)", first)
                assert url, first + process.stdout.read()
                _approve(url[1], subject)
                output = process.communicate(timeout=60)[0]
            finally:
                process.kill()
        assert process.returncode == status, output
        return identity, output

    def _control(self, name, body):
        with urllib.request.urlopen(f"{self.issuer}/test/{name}", json.dumps(body).encode(), 30) as response:
            return response.read().decode()

    def _responds(self):
        assert self.process.poll() is None, "the provider has exited"
        try:
            return self._control("set", {}) == ""
        except OSError:
            return False


def _approve(url, subject):
    """Submits the provider's forms until there is none left."""
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))
    data = None
    for _ in range(8):
        with browser.open(url, data, 30) as response:
            page = response.read().decode()
        action = re.search(r'<form[^>]*action="([^"]+)"', page)
        if not action:
            return
        fields = dict(re.findall(r'type="hidden" name="([^"]+)" value="([^"]*)"', page))
        url = urllib.parse.urljoin(response.url, html.unescape(action[1]))
        data = urllib.parse.urlencode(fields | {"login": subject, "password": "any"}).encode()
    raise AssertionError(f"the provider's forms do not end: {page}")
