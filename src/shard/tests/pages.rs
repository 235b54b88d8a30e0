//! Tests the pages of files: what versions share, what an edit costs, and references to chunks.

use crate::schema::keys;
use crate::state::write_batch::WriteBatch;
use crate::testing::{TestShard, admin, ann, write};
use crate::tests::content_support::{CHUNK, append, chunks, data, hash, keeping, replace};
use crate::{apply, read};
use dfs_core::error::Reason;
use dfs_core::limits::{GIB, GROUP_BYTES, RELEASE_DELAY_MS};
use dfs_core::types::{ChunkHash, Extent, Precondition, Uid};
use dfs_proto::{Body, Edit, Op, PosixOptions};

fn overwrite(chunk: u64, with: u64) -> Edit {
    Edit::Write {
        offset: chunk * CHUNK,
        data: data(chunks(with..with + 1)),
    }
}

#[test]
fn edit_rewrites_only_its_page_and_old_versions_stay_readable() {
    let mut shard = TestShard::default();
    shard.op(replace("/f", data(chunks(0..600)), Precondition::Absent));
    let before = shard.page_ids("/f");
    shard.op(shard.edit("/f", vec![overwrite(300, 9_000)]));
    let after = shard.page_ids("/f");
    assert_eq!((after.len(), after[0], after[2]), (3, before[0], before[2]));
    assert_eq!(shard.keys(keys::PAGES).len(), 4);
    let edited = [chunks(0..300), chunks(9_000..9_001), chunks(301..600)].concat();
    assert_eq!(shard.extents("/f", None), edited);
    assert_eq!(shard.extents("/f", Some(1)), chunks(0..600));
}

#[test]
fn overwrites_of_a_mount_leave_small_pages() {
    let mut shard = TestShard::default();
    shard.op(replace("/f", data(chunks(0..600)), Precondition::Absent));
    let new_references = [300, 400].map(|chunk| {
        let before = shard.keys(keys::REFERENCES).len();
        let edit = shard.edit("/f", vec![overwrite(chunk, chunk)]);
        shard.op(edit.posix(PosixOptions::default()));
        shard.keys(keys::REFERENCES).len() - before
    });
    assert_eq!(new_references, [256, 64]);
    assert_eq!(shard.extents("/f", None), chunks(0..600));
}

#[test]
fn page_is_released_with_the_last_version_that_names_it() {
    let mut shard = keeping(1);
    let settle = |shard: &mut TestShard, edit| {
        shard.op(shard.edit("/f", vec![edit]));
        shard.time += RELEASE_DELAY_MS;
        shard.drop_released();
        [0, 300, 599].map(|chunk| shard.refers_to(chunk))
    };
    shard.op(replace("/f", data(chunks(0..600)), Precondition::Absent));
    assert_eq!(settle(&mut shard, overwrite(300, 9_000)), [true; 3]);
    assert_eq!(
        settle(&mut shard, Edit::Truncate(CHUNK)),
        [true, false, true]
    );
    assert_eq!(
        settle(&mut shard, overwrite(0, 9_001)),
        [true, false, false]
    );
    assert_eq!(settle(&mut shard, Edit::Truncate(0)), [false; 3]);
}

#[test]
fn edit_may_not_cut_a_verification_group() {
    let mut shard = TestShard::default();
    shard.op(replace("/f", data(chunks(0..2)), Precondition::Absent));
    let hole = |offset, bytes| Edit::Write {
        offset,
        data: data(vec![Extent::Hole(bytes)]),
    };
    for unaligned in [hole(1, CHUNK - 1), hole(0, 1), Edit::Truncate(CHUNK + 1)] {
        let edits = vec![Edit::Append(data(chunks(7..8))), unaligned];
        shard.rejected_with(shard.edit("/f", edits), Reason::UnalignedEdit);
    }
    shard.op(shard.edit("/f", vec![hole(GROUP_BYTES, CHUNK)]));
    let [first, second] = <[Extent; 2]>::try_from(chunks(0..2)).unwrap();
    let expected = [
        first.slice(0, GROUP_BYTES).unwrap(),
        Extent::Hole(CHUNK),
        second.slice(GROUP_BYTES, CHUNK).unwrap(),
    ];
    assert_eq!(shard.extents("/f", None), expected);
}

#[test]
fn sparse_file_takes_one_page() {
    let mut shard = TestShard::default();
    let edits = vec![overwrite(400_000, 1), Edit::Truncate(100 * GIB)];
    shard.op(write("/f", Body::Edit(edits), Precondition::Absent));
    let file = shard.file("/f");
    assert_eq!(
        (file.size, file.hole_bytes()),
        (100 * GIB, 100 * GIB - CHUNK)
    );
    assert_eq!((file.chunks(), shard.extents("/f", None).len()), (1, 3));
}

#[test]
fn chunk_is_known_only_to_a_user_who_wrote_all_of_it() {
    let mut shard = TestShard::default();
    let part = chunks(1..2)[0].slice(0, GROUP_BYTES).unwrap();
    shard.op(append("/f", data([chunks(0..1), vec![part]].concat())));
    // Another user's write rewrites the page.
    shard.user = admin();
    shard.op(append("/f", data(chunks(2..4))));
    assert_eq!(shard.page_ids("/f").len(), 1);
    let known = |user: Uid| {
        let asked = [0, 1, 2, 9].map(|number| hash(number).into());
        read::known_chunks(&shard.keyspace, user, &asked).unwrap()
    };
    let len = Some(CHUNK as u32);
    assert_eq!(known(ann().uid), [len, None, None, None]);
    assert_eq!(known(admin().uid), [None, None, len, None]);
    assert!(shard.refers_to(1));
}

#[test]
fn chunk_that_repeats_in_a_page_has_one_reference() {
    let mut shard = TestShard::default();
    shard.op(append("/f", data(vec![chunks(5..6)[0].clone(); 300])));
    assert_eq!(shard.keys(keys::REFERENCES).len(), 2);
    let page = read::references(&shard.keyspace, ChunkHash([0; 32]), 9).unwrap();
    assert_eq!(page.chunks, [(hash(5).into(), CHUNK as u32)]);
}

/// Applies an operation without checking the shard, and returns the bytes that it writes.
fn cost(shard: &mut TestShard, op: Op) -> usize {
    let request = shard.request(vec![op]);
    let command = shard.proposal(vec![request], Vec::new());
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    apply(&mut batch, &command).unwrap().requests[0][0].unwrap();
    let bytes = batch.bytes();
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);
    bytes
}

#[test]
fn cost_of_an_append_stays_flat() {
    let mut shard = keeping(10);
    let create = cost(&mut shard, append("/f", data(chunks(0..1))));
    let costs: Vec<usize> = (1..=4_096)
        .map(|number| cost(&mut shard, append("/f", data(chunks(number..number + 1)))))
        .collect();
    let mean = |costs: &[usize]| costs.iter().sum::<usize>() / costs.len();
    let first = mean(&costs[..1_024]);
    let last = mean(&costs[3_072..]);
    assert!(
        last < first + first / 4,
        "{first} bytes at first, then {last}"
    );
    assert!(last < 8 * create, "{last} bytes, and {create} for a create");
    assert_eq!(shard.page_ids("/f").len(), 17);
    assert_eq!(shard.extents("/f", None), chunks(0..4_097));
    shard.check();
}
