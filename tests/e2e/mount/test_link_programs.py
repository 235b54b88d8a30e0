"""Real programs that call `link`. Each works on one mount, and most results are read through another."""

import os
import sys
import textwrap

import pytest

from e2e.harness import run, sh

from .test_programs import GIT

pytestmark = pytest.mark.slow

# `a` and `b` are one directory on two mounts.
LIBRARIES = {
    "deltalake": """
        import deltalake, pyarrow
        for top in a, b, a:
            deltalake.write_deltalake(top, pyarrow.table({"x": [1]}), mode="append")
        assert deltalake.DeltaTable(b).version() == 2
        assert len(deltalake.DeltaTable(b).file_uris()) == 3
    """,
    "lance": """
        import lance, pyarrow
        for top, mode in (a, "create"), (b, "append"):
            lance.write_dataset(pyarrow.table({"x": [1]}), top, mode=mode)
        assert lance.dataset(a).count_rows() == 2
    """,
    "icechunk": """
        import zarr
        from icechunk import Repository, local_filesystem_storage
        session = Repository.create(local_filesystem_storage(a)).writable_session("main")
        zarr.create_array(session.store, shape=(4,), dtype="i4")[:] = 7
        session.commit("first")
        store = Repository.open(local_filesystem_storage(b)).readonly_session("main").store
        assert zarr.open_array(store, mode="r")[3] == 7
    """,
    "obstore": """
        from obstore.exceptions import AlreadyExistsError
        from obstore.store import LocalStore
        LocalStore(a).put("key", b"one", mode="create")
        with raises(AlreadyExistsError):
            LocalStore(b).put("key", b"two", mode="create")
        LocalStore(a).copy("key", "dir/copy")
        LocalStore(a).rename("dir/copy", "moved", overwrite=False)
        assert LocalStore(b).get("moved").bytes() == b"one"
    """,
    "zarr": """
        import zarr
        zarr.create_array(a, name="x/y/z", shape=(4,), dtype="i4")[:] = 7
        assert zarr.open_group(b, mode="r")["x/y/z"][3] == 7
    """,
    "rocksdb": """
        from rocksdict import Checkpoint, Rdict
        db = Rdict(f"{a}/db")
        db["key"] = 1
        Checkpoint(db).create_checkpoint(f"{a}/checkpoint")
        db["key"] = 2
        db.close()
        assert Rdict(f"{b}/checkpoint")["key"] == 1
    """,
    "clickhouse": """
        from chdb.session import Session
        db = Session(f"{a}/db")
        db.query("CREATE DATABASE d")
        db.query("CREATE TABLE d.t (k Int32, v Int32) ENGINE MergeTree ORDER BY k "
                 "SETTINGS min_bytes_for_wide_part = 0")
        db.query("INSERT INTO d.t VALUES (1, 1), (2, 2)")
        db.query("ALTER TABLE d.t UPDATE v = 5 WHERE k = 1 SETTINGS mutations_sync = 2")
        assert str(db.query("SELECT sum(v) FROM d.t")).strip() == "7"
        db.close()
    """,
    "flufl.lock": """
        from flufl.lock import Lock, TimeOutError
        for one, other in (a, b), (b, a):
            with Lock(f"{one}/lock", lifetime=300) as lock:
                assert lock.is_locked
                with raises(TimeOutError):
                    Lock(f"{other}/lock").lock(timeout=1)
        assert os.listdir(a) == []
    """,
    "filelock": """
        from filelock import SoftReadWriteLock, StrictSoftFileLock, Timeout
        for one, other in (a, b), (b, a):
            with StrictSoftFileLock(f"{one}/lock", timeout=60), raises(Timeout):
                StrictSoftFileLock(f"{other}/lock").acquire(timeout=1)
            with SoftReadWriteLock(f"{one}/shared").write_lock(timeout=60), raises(Timeout):
                SoftReadWriteLock(f"{other}/shared").acquire_read(timeout=1)
    """,
    "mailbox": """
        import mailbox
        for kind in mailbox.Maildir, mailbox.mbox:
            box = kind(f"{a}/{kind.__name__}")
            box.lock()
            box.add("Subject: hello")
            box.close()
            assert [it["subject"] for it in kind(f"{b}/{kind.__name__}")] == ["hello"]
    """,
}

