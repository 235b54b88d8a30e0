"""Samba on a mount, with the share of packaging/samba/dfs.conf."""

import contextlib
import fcntl
import os
import re
import stat
import tempfile

import pytest

from e2e.harness import MIB, Mount, Repeater, as_user, background, errno_of, random_bytes, sh, until

from .lan import HOST
from .samba import PASSWORD, USERS, Samba

pytestmark = [pytest.mark.slow, pytest.mark.root]

ANN, BOB = USERS["ann"], USERS["bob"]
TRY_LOCK = fcntl.LOCK_EX | fcntl.LOCK_NB


@pytest.fixture
def samba(lan, cluster, remote):
    """Serves `remote` as the share `dfs`, and a directory of the local disk as `local`."""
    with (
        contextlib.closing(Mount(cluster, flags=["--allow-other", "--strict"])) as mount,
        tempfile.TemporaryDirectory() as local,
    ):
        mount.start()
        os.chmod(local, 0o777)
        with Samba(lan, dfs=mount.path / remote[1:], local=local) as samba:
            yield samba


@pytest.fixture
def smb(samba, tmp_path):
    """A function that runs commands of smbclient in `tmp_path`, and returns their errors."""
    (tmp_path / "text").write_text("text")

    def smb(*commands, user="ann"):
        return re.findall(r"NT_STATUS_(\w+)", samba.client("dfs", *commands, user=user, cwd=tmp_path))

    return smb


def owner_and_mode(path):
    return path.stat().st_uid, stat.S_IMODE(path.stat().st_mode)


def test_new_entries_belong_to_their_user_and_others_cannot_change_them(smb, elsewhere):
    assert smb("mkdir d", "put text d/f") == []
    assert owner_and_mode(elsewhere / "d") == (ANN, 0o775)
    assert owner_and_mode(elsewhere / "d/f") == (ANN, 0o764)
    assert smb("get d/f copy", user="bob") == []
    for command in "put text d/f", "put text d/new", "rename d/f d/g", "del d/f":
        assert smb(command, user="bob") == ["ACCESS_DENIED"], command
    (elsewhere / "d/f").chmod(0o600)
    assert smb("get d/f copy", user="bob") == ["ACCESS_DENIED"]


def test_an_acl_that_is_set_through_smb_holds_everywhere(samba, smb, cluster, remote, elsewhere):
    assert smb("put text f") == []
    (elsewhere / "f").chmod(0o600)
    assert as_user(BOB, errno_of, (elsewhere / "f").read_text) == "EACCES"

    # Without that option, smbcacls also asks for the right to change the owner.
    add = ["smbcacls", "dfs", "f", "--set-security-info=4", "--add"]
    samba.run(*add, r"ACL:GATEWAY\bob:ALLOWED/0x0/R")
    assert f"user:{BOB}:r--" in sh("getfacl -n f", cwd=elsewhere)
    assert f"user:{BOB}:r--" in cluster.dfs("acl", "get", f"{remote}/f").stdout.decode()
    assert as_user(BOB, (elsewhere / "f").read_text) == "text"
    assert as_user(BOB + 1, errno_of, (elsewhere / "f").read_text) == "EACCES"
    assert smb("get f copy", "put text f", user="bob") == ["ACCESS_DENIED"]

    samba.run(*add, r"ACL:GATEWAY\bob:ALLOWED/0x0/FULL", user="bob", status=1)
    cluster.dfs("acl", "set", f"user:{BOB}:-", f"{remote}/f")
    assert smb("get f copy", user="bob") == ["ACCESS_DENIED"]


def test_new_entries_inherit_a_default_acl(samba, smb, elsewhere):
    sh(f"mkdir -m 700 team; chown {ANN} team; setfacl -m u:{BOB}:rwx,d:u:{BOB}:rwx team", cwd=elsewhere)
    assert smb("mkdir team/d", "put text team/d/f") == []
    assert smb("put text team/d/f", "put text team/d/g", user="bob") == []
    assert r"ACL:GATEWAY\bob:ALLOWED" in samba.run("smbcacls", "dfs", "team/d/f")
    assert (elsewhere / "team/d/f").stat().st_mode & stat.S_IRWXO == 0


