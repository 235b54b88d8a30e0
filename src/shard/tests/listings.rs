//! Tests listings and the tags that validate them.

use super::namespace::shard_with;
use crate::read::{self, ListQuery, Listing, TrashListing, UserView};
use crate::schema::keys;
use crate::schema::records::encode;
use crate::testing::{TestShard, mkdir, path, put, remove, rename, set_attrs};
use dfs_core::error::Reason;
use dfs_core::types::{DirTag, Kind, Name, Precondition, Replacement, TxnId};
use dfs_proto::{AttrChanges, Removal};

/// Lists `/d`. Returns the names, followed by `+` if there are more, or `=` for "not modified".
fn list(shard: &TestShard, query: &ListQuery<'_>) -> Result<String, Option<Reason>> {
    match read::list(&shard.keyspace, &path("/d"), query).map_err(|error| error.reason)? {
        Listing::Page { entries, more, .. } => {
            let names = entries.iter().map(|(name, _)| name.as_str());
            Ok(names.chain(more.then_some("+")).collect())
        }
        Listing::NotModified => Ok("=".into()),
    }
}

fn page(shard: &TestShard, after: &str, limit: usize) -> Result<String, Option<Reason>> {
    let after = Name::parse(after).ok();
    let query = ListQuery {
        after: after.as_ref(),
        limit,
        ..ListQuery::default()
    };
    list(shard, &query)
}

fn is_unmodified(shard: &TestShard, known: DirTag, attrs: bool) -> bool {
    let query = ListQuery {
        attrs,
        known: Some(known),
        ..ListQuery::default()
    };
    list(shard, &query).is_ok_and(|names| names == "=")
}

#[test]
fn listings_are_sorted_and_paged() {
    let shard = shard_with(&["/d/", "/d/c", "/d/a", "/d/b"]);
    assert_eq!(page(&shard, "", 2).unwrap(), "ab+");
    assert_eq!(page(&shard, "a", 2).unwrap(), "bc");
    let not_dir = Reason::NotDir { kind: Kind::File };
    assert_eq!(page(&shard_with(&["/d"]), "", 0), Err(Some(not_dir)));
}

#[test]
fn tag_changes_with_everything_that_a_listing_shows() {
    let mut shard = shard_with(&["/d/", "/d/f", "/d/g"]);
    for op in [
        put("/d/f", "x", Precondition::Matches(shard.etag("/d/f"))),
        set_attrs("/d/f", AttrChanges::mode(0o600)),
        set_attrs("/d", AttrChanges::mode(0o700)),
        rename("/d/f", "/d/g", Replacement::Exchange),
        remove("/d/g", Removal::File),
    ] {
        let known = shard.dir("/d").tag();
        assert!(is_unmodified(&shard, known, false) && is_unmodified(&shard, known, true));
        shard.op(op);
        assert!(!is_unmodified(&shard, known, false) && !is_unmodified(&shard, known, true));
    }
}

#[test]
fn tag_does_not_validate_the_attributes_of_subdirectories() {
    let mut shard = shard_with(&["/d/sub/"]);
    let known = shard.dir("/d").tag();
    shard.mkdir("/d/sub/new");
    assert!(is_unmodified(&shard, known, false));
    assert!(!is_unmodified(&shard, known, true));
}

#[test]
fn validator_of_a_listing_with_subdirectories_changes_with_all_below_it() {
    let mut shard = shard_with(&["/d/sub/deep/", "/d/sub/deep/f", "/other/"]);
    let validator = |shard: &TestShard, attrs| {
        let view = crate::read::UserView::unchecked(&shard.keyspace);
        view.validator(&path("/d"), attrs).unwrap()
    };
    for (round, op) in [
        set_attrs("/d/sub/deep", AttrChanges::mode(0o700)),
        put("/d/sub/deep/f", "x", Precondition::Supersede),
        rename("/d/sub/deep/f", "/d/sub/deep/g", Replacement::Never),
        rename("/d/sub/deep/g", "/other/g", Replacement::Never),
        remove("/d/sub/deep", Removal::Tree),
        set_attrs("/d", AttrChanges::mode(0o700)),
    ]
    .into_iter()
    .enumerate()
    {
        let known = validator(&shard, true);
        shard.mkdir(&format!("/other/{round}"));
        assert!(is_unmodified(&shard, known, true), "{round}");
        shard.op(op);
        assert!(!is_unmodified(&shard, known, true), "{round}");
    }
    assert_eq!(validator(&shard, false), shard.dir("/d").tag());
}

