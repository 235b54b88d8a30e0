"""Every verb that copies a tree, against every awkward target. Each cell reads all bytes and settings.

The target is a copy of an older state of the source. A clone, which needs a new name, goes into such a copy.
"""

import os
import stat
from pathlib import Path

import pytest

from e2e.ops.test_backup import write_tree
from e2e.ops.test_lost_chunks import lose
from e2e.ops.test_tree_copies import SETTINGS, Copier, Tree, new_bucket, set_documents, sites  # noqa: F401

pytestmark = pytest.mark.slow

REMOTE = ["put", "sync up", "cp", "clone", "restore", "rollback", "mirror"]
LOCAL = ["get", "sync down", "restore locally"]
FLAGS = {verb: ["--overwrite"] for verb in ["put", "get", "cp"]}
FLAGS |= {verb: ["-a", "--delete"] for verb in ["sync up", "sync down"]}
EXACT = ["sync up", "sync down", "clone", "rollback", "mirror"]
# A rollback adds these settings, but never clears them.
ADDED = ["quota", "ceilings", "versioning", "Object Lock", "default retention", "snapshot schedules"]
TWINS = ["twin", "twin-changed", "twin-private", "twin-same"]


class Cell:
    """All files are in `d`. In the order of names, one grows and one is added before there is room."""

    def __init__(self, verb, clusters, work):
        self.verb, self.work = verb, work
        same = {"large": os.urandom(600_000)} | dict.fromkeys(TWINS, b"twin")
        self.old = same | {"a": b"a", "gone/f": b"f", "z": os.urandom(300_000)}
        self.new = same | {"a": os.urandom(300_000), "added/f": b"more", "twin-changed": b"TWIN", "z": b"z"}
        self.source = new_bucket(clusters[0])
        self.source.run(f"put -r {self.local(self.new if verb == 'rollback' else self.old)} @/d")
        self.copier = Copier(verb, self.source, clusters, work)
        self.target = self.copier.target
        if verb == "rollback":
            self.change(self.new, self.old)
        else:
            self.copier.run()
        # The tree that gets the condition. A local directory can have few, so there it is the source.
        self.tree = self.source if verb in LOCAL else Tree(self.target.cluster, self.target.path)
        if verb == "clone":
            self.target.path += "/d/clone"
        self.expected = self.new if verb in EXACT else self.old | self.new

    def local(self, files):
        """Writes the files to a new local directory. They differ in time from those of any other."""
        root = write_tree(self.work / os.urandom(4).hex(), files)
        now = root.stat().st_mtime_ns
        for name in files:
            (root / name).chmod(mode_of(name))
            os.utime(root / name, ns=(now, now))
        return root

    def change(self, before, after):
        changed = {name: it for name, it in after.items() if before.get(name) != it}
        self.source.run(f"put -r --overwrite {self.local(changed)} @/d")
        [removed] = before.keys() - after.keys()
        self.source.run(f"rm -r @/d/{Path(removed).parent}")

    def usage(self, unit):
        """Returns the least quota in which the verb must succeed."""
        files = self.expected
        if self.verb == "clone":
            files = self.old | {f"clone/d/{name}": it for name, it in files.items()}
        if self.verb in ("put", "sync up", "cp", "restore"):
            # These do not wait for room.
            files = {
                name: max(it, self.old.get(name, b""), key=len) for name, it in (self.old | files).items()
            }
        if unit == "bytes":
            return sum(map(len, files.values()))
        return len({it for name in files for it in [name, *Path(name).parents]})

    def read(self):
        """Returns the content, the mode and the number of names of each file of the target."""
        root = Path(self.target.path, "d")
        if self.verb not in LOCAL:
            root = self.work / os.urandom(4).hex()
            self.target.run(f"get -r -a @/d {root}")
        files = {str(it.relative_to(root)): (it, it.stat()) for it in root.rglob("*") if it.is_file()}
        return {
            name: (it.read_bytes(), stat.S_IMODE(info.st_mode), info.st_nlink)
            for name, (it, info) in files.items()
        }


def mode_of(name):
    return 0o600 if name.endswith("private") else 0o644


# --- The conditions. One that makes a verb fail returns its remedy. ---


def lost_chunks(cell):
    """One is of a file that stays, and one of a file that is replaced."""
    lost = [cell.old["large"], cell.old["z"]]
    lose(cell.tree.cluster, *lost)
    return lambda: [cell.tree.cluster.dfs("put", "--overwrite", "-", "/again", input=it) for it in lost]


