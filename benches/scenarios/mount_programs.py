"""Programs on a mount

Each system keeps three copies on the hosts of [the rack](#on-a-rack), and its mount has the default
options. MooseFS has one master and syncs nothing. SeaweedFS keeps the names on one host. Only dfs
encrypts its traffic. The files of the tree have a median size of 4 KiB. "Cold" means through a new mount;
the servers keep their caches.
"""

import contextlib
import os
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

from bench import once, source_tree_sizes, write_tree
from e2e.harness import MIB, provide, run, sh, write_random
from peers.dfs import Dfs
from peers.glusterfs import GlusterFs
from peers.moosefs import MooseFs
from peers.seaweedfs import SeaweedFs

WRITERS = 16


def create_synced(directory, count):
    def create(number):
        with open(directory / str(number), "wb", buffering=0) as file:
            file.write(os.urandom(1024))
            os.fsync(file)

    directory.mkdir()
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(create, range(count)))


def commit_rows(path, count):
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.execute("CREATE TABLE rows (content)")
        for _ in range(count):
            database.execute("INSERT INTO rows VALUES (?)", [os.urandom(200)])
            database.commit()


def one_round(bench, system, number):
    files = bench.scaled(500)
    commits = bench.scaled(50)
    mib = bench.scaled(128)
    source = bench.memory / str(number)
    write_tree(source / "tree", source_tree_sizes(files, number))
    write_random(source / "large", mib * MIB)
    sh("tar cf tree.tar tree; git init; git add tree; git -c user.name=a -c user.email=a commit -m a", source)

    with system.mounted() as mount:
        top = mount / source.name
        top.mkdir()
        os.sync()
        bench.time(f"`tar x` of {files:,} files", sh, f"tar xf {source}/tree.tar; sync -f .", top)
        bench.time(
            "`git clone` of them", sh, f"git clone --template= --no-local {source} clone; sync -f .", top
        )
        # git reads a file again until its index is newer than that file by a whole second.
        time.sleep(1)
        sh("git status", top / "clone")
        bench.time("warm `git status`", sh, "git status", top / "clone")
        bench.time(
            f"{WRITERS} writers create {files:,} files with `fsync`", create_synced, top / "flat", files
        )
        bench.time(f"{commits} SQLite commits", commit_rows, top / "database", commits)
        bench.time(
            f"write {mib:,} MiB with `fsync`", sh, f"dd if={source}/large of=large bs=1M conv=fsync", top
        )
    with system.mounted() as mount:
        top = mount / source.name
        bench.time(f"cold read of {mib:,} MiB", sh, "dd if=large of=/dev/null bs=1M", top)
        run("cmp", source / "large", top / "large")
        bench.time(f"cold `ls -l` of {files:,} entries", run, "ls", "-l", top / "flat")
        bench.time("cold `diff -r` of the tree", run, "diff", "-r", source / "tree", top / "tree")
        bench.time("`rm -r` of the tree", sh, "rm -r tree; sync -f .", top)


@once
def programs(bench):
    provide("need", "fusermount3", "fuse3")
    system = (bench.peer or Dfs)(bench)
    for number in range(bench.rounds):
        one_round(bench, system, number)


PARTS = [programs]
PEERS = [MooseFs, GlusterFs, SeaweedFs]
