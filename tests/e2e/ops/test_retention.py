"""The verbs of versioning and Object Lock."""

import json
import os
import subprocess

import pytest

from e2e.harness import MIB, random_bytes, until

# Where the name /t/d/f is: in the shard of its tree, in a child shard, or in a name range.
LAYOUTS = {"one-shard": "", "child": "shard split /t/d", "range": "shard split /t/d --at c"}


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(nodes=1, gateways=False)
    cluster.dfs("mkdir", "-p", "/t/d")
    return cluster


def layouts(quick):
    return [it if it == quick else pytest.param(it, marks=pytest.mark.slow) for it in LAYOUTS]


def run(cluster, script, user=(), input=b"x"):
    """Runs the commands between `;` and line ends. One may start with `STATUS:CODE`, its expected error."""
    for words in filter(None, map(str.split, script.replace("\n", ";").split(";"))):
        status, _, code = (words.pop(0) if words[0][0].isdigit() else "0").partition(":")
        result = cluster.dfs(*user, "--json", *words, input=input, status=int(status))
        if code:
            assert json.loads(result.stderr.splitlines()[0])["error"]["code"] == code, words


def history(cluster, path):
    """Returns the version numbers, newest first; those of delete markers are negative."""
    versions = cluster.json("versions", path)["versions"]
    return [-it["version"] if it["kind"] == "delete_marker" else it["version"] for it in versions]


def settings(cluster, path):
    policy = cluster.json("policy", "get", path)["policy"]
    names = ("versioning", "object_lock", "retain_for_ms", "retention_mode")
    return [(policy[name]["value"], policy[name]["from"]) for name in names]


@pytest.mark.parametrize("layout", layouts(quick="range"))
def test_a_removed_name_keeps_its_history(cluster, layout, tmp_path):
    first = random_bytes(MIB)
    run(cluster, "policy set /t --versioning enabled --max-versions 0; put - /t/d/f", input=first)
    run(cluster, f"put --overwrite - /t/d/f; chmod 600 /t/d/f; chown 77 /t/d/f; rm /t/d/f; {LAYOUTS[layout]}")
    run(cluster, "gc --now -y; 3 stat /t/d/f; 3 cat --version 3 /t/d/f; 4:not_empty rmdir /t/d")
    assert cluster.dfs("undelete", "--list", "/t/d").stdout == b"delete marker  f\n"
    assert cluster.json("undelete", "--list", "/t/d")["deleted"][0]["left_ms"] is None
    run(cluster, f"get --version 1 /t/d/f {tmp_path}/new/; restore /t/d/f --version 1")
    assert (tmp_path / "new/f").read_bytes() == cluster.dfs("cat", "/t/d/f").stdout == first
    restored = cluster.json("stat", "/t/d/f")
    assert (restored["mode"], restored["uid"]) == ("0600", 77)
    run(cluster, "restore /t/d/f --version 2; rm /t/d/f; undelete /t/d/f; rm --version 2 /t/d/f")
    run(cluster, "3 rm --version 2 /t/d/f; rm -f --version 2 /t/d/f; rm --dry-run --version 1 /t/d/f")
    assert history(cluster, "/t/d/f") == [5, 4, -3, 1]
    run(cluster, "rm /t/d/f; rm --purge --dry-run /t/d/f; rm --purge /t/d/f; 3 versions /t/d/f; fsck")


def test_versions_stay_with_a_name_that_the_root_of_a_shard_takes(cluster):
    run(cluster, "policy set /t --object-lock; put - /t/f; rm /t/f; mkdir /t/f; shard split /t/f")
    assert history(cluster, "/t/f") == [-2, 1]
    assert cluster.dfs("cat", "--version=1", "/t/f").stdout == b"x"
    run(cluster, "retention hold /t/f --version 1; 4 rm --version 2 /t/f; shard split /t/d; 4 versions /t/d")
    assert cluster.json("retention", "get", "/t/f", "--version=1")["legal_hold"]