# They run on one mount, and $B is the same directory on another. $HOME/src is a local tree with links.
COMMANDS = {
    "procmail": """
        lockfile -r0 lock
        if lockfile -r0 $B/lock; then exit 1; fi
        test "$(ls -A $B)" = lock
    """,
    "xauth": """
        xauth -f auth add host/unix:1 . 00ff
        xauth -f $B/auth add host/unix:2 . 00ff
        test "$(xauth -f auth list | wc -l) $(ls -A)" = "2 auth"
    """,
    "dpkg": """
        mkdir -p ~/src/DEBIAN var/lib/dpkg
        for version in 1 2; do
            printf '%s\\n' 'Package: p' "Version: $version" 'Architecture: all' >~/src/DEBIAN/control
            echo $version >~/src/f
            dpkg-deb --build ~/src ~/p.deb
            dpkg --root=$PWD --log=/dev/null --force-not-root,bad-path --install ~/p.deb
        done
        diff -r -x DEBIAN -x var ~/src $B
    """,
    "rsnapshot": """
        printf '%s\\t%s\\n' config_version 1.2 snapshot_root $PWD/ cmd_cp /bin/cp >~/conf
        printf 'cmd_rsync\\t%s\\nretain\\tday\\t3\\nbackup\\t%s\\t./\\n' $(which rsync) ~/src/ >>~/conf
        rsnapshot -c ~/conf day
        echo changed >~/src/f
        rsnapshot -c ~/conf day
        diff -r ~/src $B/day.0$HOME/src
        grep -x text $B/day.1$HOME/src/f
    """,
    "ssh-keygen": """
        ssh-keygen -q -t ed25519 -N '' -f key
        echo "host $(cat key.pub)" >hosts
        ssh-keygen -R host -f hosts
        test ! -s $B/hosts -a -s $B/hosts.old
    """,
    "tar": "tar c -C ~ src | tar x; diff -r ~/src $B/src; test $B/src/one -ef $B/src/two",
    "cp": "cp -a ~/src .; cp -al src more; diff -r ~/src $B/more; test $B/src/one -ef $B/src/two",
    "rsync": """
        rsync -aH ~/src .
        rsync -aH ~/src .
        rsync -a --link-dest=$PWD/src ~/src/ more
        diff -r ~/src $B/more
        test $B/src/one -ef $B/src/two
    """,
    "liblockfile": """
        # Without its set-group-id bit, with which FUSE admits it only under --allow-other.
        install $(which dotlockfile) ~
        PATH=~:$PATH
        dotlockfile -r 0 lock
        if dotlockfile -r 0 $B/lock; then exit 1; fi
        dotlockfile -u lock
        dotlockfile -r 0 $B/lock
        test "$(ls -A)" = lock
    """,
    "useradd": """
        mkdir etc
        touch etc/{passwd,group,shadow,gshadow,login.defs}
        /usr/sbin/useradd --prefix $PWD --no-log-init ann
        /usr/sbin/useradd --prefix $B --no-log-init bob
        test "$(wc -l <etc/passwd)" = 2 -a -z "$(find etc -name '*.lock')"
    """,
    "git": """
        cp -r ~/src one
        (cd one; git init -q --template=; git add .; git commit -qm first)
        git clone -q --local --template= one two
        git clone -q --local --template= two three
        git -C $B/three fsck --strict
    """,
    "uv": """
        export UV_CACHE_DIR=$PWD/cache UV_PYTHON=$PYTHON
        uv pip install --no-index --link-mode hardlink --target lib $WHEELS/*.whl 2>&1 | tee ~/log
        if grep -i 'failed to hardlink' ~/log; then exit 1; fi
        PYTHONPATH=$B/lib $PYTHON -BS -m pygments -V
    """,
    "borg": """
        test -z "$(borg init --encryption repokey repo 2>&1 | grep -i hardlink)"
        env -C ~ borg create $PWD/repo::first src
        borg extract repo::first
        diff -r ~/src $B/src
    """,
    "ostree": """
        ostree --repo=repo init --mode=bare-user-only
        ostree --repo=repo commit --branch=main ~/src
        ostree --repo=repo checkout --user-mode --require-hardlinks main out
        ostree --repo=$B/repo fsck
        diff -r ~/src $B/out
    """,
    "gnupg": """
        mkdir -m 700 keys
        trap 'gpgconf --homedir keys --kill all' EXIT
        gpg --homedir keys --batch --passphrase '' --quick-generate-key ann@example.com ed25519
        gpg --homedir $B/keys --no-autostart --list-keys ann@example.com
    """,
}


@pytest.mark.parametrize("name", LIBRARIES)
def test_library(name, a, b):
    start = "import os, sys\nfrom pytest import raises\na, b = sys.argv[1:]\n"
    run(sys.executable, "-c", start + textwrap.dedent(LIBRARIES[name]), a, b)


@pytest.mark.parametrize("name", COMMANDS)
def test_command(name, a, b, tmp_path):
    sh("mkdir -p src/d; cd src; echo text | tee f >one; ln f d/f; ln one two", cwd=tmp_path)
    paths = {"B": str(b), "HOME": str(tmp_path), "PYTHON": sys.executable, "WHEELS": os.environ["WHEELS"]}
    sh(COMMANDS[name], cwd=a, env=GIT | paths | {"BORG_PASSPHRASE": "secret"})