def test_scheduled_snapshots_are_previous_versions(samba, smb, cluster, remote, elsewhere, tmp_path):
    sh("mkdir d; echo old >d/f; echo removed >d/gone", cwd=elsewhere)
    cluster.dfs("snapshot", "schedule", "set", remote, "--every", "1d", "--keep", "2")
    until(lambda: os.listdir(elsewhere / ".snap"), "the first snapshot exists")
    sh("echo new >d/f; rm d/gone", cwd=elsewhere)

    [version] = set(re.findall(r"@GMT-[\d.-]+", samba.client("dfs", "allinfo d/f")))
    assert smb(f"get {version}/d/f old", f"get {version}/d/gone gone", "get d/f new") == []
    assert sh("cat old gone new", cwd=tmp_path) == "old\nremoved\nnew\n"
    assert smb(f"put text {version}/d/f") != []
    assert (elsewhere / "d/f").read_text() == "new\n"


def test_byte_range_locks_hold_between_an_smb_client_and_a_mount(samba, elsewhere, new_guest):
    sh("head -c 100 /dev/zero >f; chmod 666 f", cwd=elsewhere)
    with new_guest() as guest, open(elsewhere / "f", "r+b") as here:
        guest.sh(f"mount -i -t cifs -o ip={HOST},username=ann,password={PASSWORD} //{HOST}/dfs /mnt")
        with guest.opened("/mnt/f") as there:
            guest.call(fcntl.lockf, there, TRY_LOCK, 10, 0)
            assert errno_of(fcntl.lockf, here, TRY_LOCK, 10, 5) == "EAGAIN"
            fcntl.lockf(here, TRY_LOCK, 10, 10)
            assert errno_of(guest.call, fcntl.lockf, there, TRY_LOCK, 10, 15) == "EACCES"
            guest.call(fcntl.lockf, there, fcntl.LOCK_UN, 10, 0)
            fcntl.lockf(here, TRY_LOCK, 10, 0)


@pytest.mark.parametrize("save", ["echo new >temporary; mv temporary f", "echo new >f"])
def test_a_file_that_was_saved_elsewhere_is_read_at_once(smb, elsewhere, tmp_path, save):
    for _ in range(5):
        (elsewhere / "f").write_text("the old content\n")
        assert smb("get f first", f"!cd {elsewhere}; {save}", "get f second") == []
        assert sh("cat first second", cwd=tmp_path) == "the old content\nnew\n"


def test_a_file_can_be_read_while_another_machine_keeps_replacing_it(smb, elsewhere, tmp_path):
    def replace():
        (elsewhere / "temporary").write_text("content")
        (elsewhere / "temporary").rename(elsewhere / "f")

    replace()
    with Repeater(replace, pause_seconds=0.02) as replacer:
        assert smb(*(f"get f copy{number}" for number in range(200))) == []
        assert replacer.count() > 1
    assert {path.read_text() for path in tmp_path.glob("copy*")} == {"content"}


def test_a_full_quota_is_a_full_disk_until_something_is_removed(smb, cluster, remote, tmp_path):
    cluster.dfs("quota", "set", remote, "--bytes", "4MiB", "--entries", "2")
    content = random_bytes(3 * MIB)
    (tmp_path / "large").write_bytes(content)
    assert smb("put large first") == []
    assert smb("put large second") == ["DISK_FULL"]
    assert smb("mkdir third") == ["DISK_FULL"]
    assert cluster.dfs("cat", f"{remote}/first").stdout == content
    assert smb("del first", "put large second") == []
    assert cluster.dfs("cat", f"{remote}/second").stdout == content


@pytest.mark.seconds(1800)
@pytest.mark.parametrize("suite", ["create", "read", "rename", "dir", "lock"])
def test_smbtorture_has_the_same_results_as_on_a_local_disk(samba, tmp_path, suite):
    def results(share):
        output = samba.run("smbtorture", share, f"smb2.{suite}", cwd=tmp_path, status=None)
        (tmp_path / f"{share}.log").write_text(output)
        found = re.findall(r"^(success|failure|error|skip): (\S+)", output, re.MULTILINE)
        return {name: result for result, name in found}

    local = background(results, "local")
    on_dfs = results("dfs")
    print(on_dfs)
    # A share that refused most requests would also give equal results.
    outcomes = list(on_dfs.values())
    assert outcomes.count("success") > outcomes.count("failure"), on_dfs
    assert on_dfs == local.result(), (tmp_path / "dfs.log").read_text()[-6000:]
