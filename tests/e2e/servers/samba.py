"""One smbd with two local users, and shares that are configured with packaging/samba/dfs.conf."""

import contextlib
import tempfile
from pathlib import Path

from e2e.harness import REPOSITORY, provide, run, running, until

from .lan import HOST

USERS = {"ann": 2001, "bob": 2002}
PASSWORD = "password"

_GLOBAL = """
[global]
    server role = standalone server
    netbios name = gateway
    smb ports = 445
    load printers = no
    disable spoolss = yes
    log file = {directory}/log
    ncalrpc dir = {directory}/ncalrpc
    private dir = {directory}
    lock directory = {directory}
    state directory = {directory}
    cache directory = {directory}
    pid directory = {directory}
"""

# Runs in new mount and pid namespaces: the users exist only there, and smbd's children end with it.
_START = """
    mount --bind passwd /etc/passwd
    mount --bind group /etc/group
    mount -t tmpfs run /run
    for user in {users}; do
        printf '%s\\n' {password} {password} | smbpasswd -c smb.conf -s -a $user
    done
    smbd --foreground --no-process-group --configfile "$PWD/smb.conf"
"""


def _share(name, path):
    example = (REPOSITORY / "packaging/samba/dfs.conf").read_text()
    return example.replace("[projects]", f"[{name}]").replace("/mnt/dfs/projects", str(path))


class Samba(contextlib.ExitStack):
    def __init__(self, lan, **shares):
        """Serves each directory under its keyword. Mounts must have been started."""
        super().__init__()
        provide("need_samba")
        self.lan = lan
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="dfs-samba-")))
        self.dir.chmod(0o755)
        sections = [_GLOBAL.format(directory=self.dir), *(_share(*share) for share in shares.items())]
        (self.dir / "smb.conf").write_text("\n".join(sections))
        for name, line in ("passwd", "{0}:x:{1}:{1}::/:/bin/false\n"), ("group", "{0}-group:x:{1}:\n"):
            added = "".join(line.format(*user) for user in USERS.items())
            (self.dir / name).write_text(Path("/etc", name).read_text() + added)
        unshare = ["unshare", "--mount", "--propagation", "slave", "--pid", "--fork", "--kill-child"]
        script = _START.format(users=" ".join(USERS), password=PASSWORD)
        command = [*lan.launcher, *unshare, "setsid", "sh", "-ec", script]
        self.enter_context(running(*command, log=self.dir / "log", cwd=self.dir))
        until(self._is_listening, "smbd is listening")

    def _is_listening(self):
        with self.lan.socket() as probe:
            return probe.connect_ex((HOST, 445)) == 0

    def run(self, program, share, *args, user="ann", **options):
        """Runs one of Samba's clients, and returns its output and error messages."""
        login = ["--configfile", self.dir / "smb.conf", "--user", f"{user}%{PASSWORD}"]
        result = run(*self.lan.launcher, program, f"//{HOST}/{share}", *login, *args, **options)
        return result.stdout + result.stderr

    def client(self, share, *commands, user="ann", cwd=None):
        """Runs commands of smbclient in one session. A failure shows only as NT_STATUS in the output."""
        script = "".join(f"{command}\n" for command in commands)
        return self.run("smbclient", share, user=user, input=script, cwd=cwd, status=None)