@pytest.mark.parametrize("layout", layouts(quick="child"))
def test_no_command_erases_or_moves_a_locked_version(cluster, layout):
    attacks = """
        5:retained rm --version 1 --bypass-governance /t/d/f; 5:retained rm --purge /t/d/f
        5:retained retention set /t/d/f --version 1 --for 1m --mode compliance --bypass-governance
        5:retained retention set /t/d/f --version 1 --for 9d --bypass-governance
        5:retained rm -r /t; 5:retained rm -r --purge /t; 5:retained rm -r --purge /t/d
        5:retained mv /t /u; 5:retained mv /t/d /t/e; 4 policy set /t --versioning suspended
        policy set /t --reset --max-versions 0 --trash-for 0s; gc --now -y
    """
    content = random_bytes(MIB)
    run(
        cluster, f"{LAYOUTS[layout]}; policy set /t --object-lock --retain-for 1d --retention-mode compliance"
    )
    run(cluster, "put - /t/d/f; 5:retained mv /t/d/f /t/d/g", input=content)
    run(cluster, f"{attacks}; rm /t/d/f; {attacks}")
    if layout == "child":
        run(cluster, "shard merge /t/d")
    elif layout == "range":
        run(cluster, "4 shard merge /t/d --at c")
    cluster.nodes[0].kill()
    cluster.nodes[0].start()
    run(cluster, f"{attacks}; fsck")
    assert cluster.dfs("cat", "--version=1", "/t/d/f").stdout == content


def test_a_retention_is_validated_set_once_and_ends(cluster):
    script = """
        put - /t/f; 4 retention set /t/f --for 1d; policy set /t --object-lock
        2 retention set /t/f --until 2001-01-01T00:00:00Z; 2 retention set /t/f --until 2090-01-01T00:00:00
        2 retention set /t/f --for 0s; 2 retention set /t/f --for 101y; 2 retention set /t/f
        3 retention set /t/f --version 9 --for 1d; 3 retention hold /t/g; 2 retention get /t/.snap/s/f
        retention set /t/f --for 1d --mode compliance --dry-run
    """
    run(cluster, script)
    assert cluster.json("retention", "get", "/t/f")["retention"] is None
    for end in ("--for=1d", "--until=2090-01-01T00:00:00-05:30"):
        command = f"retention set /t/f {end} --op-id id{len(end)}"
        run(cluster, command)
        first = cluster.json("stat", "/t/f")["retention"]
        run(cluster, f"{command}; 2 retention set /t/f --for 2d --op-id id{len(end)}")
        assert cluster.json("stat", "/t/f")["retention"] == first
    for verb in (["stat"], ["versions"], ["retention", "get"]):
        assert b"governance until 2090-01-01T05:30:00Z" in cluster.dfs(*verb, "/t/f").stdout
    run(cluster, "5:retained retention set /t/f --for 1s; retention set /t/f --for 300ms --bypass-governance")
    until(lambda: cluster.dfs("rm", "-r", "/t", status=None).returncode == 0, "the retention ends")


def test_a_subdirectory_adds_object_lock_but_overrides_nothing(cluster):
    assert settings(cluster, "/t") == [("off", None), (False, None), (0, None), (None, None)]
    script = """
        policy set /t --versioning suspended; 4 policy set /t/d --versioning enabled
        policy set / --versioning enabled; config set -y keep_versions 5; config rm -y keep_versions
        2 policy set /t/d --retain-for 1d; 2 policy set /t/d --object-lock --versioning suspended
        policy set /t/d --object-lock --retain-for 1d --retention-mode compliance
        policy set /t/d --object-lock --retain-for 1s; policy set /t/d --object-lock; policy set /t/d --reset
    """
    run(cluster, script)
    locked = [("enabled", "/"), (True, "/t/d")]
    assert settings(cluster, "/t/d") == [*locked, (1000, "/t/d"), ("compliance", "/t/d")]
    removal = ["policy", "set", "/t/d", "--object-lock", "--retain-for=0s"]
    assert "retain-for from 1s to 0" in cluster.json(*removal, "--dry-run")["would"]
    cluster.dfs(*removal)
    assert settings(cluster, "/t/d") == [*locked, (0, None), (None, None)]


