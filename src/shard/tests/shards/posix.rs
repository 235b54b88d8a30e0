//! The renames of a mount across shards, and the search for an entry that others have renamed.

use super::shard_set::ShardSet;
use crate::read::{self, Search};
use crate::testing::{ann, bob, mkdir, mkdir_all, path, put, remove, rename, set_attrs, undelete};
use dfs_core::error::Reason;
use dfs_core::types::Precondition::Absent;
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::{Attrs, FileId, Replacement};
use dfs_proto::{AttrChanges, Located, Op, PosixOptions, Removal};

fn mv(from: &str, to: &str) -> Op {
    rename(from, to, Never)
}

fn at(text: &str) -> Located {
    Located::At(path(text))
}

impl ShardSet {
    fn locate(&self, id: FileId, last_known: &str) -> Located {
        let mut search = Search::new(id, path(last_known));
        while let Some(probe) = search.next_probe() {
            let shard = probe.shard().unwrap_or_else(|| self.owner(probe.path()));
            search.record(read::probe(&self.state(shard), &self.client.user, &probe).unwrap());
        }
        search.finish()
    }

    fn attrs_at(&self, at: &str) -> Attrs {
        let info = read::stat(&self.state(self.owner(&path(at))), &path(at));
        info.unwrap().attrs().unwrap().clone()
    }

    /// Makes more changes than the first step of a search reads.
    fn make_many_changes(&mut self, dir: &str) {
        let seq = self.client.seq;
        let ops = (0..300).map(|number| mkdir(&format!("{dir}/{seq}-{number}")));
        let request = self.client.request(ops.collect());
        let results = self.send(self.at(dir), &request);
        assert!(results.iter().all(Result::is_ok));
    }
}

#[test]
fn both_ends_of_a_rename_check_their_ids() {
    let cases: [(&[&str], Replacement); 3] = [(&[], Posix), (&["/b"], Posix), (&["/a"], Exchange)];
    for (shards, replace) in cases {
        let mut set = ShardSet::with(&[], shards);
        let [dir, to_dir] = ["/a", "/b"].map(|at| {
            set.op(mkdir_all(at));
            Some(set.op(mkdir(&format!("{at}/d"))).etag.id)
        });
        let id = set.op(put("/a/d/f", "x", Absent)).etag.id;
        let to_entry = Some(set.op(put("/b/d/g", "y", Absent)).etag.id);
        let right = PosixOptions {
            dir,
            to_dir,
            entry: Some(id),
            to_entry,
            ..PosixOptions::default()
        };
        let op = |options| rename("/a/d/f", "/b/d/g", replace).posix(options);
        let before = set.describe("/", false);
        let other = Some(FileId(1));
        for (options, at_target) in [
            (
                PosixOptions {
                    dir: other,
                    ..right
                },
                false,
            ),
            (
                PosixOptions {
                    entry: other,
                    ..right
                },
                false,
            ),
            (
                PosixOptions {
                    to_dir: other,
                    ..right
                },
                true,
            ),
            (
                PosixOptions {
                    to_entry: other,
                    ..right
                },
                true,
            ),
        ] {
            let why = set.try_op(op(options)).unwrap_err();
            assert_eq!((why.reason, why.at_target), (Reason::StalePath, at_target));
            assert_eq!(set.describe("/", false), before);
        }
        set.op(op(right));
        assert_eq!(set.locate(id, "/b/d/g"), at("/b/d/g"));
        set.check();
    }
}

#[test]
fn an_entry_is_found_after_renames_of_itself_and_of_its_ancestors() {
    for shards in [&[][..], &["/a", "/b"], &["/a/d"]] {
        let mut set = ShardSet::with(&["/a/d", "/b/other"], shards);
        let dir = set.op(mkdir("/a/d/e")).etag.id;
        let file = set.op(put("/a/d/e/f", "x", Absent)).etag.id;
        set.make_many_changes("/a");
        for (op, now, name) in [
            (mv("/a/d", "/a/d2"), "/a/d2/e", "f"),
            // Others take the old names, and move on.
            (mkdir_all("/a/d/e"), "/a/d2/e", "f"),
            (put("/a/d/e/f", "y", Absent), "/a/d2/e", "f"),
            (mv("/a/d", "/a/d3"), "/a/d2/e", "f"),
            (mkdir_all("/a/d/e"), "/a/d2/e", "f"),
            (remove("/a/d", Removal::Tree), "/a/d2/e", "f"),
            (mv("/a/d2", "/b/d"), "/b/d/e", "f"),
            (rename("/b/other", "/b/d/e", Exchange), "/b/other", "f"),
            (mv("/b/other/f", "/b/other/g"), "/b/other", "g"),
            (mv("/b", "/c"), "/c/other", "g"),
        ] {
            set.op(op.clone());
            let found = (set.locate(dir, "/a/d/e"), set.locate(file, "/a/d/e/f"));
            let expected = (at(now), at(&format!("{now}/{name}")));
            assert_eq!(found, expected, "{shards:?} {op:?}");
        }
    }
}

