"""Runs the README's commands, and the first ones of the guides, as a reader would.

Every command in a block marked `sh` or `console` must succeed, unless the block shows its error. In a
`console` block, it must print what is shown.
"""

import contextlib
import json
import os
import re
import signal

import pytest

from e2e.harness import MIB, REPOSITORY, provide, run, running, until, why_no_fuse, write_random

from .container import connect

pytestmark = [pytest.mark.slow, pytest.mark.root]

# A block with one of these builds or installs something, and has a test of its own.
TESTED_ELSEWHERE = re.compile(r"scripts/|install\.sh|\b(ansible-playbook|apt|cargo|docker|pip|podman)\b")
# What differs between two runs: times, cluster ids, tokens and the home directory.
VARYING = re.compile(r"\d{4}-\d\d-\d\dT[\d:]+Z|dfs1-\w+…?|\b[0-9a-f]{32}\b|(?<=mount=)\S+(?=/)")
# For each guide: the number of blocks to run, and the commands that its text takes for granted.
GUIDES = {
    "files": (1, ["dfs serve", "dfs mkdir /www"]),
    "http": (1, []),
    "mount": (1, ["dfs serve"]),
    "s3": (2, []),
    "sharing": (3, ["dfs serve"]),
    "snapshots": (2, ["dfs serve", "dfs put -r site /projects"]),
    "versioning": (1, ["dfs serve"]),
}


def blocks_of(page):
    """Returns the language and text of each block. A restart that the prose asks for counts as one."""
    text = (REPOSITORY / page).read_text()
    text = re.sub(r"again\sas\s`(dfs serve[^`]*)`", r"\n```sh\n\1\n```\n", text)
    return re.findall(r"^```(sh|console)\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def commands_of(language, block):
    """Returns each command, with its output if the block shows that."""
    block = block.replace("\\\n", "")
    # Of two commands that do the same, a reader types one.
    block = re.sub(r".*# the same.*\n", "", block)
    if language == "sh":
        return [(line, None) for line in block.splitlines() if line and not line.startswith("#")]
    return [part.split("\n", 1) for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]]


class Reader:
    """Types commands on the machine 10.0.0.1, and has two further ones for nodes that join."""

    def __init__(self, directory, stack):
        self.stack = stack
        self.homes = [directory / f"machine-{number}" for number in range(3)]
        self.pids = [self._boot(home) for home in self.homes]
        connect(self.pids)
        (directory / "dfs").symlink_to(os.environ["DFS"])
        self.env = {"PATH": f"{directory}:{os.environ['PATH']}", "DFS_CONFIG": "/dev/null"}
        self.assignments = []
        self.servers = {}

    def _boot(self, home):
        """Returns a process in a new network namespace."""
        home.mkdir()
        log = home.with_suffix(".boot")
        command = ["unshare", "--net", "sh", "-ec", "echo up; exec sleep infinity"]
        process = self.stack.enter_context(running(*command, log=log))
        assert until(log.read_text, "the namespace exists") == "up\n"
        return process.pid

    def _shell(self, command, machine=0):
        script = "\n".join([f"export HOME={self.homes[machine]}; cd", *self.assignments, command])
        return ["nsenter", "--target", self.pids[machine], "--net", "bash", "-eo", "pipefail", "-c", script]

    def _run(self, command, **options):
        return run(*self._shell(command), env=self.env, **options)

    def _fill_in(self, command):
        """Replaces the placeholders with a new token or key."""
        command = re.sub(r"dfs1-\w*…", "$(cat ../token)", command)
        if "../token" in command:
            self._run("dfs token create -q >../token")
        if "DFS…" in command or "ACCESS_KEY:SECRET_KEY" in command:
            key = json.loads(self._run("dfs --json key create").stdout)
            command = command.replace("ACCESS_KEY:SECRET_KEY", "DFS…:…")
            command = command.replace("DFS…", key["access_key"]).replace("…", key["secret_key"])
        return command

    def _serve(self, command, machine=0):
        """Replaces the machine's server, and returns the new one's output once it is ready."""
        if previous := self.servers.get(machine):
            previous.terminate()
            previous.wait()
        log, output = (self.homes[machine].with_suffix(suffix) for suffix in [".log", ".out"])
        output.write_text("")
        shell = self._shell(f"exec >{output} {self._fill_in(command)}", machine)
        server = self.stack.enter_context(running(*shell, log=log, env=self.env, stop=signal.SIGTERM))
        self.servers[machine] = server
        until(lambda: output.read_text().endswith("\n") or server.poll() is not None, command, 120)
        assert server.poll() is None, log.read_text()
        return output.read_text()

    def type(self, command, shown=None):
        print("$", command)
        if re.match(r"dfs serve .*--join", command):
            output = self._serve(command, 1)
            self._serve(command, 2)
        elif re.match(r"dfs (serve|demo)\b", command):
            output = self._serve(command)
        elif re.match(r"""export |\w+=("[^"]*"|\S*)$""", command):
            self.assignments.append(self._fill_in(command))
            output = ""
        else:
            shows_error = (shown or "").startswith("dfs: ")
            result = self._run(command, status=None if shows_error else 0)
            assert bool(result.returncode) == shows_error, command
            output = result.stderr if shows_error else result.stdout
        if shown is not None:
            assert VARYING.sub("…", output) == VARYING.sub("…", shown), command

    def follow(self, language, block):
        if "dfs mount" in block and (reason := why_no_fuse()):
            pytest.skip(reason)
        for command, shown in commands_of(language, block):
            self.type(command, shown)


@pytest.fixture
def reader(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    provide("need_conda", "awscli=2.36.47")
    with contextlib.ExitStack() as stack:
        reader = Reader(tmp_path, stack)
        # Otherwise curl succeeds whatever the response is.
        (reader.homes[0] / ".curlrc").write_text("fail\n")
        yield reader


def test_the_commands_of_the_readme_work(reader):
    for language, block in blocks_of("README.md"):
        if not TESTED_ELSEWHERE.search(block):
            reader.follow(language, block)
    assert len(reader.servers) == 3, "the README no longer shows how nodes join"


@pytest.mark.parametrize("guide", GUIDES)
def test_the_first_commands_of_a_guide_work(reader, guide):
    count, preparation = GUIDES[guide]
    for name in ["site/notes.txt", "cat.jpg", "report.pdf"]:
        write_random(reader.homes[0] / name, MIB)
    for command in preparation:
        reader.type(command)
    blocks = blocks_of(f"docs/guide/use/{guide}.md")
    for number in range(count):
        reader.follow(*blocks[number])