def test_users_need_the_group_and_their_acts_are_audited(cluster):
    ann, bob = cluster.login("ann"), cluster.login("bob")
    run(cluster, "chown ann /t; chmod 777 /t")
    run(cluster, "policy set /t --versioning enabled; put - /t/a", ann)
    error = cluster.dfs(*ann, "policy", "set", "/t", "--object-lock", status=5).stderr.decode()
    error = error.replace("USER", "ann")
    run(cluster, ";".join(command.removeprefix("dfs ") for command in error.split("`")[1::2]))
    run(cluster, "policy set /t --object-lock", ann)
    script = """
        5:denied retention hold /t/a; rm /t/a; put - /t/a; 5:denied rm --purge /t/a
        5:denied rm --version 1 /t/a; put - /t/b; retention set /t/b --for 1d
        5:denied rm --version 1 --bypass-governance /t/b; retention hold /t/b; 5:denied retention release /t/b
    """
    run(cluster, script, bob)
    run(cluster, "user set ann --remove-group object-lock")
    script = """
        5:denied policy set /t --object-lock --retain-for 1d; rm --purge /t/a
        5:retained rm --version 1 --bypass-governance /t/b; retention release /t/b
        5:retained rm --version 1 /t/b; rm --version 1 --bypass-governance /t/b
    """
    run(cluster, script, ann)

    cluster.nodes[0].stop()
    lines = map(json.loads, (cluster.nodes[0].data / "audit/access.log").read_text().splitlines())
    acts = [it for it in lines if it["outcome"] == "ok" and "path" in it]
    assert [f"{it['user']} {it['action']}" for it in acts] == [
        "ann versioning set",
        "ann object-lock set",
        "bob retention set",
        "bob retention hold",
        "ann remove",
        "ann retention release",
        "ann version erase",
    ]
    assert acts[-1]["args"] == {"version": "1", "bypass_governance": True}


def stderr_of(cluster, command, status=0):
    return cluster.dfs(*command.split(), status=status).stderr.decode()


def test_a_dry_run_fails_where_a_lock_forbids_the_command(cluster):
    script = """
        put - /t/d/f; 4 retention set /t/d/f --for 1d --dry-run; policy set /t --object-lock
        rm -r --purge /t --dry-run; retention set /t/d/f --for 1d; put --overwrite - /t/d/f
        5:retained rm --purge /t/d/f --dry-run; rm /t/d/f --dry-run; rm /t/d/f
    """
    run(cluster, script)
    dry_runs = """
        5:retained rm -r --purge /t/d; 5:retained rm -r /t; rm -r /t/d; 5:retained rm --purge /t/d/f
        5:retained rm --version 1 /t/d/f; rm --version 1 --bypass-governance /t/d/f; rm --version 2 /t/d/f
        5:retained retention set /t/d/f --version 1 --for 1h; retention set /t/d/f --version 1 --for 2d
        retention set /t/d/f --version 1 --for 1h --bypass-governance; 3 retention set /t/d/f --for 1d
    """
    for command in dry_runs.strip().replace("\n", ";").split(";"):
        run(cluster, f"{command} --dry-run")
    run(cluster, "retention hold /t/d/f --version 1")
    run(cluster, "5:retained rm --version 1 --bypass-governance /t/d/f --dry-run")


def test_errors_name_the_lock_and_the_way_out(cluster):
    run(cluster, "policy set /t --object-lock; put - /t/a; put - /t/d/f; shard split /t/d")
    run(cluster, "retention set /t/d/f --for 1d --mode compliance")
    assert "--mode compliance" in stderr_of(cluster, "retention set /t/d/f --for 2d", 5)
    for verb in ["set --for 1d", "set --for 1d --dry-run", "get", "hold"]:
        for path in ["/t", "/t/d"]:
            assert "--retain-for" in stderr_of(cluster, f"retention {verb} {path}", 4)
    run(cluster, "rm /t/d/f")
    assert b"version 2: a delete marker" in cluster.dfs("retention", "get", "/t/d/f").stdout
    assert "undelete -r" in stderr_of(cluster, "undelete /t/d", 4)
    for is_hidden in (False, True):
        if is_hidden:
            run(cluster, "rmdir /t/d")
        for command in ["rm -r /t", "rm -r --purge /t/d", "rm -r --purge --dry-run /t/d", "mv /t /u"]:
            assert "/t/d/f: version 1 is retained until" in stderr_of(cluster, command, 5)


def test_settings_that_are_permanent_unused_or_for_tests_are_pointed_out(cluster):
    def status_after(answer, state):
        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal) as tty:
            keys.write(answer)
            command = cluster.command("policy", "set", "/t", "--versioning", state)
            return subprocess.call(command, env=cluster.env, stdin=tty, stderr=tty, timeout=60)

    commands = ["policy get /t/d", "policy set /t/d --keep-for 1d"]
    assert status_after(b"no\n", "enabled") == 1
    assert not any(stderr_of(cluster, command) for command in commands)
    assert status_after(b"yes\n", "enabled") == status_after(b"no\n", "suspended") == 0
    assert all("no effect in a versioned tree" in stderr_of(cluster, command) for command in commands)
    assert "dropped" not in cluster.json("policy", "set", "/t", "--max-versions=0", "--dry-run")["would"]
    run(cluster, "config set lifecycle_day 10s")
    assert b"lifecycle_day is 10s" in cluster.dfs("doctor", status=None).stdout