#[test]
fn a_rename_from_before_a_split_is_followed() {
    let mut set = ShardSet::with(&["/a"], &[]);
    let file = set.op(put("/a/f", "x", Absent)).etag.id;
    set.op(mv("/a/f", "/a/g"));
    set.make_many_changes("/a");
    set.split("/a").unwrap();
    assert_eq!(set.locate(file, "/a/f"), at("/a/g"));
    set.op(mv("/a/g", "/a/h"));
    assert_eq!(set.locate(file, "/a/f"), at("/a/h"));
}

#[test]
fn an_entry_is_followed_through_a_shard_that_has_an_older_row_about_it() {
    let mut set = ShardSet::with(&["/s/d", "/t/e"], &[]);
    let file = set.op(put("/s/d/f", "x", Absent)).etag.id;
    set.split("/s").unwrap();
    set.split("/t").unwrap();
    set.op(mv("/s/d", "/t/e/d"));
    set.op(mv("/t", "/u"));
    assert_eq!(set.locate(file, "/s/d/f"), at("/u/e/d/f"));
}

#[test]
fn a_removed_or_replaced_entry_is_reported_as_removed() {
    for op in [
        remove("/a/d/f", Removal::File),
        remove("/a/d", Removal::Tree),
        rename("/a/new", "/a/d/f", Posix),
        rename("/b/new", "/a/d/f", Posix),
    ] {
        let mut set = ShardSet::with(&["/a/d"], &["/b"]);
        let ids = ["/a/d/f", "/a/new", "/b/new"].map(|at| set.op(put(at, "x", Absent)).etag.id);
        assert_eq!(set.locate(FileId(u64::MAX), "/a/d/f"), Located::Unknown);
        set.op(op.clone());
        assert_eq!(set.locate(ids[0], "/a/d/f"), Located::Removed, "{op:?}");
    }
}

#[test]
fn the_removal_of_an_ancestor_proves_nothing_about_an_entry_that_no_row_names() {
    let mut set = ShardSet::with(&["/a/d"], &[]);
    set.op(remove("/a/d", Removal::Tree));
    let located = set.locate(FileId(u64::MAX), "/a/d/f");
    assert_eq!(located, Located::AncestorRemoved);
}

#[test]
fn a_guessed_id_tells_no_name_that_the_user_may_not_list() {
    let mut set = ShardSet::with(&["/d"], &[]);
    let file = set.op(put("/d/secret", "x", Absent)).etag.id;
    let locate = |set: &mut ShardSet, op: Op, last_known: &str| {
        set.client.user = ann();
        set.op(op);
        set.client.user = bob();
        set.locate(file, last_known)
    };
    let chmod = |at, mode| set_attrs(at, AttrChanges::mode(mode));
    assert_eq!(
        locate(&mut set, chmod("/d", 0o755), "/d/f"),
        at("/d/secret")
    );
    assert_eq!(
        locate(&mut set, chmod("/d", 0o711), "/d/f"),
        Located::Unknown
    );
    assert_eq!(
        locate(&mut set, mv("/d", "/e"), "/d/secret"),
        at("/e/secret")
    );
    assert_eq!(
        locate(&mut set, chmod("/e", 0o744), "/e/secret"),
        Located::Unknown
    );
    let removal = remove("/e/secret", Removal::File);
    assert_eq!(locate(&mut set, removal, "/e/secret"), Located::Unknown);
}

#[test]
fn an_entry_that_gets_a_name_gets_a_ctime() {
    let layouts: [&[&str]; 4] = [&[], &["/b"], &["/b", "/a/d"], &["/a/d/below"]];
    for shards in layouts {
        let mut set = ShardSet::with(&["/a/d/below", "/b"], shards);
        set.op(put("/a/f", "x", Absent));
        let below = set.attrs_at("/a/d/below");
        let run = |set: &mut ShardSet, ops: &[Op], moves: &[(&str, &str)]| {
            let before = Vec::from_iter(moves.iter().map(|(from, _)| set.attrs_at(from)));
            set.client.time += 1_000;
            for op in ops {
                set.op(op.clone());
            }
            set.check();
            for ((_, to), before) in moves.iter().zip(before) {
                let after = set.attrs_at(to);
                assert!(after.ctime > before.ctime, "{shards:?} {to}");
                assert_eq!(after.mtime, before.mtime);
            }
        };
        for (from, to) in [("/a/f", "/b/f"), ("/a/d", "/a/e")] {
            run(&mut set, &[mv(from, to)], &[(from, to)]);
        }
        let exchange = rename("/a/e", "/b/f", Exchange);
        run(&mut set, &[exchange], &[("/a/e", "/b/f"), ("/b/f", "/a/e")]);
        assert_eq!(set.attrs_at("/b/f/below"), below);
        for at in ["/a/e", "/b/f"] {
            run(
                &mut set,
                &[remove(at, Removal::Tree), undelete(at)],
                &[(at, at)],
            );
        }
    }
}

#[test]
fn a_split_or_merge_sets_no_ctime() {
    let mut set = ShardSet::with(&[], &["/a/b"]);
    let attrs = |set: &ShardSet| ["/a", "/a/b"].map(|at| set.attrs_at(at));
    let before = attrs(&set);
    set.client.time += 1_000;
    set.split("/a").unwrap();
    set.merge("/a/b").unwrap();
    assert_eq!(attrs(&set), before);
}