#[test]
fn successive_directories_at_one_path_never_share_a_version() {
    let mut shard = shard_with(&["/e/", "/f/"]);
    let mut seen = Vec::new();
    for ops in [
        vec![mkdir("/d")],
        vec![mkdir("/d/x")],
        vec![remove("/d", Removal::Tree), mkdir("/d")],
        vec![mkdir("/d/x")],
        vec![
            remove("/d", Removal::Tree),
            rename("/e", "/d", Replacement::Never),
        ],
        vec![rename("/f", "/d", Replacement::Exchange)],
    ] {
        let request = shard.request(ops);
        shard.send(request);
        let version = shard.dir("/d").version;
        assert!(!seen.contains(&version), "{version} again after {seen:?}");
        seen.push(version);
    }
}

#[test]
fn intent_blocks_only_the_page_that_would_show_its_name() {
    let mut shard = shard_with(&["/d/", "/d/a", "/d/b", "/d/d", "/d/e"]);
    let intent = keys::intent(shard.inode("/d"), &Name::parse("c").unwrap());
    shard.keyspace.0.insert(intent, encode(&TxnId(9)));
    let locked = Err(Some(Reason::NameLocked));
    assert_eq!(page(&shard, "", 2).unwrap(), "ab+");
    assert_eq!(page(&shard, "b", 1), locked);
    assert_eq!(page(&shard, "", 0), locked);
    assert_eq!(page(&shard, "c", 0).unwrap(), "de");
    assert!(!is_unmodified(&shard, shard.dir("/d").tag(), false));
    // A name after the last entry belongs on the last page.
    let intent = keys::intent(shard.inode("/d"), &Name::parse("z").unwrap());
    shard.keyspace.0.insert(intent, encode(&TxnId(9)));
    assert_eq!(page(&shard, "c", 1).unwrap(), "d+");
    assert_eq!(page(&shard, "d", 1), locked);
}

#[test]
fn intent_blocks_reads_of_its_name_and_of_all_below_it() {
    let mut shard = shard_with(&["/d/", "/d/a/", "/d/a/f", "/d/b"]);
    for name in ["a", "new"] {
        let intent = keys::intent(shard.inode("/d"), &Name::parse(name).unwrap());
        shard.keyspace.0.insert(intent, encode(&TxnId(9)));
    }
    let is_locked = |at| {
        let found = read::stat(&shard.keyspace, &path(at));
        found.is_err_and(|error| error.is(Reason::NameLocked))
    };
    assert_eq!(["/d/a", "/d/a/f", "/d/new"].map(is_locked), [true; 3]);
    assert_eq!(["/d", "/d/b"].map(is_locked), [false; 2]);
}

#[test]
fn a_large_trash_is_read_in_steps_that_find_its_newest_entries() {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    shard.put("/d/f", "", Precondition::Absent);
    shard.op(remove("/d/f", Removal::File));
    // Copies of its row under other names; of equally old ones, the last names count as newest.
    let key = shard.keys(keys::DELETED).remove(0);
    let row = dfs_store::KeyspaceRead::get(&shard.keyspace, &key).unwrap();
    let (start, end) = key.split_at(keys::rows_of(keys::DELETED, shard.inode("/d")).len());
    let copy = |number: u32| [start, format!("z{number:04}").as_bytes(), end].concat();
    let copies = (0..9_000).map(|number| (copy(number).into(), row.clone()));
    shard.keyspace.write(copies.collect());

    let view = UserView::unchecked(&shard.keyspace);
    let first = view.deleted_step(&path("/d"), TrashListing::default());
    assert!(!first.unwrap().is_finished());
    let found = view.deleted(&path("/d")).unwrap().into_iter();
    let newest = (9_000 - 4_096..9_000).map(|number| format!("z{number:04}f"));
    assert!(found.map(|it| it.name.to_string()).eq(newest));
}