def tight_entry_quota(cell):
    cell.tree.run(f"quota set @ --entries {cell.usage('entries')}")


def tight_byte_quota(cell):
    cell.tree.run(f"quota set @ --bytes {cell.usage('bytes')}")


def exceeded_quota(cell):
    cell.tree.run("quota set @ --bytes 100000")
    return lambda: cell.tree.run("quota set @ --bytes 1GiB")


def child_shards(cell):
    cell.tree.run("shard split @/d")
    cell.tree.run("shard split @/d/gone")


def name_ranges(cell):
    cell.tree.run("shard split @/d --at b")
    cell.tree.run("shard split @/d --at u")


def hard_links(cell):
    """The twins become one file, as by a deduplicator."""
    root = Path(cell.target.path, "d") if cell.verb in LOCAL else cell.local({"twin": b"twin"})
    if cell.verb not in LOCAL:
        cell.tree.run(f"get --overwrite @/d/twin {root}")
    for name in TWINS[1:]:
        (root / name).unlink(missing_ok=True)
        os.link(root / "twin", root / name)
    if cell.verb not in LOCAL:
        cell.tree.run("rm --purge " + " ".join(f"@/d/{name}" for name in TWINS))
        cell.tree.run(f"put -r -a {root} @/d")


def delete_markers(cell):
    """They are under the names that the verb creates."""
    cell.tree.run("policy set -y @/d --versioning enabled")
    for name in ["added", "clone"]:
        cell.tree.put(f"d/{name}", b"removed")
        cell.tree.run(f"rm @/d/{name}")


def every_setting(cell):
    for command in sum(SETTINGS.values(), []):
        cell.tree.run(command.replace("@", "@/d").replace("--entries 1", "--entries 99"))
    set_documents(cell.tree)
    assert len(cell.tree.settings(["d"])) == 16


# The exit status of each verb; None if it cannot meet the condition. Within one cluster, a chunk that the
# target has lost is lost in the source too. A mirror rolls a changed target back only with --overwrite.
# fmt: off
TABLE = {
    #                   put  sync cp   clone restore rollback mirror get   sync  restore
    tight_entry_quota: [0,   0,   0,   0,    0,      0,       0,     None, None, None],
    tight_byte_quota:  [0,   0,   0,   0,    0,      0,       0,     None, None, None],
    exceeded_quota:    [9,   9,   9,   9,    9,      9,       9,     None, None, None],
    child_shards:      [0,   0,   0,   0,    0,      0,       0,     0,    0,    0],
    name_ranges:       [0,   0,   0,   0,    0,      0,       0,     0,    0,    0],
    hard_links:        [0,   0,   0,   0,    0,      0,       4,     0,    0,    0],
    delete_markers:    [0,   0,   0,   0,    0,      0,       4,     0,    0,    0],
    every_setting:     [0,   0,   0,   0,    0,      0,       4,     0,    0,    0],
    # Last, because no verb skips a subtree in a cluster that knows of a lost chunk.
    lost_chunks:       [0,   0,   10,  10,   0,      10,      0,     0,    0,    0],
}
# fmt: on
CELLS = [
    pytest.param(condition, verb, status, id=f"{condition.__name__}-{verb}")
    for condition, row in TABLE.items()
    for verb, status in zip(REMOTE + LOCAL, row, strict=True)
    if status is not None
]


@pytest.mark.parametrize("condition, verb, status", CELLS)
def test_every_verb_against_every_target(condition, verb, status, sites, tmp_path):  # noqa: F811
    cell = Cell(verb, sites, tmp_path)
    is_rolled_back = verb == "rollback" or status == 4
    own_settings = cell.tree.settings(["d"]) if is_rolled_back else {}
    remedy = condition(cell)
    if verb != "rollback":
        cell.change(cell.old, cell.new)
    settings = cell.tree.settings(["d"])
    flags = FLAGS.get(verb, [])

    said = cell.copier.run(*flags, status=status)
    if status == 10:
        assert [name for name in cell.new if f"/d/{name}: " in said] == ["large"], said
    if status == 4:
        cell.copier.run("--overwrite")
    elif status:
        remedy()
        settings = cell.tree.settings(["d"])
        cell.copier.run(*flags)

    assert cell.read() == {name: (content, mode_of(name), 1) for name, content in cell.expected.items()}
    if is_rolled_back:
        settings = own_settings | {key: it for key, it in settings.items() if key[1] in ADDED}
    assert cell.tree.settings(["d"]) == settings
