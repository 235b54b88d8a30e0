//! Pure: the key layout of all tables. A key starts with one table byte. Numbers are big-endian, so
//! that byte order equals numeric order. The store prepends the keyspace. The values are the types
//! of [`records`](crate::schema::records).
//!
//! # Tree tables (02 to 3f)
//! | byte | table | key | value | reached from |
//! |---|---|---|---|---|
//! | 02 | entries | directory u64, name | `Entry` | its directory |
//! | 03 | directories | inode u64 | `DirRecord` | its entry |
//! | 04 | blobs | blob u64 | inline content, `PageIndex` or `Xattrs` | its owner |
//! | 05 | versions | inode u64, version u64 | `OldVersion` | the file's entry |
//! | 06 | pages | page u64 | `Page` | its owner |
//! | 07 | references | chunk hash, redundancy 2 bytes, page u64 | `Reference` | the page |
//! | 08 | uploads | directory u64, name, 00, upload id | `Upload` | its directory |
//! | 09 | trash | directory u64, name, 00, inverted sequence u64 | `Deleted` | its directory |
//! | 09 | [marker rows](crate::schema::versioning) | directory u64, name, 00, 0u64; for a hidden directory 1u64 | `Deleted` | its directory |
//! | 0a | released | shard's root u64, shard time u64, number u64 | `Released` | the shard's root |
//! | 0b | history | directory u64, name, 00, sequence u64 | `Entry`, or empty | its directory |
//! | 0b | history | directory u64, 00, sequence u64 | `DirRecord` | its directory |
//! | 0c | retained | shard's root u64, id u64 | `Retained` | the shard's root |
//! | 0d | layouts | anchor u64 | `Layout` | the header |
//!
//! A split leaves these records in place, so a shard may share a keyspace with other shards.
//! Therefore code that must be deterministic across replicas never scans an entire tree table, and
//! it trusts an id from a request only if that id is reachable from the shard's root. What is
//! reachable is defined in one place, [`subtree`](crate::state::subtree).
//!
//! The rows of a directory start with (directory, name), so they can be found by name and divided
//! by name range. The rows of a [multipart upload](crate::schema::multipart) append a number to an
//! upload's key.
//!
//! # Tables of one shard
//! | byte | table | key | value | after a split |
//! |---|---|---|---|---|
//! | 01 | header | | `Header` | each shard has its own |
//! | 40 | session slots | session, slot u16 | `SessionSlotRow` | copied |
//! | 41 | session slots by age | minute u64, session, slot u16 | empty | copied |
//! | 42 | evicted slots | hour u64, block u16 | Bloom filter block | copied |
//! | 43 | changes | revision u64 | `ChangeRow`, `ChangeDetails` | stays in the parent |
//! | 44 | transactions | transaction u64 | `Transaction` | stays in the parent |
//! | 45 | intents | directory u64, name, 00; 0u64: the shard | transaction | stays in the parent |
//! | 46 | parent link | | `ParentLink` | each shard has its own |
//! | 47 | child shards | group u64 | `ChildShard` | follows the junction |
//! | 48 | unreconciled | | empty | the child has one |
//! | 49 | shards to destroy | group u64 | shard time | stays in the parent |
//! | 4a | splits | revision u64 | the new shard | stays in the parent |
//! | 4b | pins | inode u64, version u64, pin id | `Pin` | copied |
//! | 4b | pins of a user | 0u64, uid u32 | their number | copied |
//! | 4c | former children | hour u64, group u64, hash of the path u64 | `FormerChild` | stays in the parent |
//! | 4e | merging range | | reserved transaction ids | stays in the parent |
//! | 4f | junction log | 00, revision u64 | `OwnJunction` | stays in the parent |
//! | 4f | junction log | 01, revision u64, group u64, 01 if attached or 00 | `ChildJunction` | stays in the parent |
//! | 50 | locks | directory u64, name, 00; no name: all entries | `Lease` | divided |
//! | 51 | range locks | file id u64, inode u64 | `LockedFile` | divided |
//! | 52 | lease totals | | `LeaseTotals` | divided |
//! | 52 | leases of a user | uid u32 | their number | divided |
//! | 53 | snapshots | snapshot u64 | `SnapshotRow` | copied |
//! | 54 | snapshots by age | inverted shard time u64, inverted sequence u64 | empty | copied |
//! | 58 | snapshot home | 00, name | `DirSnapshot` | stays in the parent |
//! | 58 | snapshot home | 01 | `HomeRecord` | stays in the parent |
//! | 58 | [monitored directories](crate::schema::snapshots) | 02, inode u64 | empty | divided |
//! | 5c | [quotas](crate::schema::quotas) | kind, inode or uid u64 | `QuotaRow`, `Allowance`, or empty | divided; allowances stay |
//! | 60 | [delegations](crate::schema::delegations) | kind, then a path, fence or uid | `Delegation` and others | stays in the parent |

use crate::schema::reject::corrupt_record;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{
    BlobId, ChunkHash, ChunkId, FileId, FileVersion, GroupId, Inode, Name, PageId, PinId,
    Redundancy, Revision, SessionId, SessionSlot, ShardTime, SnapshotId, TxnId, Uid, UploadId,
};

// The table bytes. The tables at the top of this file describe each one.
pub const HEADER: u8 = 0x01;
pub const ENTRIES: u8 = 0x02;
pub const DIRS: u8 = 0x03;
pub const BLOBS: u8 = 0x04;
pub const VERSIONS: u8 = 0x05;
pub const PAGES: u8 = 0x06;
pub const REFERENCES: u8 = 0x07;
pub const UPLOADS: u8 = 0x08;
pub const DELETED: u8 = 0x09;
pub const RELEASED: u8 = 0x0a;
pub const HISTORY: u8 = 0x0b;
pub const RETAINED: u8 = 0x0c;
pub const LAYOUTS: u8 = 0x0d;
pub const SESSION_SLOTS: u8 = 0x40;
pub const SESSION_SLOTS_BY_AGE: u8 = 0x41;
pub const EVICTED: u8 = 0x42;
pub const CHANGES: u8 = 0x43;
pub const TRANSACTIONS: u8 = 0x44;
pub const INTENTS: u8 = 0x45;
pub const PARENT_LINK: u8 = 0x46;
pub const CHILD_SHARDS: u8 = 0x47;
pub const UNRECONCILED: u8 = 0x48;
pub const TO_DESTROY: u8 = 0x49;
pub const SPLITS: u8 = 0x4a;
pub const PINS: u8 = 0x4b;
pub const FORMER_CHILDREN: u8 = 0x4c;
pub const MERGING_RANGE: u8 = 0x4e;
pub const JUNCTION_LOG: u8 = 0x4f;
pub const LOCKS: u8 = 0x50;
pub const RANGE_LOCKS: u8 = 0x51;
pub const LEASE_COUNTS: u8 = 0x52;
pub const SNAPSHOTS: u8 = 0x53;
pub const SNAPSHOTS_BY_AGE: u8 = 0x54;
pub const SNAPSHOT_HOME: u8 = 0x58;
pub const QUOTAS: u8 = 0x5c;
pub const DELEGATIONS: u8 = 0x60;

/// The prefixes of the two parts of the junction log.
pub const OWN_JUNCTIONS: [u8; 2] = [JUNCTION_LOG, 0];
pub const CHILD_JUNCTIONS: [u8; 2] = [JUNCTION_LOG, 1];

/// Length of a table byte followed by one number.
const NUMBERED_BYTES: usize = 9;

fn build(table: u8, parts: &[&[u8]]) -> Bytes {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    key.push(table);
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key.into()
}

fn numbered(table: u8, number: u64) -> Bytes {
    build(table, &[&number.to_be_bytes()])
}

fn named(table: u8, dir: Inode, name: &Name, suffix: &[u8]) -> Bytes {
    let name = name.as_str().as_bytes();
    build(table, &[&dir.0.to_be_bytes(), name, &[0], suffix])
}

/// Returns the prefix of a table; [`after`] gives the end of the range.
pub fn table(table: u8) -> Bytes {
    build(table, &[])
}

/// Returns the prefix of the rows that a directory or file has in a table.
pub fn rows_of(table: u8, inode: Inode) -> Bytes {
    numbered(table, inode.0)
}

/// Returns the key of the shard's header.
pub fn header() -> Bytes {
    table(HEADER)
}

/// Returns the key of a directory entry.
pub fn entry(dir: Inode, name: &Name) -> Bytes {
    build(ENTRIES, &[&dir.0.to_be_bytes(), name.as_str().as_bytes()])
}

/// Returns the key of a directory's record.
pub fn dir(inode: Inode) -> Bytes {
    numbered(DIRS, inode.0)
}

/// Returns the key of inline content, a page index or a set of extended attributes.
pub fn blob(id: BlobId) -> Bytes {
    numbered(BLOBS, id.0)
}

/// Returns the key of an old version of a file.
pub fn version(inode: Inode, version: FileVersion) -> Bytes {
    build(
        VERSIONS,
        &[&inode.0.to_be_bytes(), &version.0.to_be_bytes()],
    )
}

/// Returns the key of a page of extents.
pub fn page(id: PageId) -> Bytes {
    numbered(PAGES, id.0)
}

/// Returns the key of a page's reference to a chunk.
pub fn reference(chunk: &ChunkId, page: PageId) -> Bytes {
    let redundancy = [chunk.redundancy.data, chunk.redundancy.parity];
    build(
        REFERENCES,
        &[&chunk.hash.0, &redundancy, &page.0.to_be_bytes()],
    )
}

/// Returns the prefix of all references to a chunk.
pub fn references_of(chunk: &ChunkId) -> Bytes {
    let redundancy = [chunk.redundancy.data, chunk.redundancy.parity];
    build(REFERENCES, &[&chunk.hash.0, &redundancy])
}

/// Returns the key of an upload's reservation.
pub fn upload(dir: Inode, name: &Name, upload: UploadId) -> Bytes {
    named(UPLOADS, dir, name, &upload.0)
}

/// Returns the prefix of the uploads of one name.
pub fn uploads_of(dir: Inode, name: &Name) -> Bytes {
    named(UPLOADS, dir, name, &[])
}

/// Returns the key of a removed entry. `sequence` is from `Header::next_deletion`; it is inverted,
/// so that the newest deletion of a name comes first.
pub fn deleted(dir: Inode, name: &Name, sequence: u64) -> Bytes {
    named(DELETED, dir, name, &(!sequence).to_be_bytes())
}

/// Returns the prefix of the deletions of one name.
pub fn deletions_of(dir: Inode, name: &Name) -> Bytes {
    named(DELETED, dir, name, &[])
}

/// Returns the key of content that the shard with this root released at a time. `number` makes the
/// key unique.
pub fn released(root: Inode, at: ShardTime, number: u64) -> Bytes {
    let root = root.0.to_be_bytes();
    let at = at.0.to_be_bytes();
    build(RELEASED, &[&root, &at, &number.to_be_bytes()])
}

/// Returns the key of an earlier value of an entry or, for `None`, of the directory's record.
pub fn history(dir: Inode, name: Option<&Name>, sequence: u64) -> Bytes {
    let name = name.map_or("", Name::as_str).as_bytes();
    let sequence = sequence.to_be_bytes();
    build(HISTORY, &[&dir.0.to_be_bytes(), name, &[0], &sequence])
}

/// Returns the key of what the shard with this root retains for its snapshots.
pub fn retained(root: Inode, id: u64) -> Bytes {
    build(RETAINED, &[&root.0.to_be_bytes(), &id.to_be_bytes()])
}

/// Returns the key of the shard's row of a directory snapshot.
pub fn snapshot(id: SnapshotId) -> Bytes {
    numbered(SNAPSHOTS, id.0)
}

/// Returns a snapshot's key in the age index, in which the newest comes first.
pub fn snapshot_by_age(time: ShardTime, sequence: u64) -> Bytes {
    let numbers = [!time.0, !sequence].map(u64::to_be_bytes);
    build(SNAPSHOTS_BY_AGE, &[numbers.as_flattened()])
}

/// Returns the key of a session slot's row.
pub fn session_slot(session: SessionId, slot: SessionSlot) -> Bytes {
    build(SESSION_SLOTS, &[&session.0, &slot.0.to_be_bytes()])
}

/// Returns a session slot's key in the age index; `minute` is that of its last use.
pub fn session_slot_by_age(minute: u64, session: SessionId, slot: SessionSlot) -> Bytes {
    let minute = minute.to_be_bytes();
    let slot = slot.0.to_be_bytes();
    build(SESSION_SLOTS_BY_AGE, &[&minute, &session.0, &slot])
}

/// Returns the key of one block of an hour's filter of evicted session slots.
pub fn evicted(hour: u64, block: u16) -> Bytes {
    build(EVICTED, &[&hour.to_be_bytes(), &block.to_be_bytes()])
}

/// Returns the key of a revision's change row.
pub fn change(revision: Revision) -> Bytes {
    numbered(CHANGES, revision.0)
}

/// Returns the key of a row of the junction log about the shard itself.
pub fn own_junction(revision: Revision) -> Bytes {
    build(
        JUNCTION_LOG,
        &[&OWN_JUNCTIONS[1..], &revision.0.to_be_bytes()],
    )
}

/// Returns the key of a row of the junction log about a child shard. At one revision, the loss of a
/// path sorts before the gain of one.
pub fn child_junction(revision: Revision, shard: GroupId, is_attached: bool) -> Bytes {
    let revision = revision.0.to_be_bytes();
    let shard = shard.0.to_be_bytes();
    let last = [u8::from(is_attached)];
    build(
        JUNCTION_LOG,
        &[&CHILD_JUNCTIONS[1..], &revision, &shard, &last],
    )
}

/// Returns the key of a transaction record.
pub fn transaction(txn: TxnId) -> Bytes {
    numbered(TRANSACTIONS, txn.0)
}

/// Returns the key of the intent on a name.
pub fn intent(dir: Inode, name: &Name) -> Bytes {
    named(INTENTS, dir, name, &[])
}

/// Returns the key of the intent that freezes the entire shard. No directory has inode 0.
pub fn freeze_intent() -> Bytes {
    numbered(INTENTS, 0)
}

/// Returns the key of the record that says where the shard is attached.
pub fn parent_link() -> Bytes {
    table(PARENT_LINK)
}

/// Returns the key of a child shard's row.
pub fn child_shard(shard: GroupId) -> Bytes {
    numbered(CHILD_SHARDS, shard.0)
}

/// Returns the key of the marker that a shard has from its split until it is reconciled.
pub fn unreconciled() -> Bytes {
    table(UNRECONCILED)
}

/// Returns the key that marks a child shard for destruction.
pub fn to_destroy(shard: GroupId) -> Bytes {
    numbered(TO_DESTROY, shard.0)
}

/// Returns the key that names the shard which a revision split off.
pub fn split(revision: Revision) -> Bytes {
    numbered(SPLITS, revision.0)
}

/// Returns the key of one reader's pin on a file version.
pub fn pin(inode: Inode, version: FileVersion, pin: PinId) -> Bytes {
    build(
        PINS,
        &[&inode.0.to_be_bytes(), &version.0.to_be_bytes(), &pin.0],
    )
}

/// Returns the key at which the pins begin, after their counts.
pub fn first_pin() -> Bytes {
    numbered(PINS, 1)
}

/// Returns the key of the number of pins that a user holds. No file has inode 0.
pub fn pin_count(user: Uid) -> Bytes {
    build(PINS, &[&0_u64.to_be_bytes(), &user.0.to_be_bytes()])
}

/// Returns the key which records that a child shard was attached at `prefix` in some hour.
pub fn former_child(hour: u64, shard: GroupId, prefix: &str) -> Bytes {
    let hash = xxhash_rust::xxh3::xxh3_64(prefix.as_bytes());
    let numbers = [hour, shard.0, hash].map(u64::to_be_bytes);
    build(FORMER_CHILDREN, &[numbers.as_flattened()])
}

/// Returns the key of the lock on a name or, for `None`, on all entries of the directory.
pub fn lock(dir: Inode, name: Option<&Name>) -> Bytes {
    match name {
        Some(name) => named(LOCKS, dir, name, &[]),
        None => numbered(LOCKS, dir.0),
    }
}

/// Returns the key of the advisory locks of a file that is stored under this inode.
pub fn range_locks(file: FileId, inode: Inode) -> Bytes {
    build(
        RANGE_LOCKS,
        &[&file.0.to_be_bytes(), &inode.0.to_be_bytes()],
    )
}

/// Returns the prefix of the advisory locks of a file, under any inode.
pub fn range_locks_of(file: FileId) -> Bytes {
    numbered(RANGE_LOCKS, file.0)
}

/// Returns the key of the totals over the two lease tables.
pub fn lease_totals() -> Bytes {
    table(LEASE_COUNTS)
}

/// Returns the key of the number of leases that a user holds.
pub fn lease_count(user: Uid) -> Bytes {
    build(LEASE_COUNTS, &[&user.0.to_be_bytes()])
}

/// Returns the first key after all keys with this prefix, or `None` if there is none.
pub fn after(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut key = prefix[..=last].to_vec();
    key[last] += 1;
    Some(key.into())
}

/// Returns the smallest key that is greater than this one.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Reads the big-endian number at offset `at` of a key.
pub fn number_at(key: &[u8], at: usize) -> Option<u64> {
    let bytes = key.get(at..at.checked_add(8)?)?;
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

/// Splits a key into its prefix and the big-endian number at its end.
pub(crate) fn split_last_number(key: &[u8]) -> Result<(&[u8], u64)> {
    let parts = key.split_last_chunk();
    let (prefix, number) = parts.ok_or_else(|| corrupt_record("a key is too short"))?;
    Ok((prefix, u64::from_be_bytes(*number)))
}

/// Parses the inode that follows the table byte.
///
/// # Errors
/// `corrupt` if the key is too short.
pub fn inode_of(key: &[u8]) -> Result<Inode> {
    let inode = number_at(key, 1).map(Inode);
    inode.ok_or_else(|| corrupt_record("a key is too short for an inode"))
}

/// Parses the name from the key of an entry, upload, deletion or intent.
///
/// # Errors
/// `corrupt` if the key has no valid name.
pub fn name_of(key: &[u8]) -> Result<Name> {
    let parse = || {
        let name = key.get(NUMBERED_BYTES..)?.split(|byte| *byte == 0).next()?;
        Name::parse(std::str::from_utf8(name).ok()?).ok()
    };
    parse().ok_or_else(|| corrupt_record("a key has no valid name"))
}

/// Returns the name in the key of a directory entry, without validating it.
pub(crate) fn entry_name(key: &[u8]) -> &[u8] {
    key.get(NUMBERED_BYTES..).unwrap_or_default()
}

/// Parses the chunk from a reference's key.
pub fn chunk_of_reference(key: &[u8]) -> Option<ChunkId> {
    let (hash, rest) = key.get(1..)?.split_first_chunk()?;
    let [data, parity] = *rest.first_chunk()?;
    Some(ChunkId {
        hash: ChunkHash(*hash),
        redundancy: Redundancy { data, parity },
    })
}

/// Parses the session and slot from a session slot's key.
pub fn session_slot_of(key: &[u8]) -> Option<(SessionId, SessionSlot)> {
    let (session, slot) = key.get(1..)?.split_first_chunk()?;
    let slot = u16::from_be_bytes(slot.try_into().ok()?);
    Some((SessionId(*session), SessionSlot(slot)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn entries_sort_by_parent_then_name(a: u64, b: u64, x in "[a-z]{1,8}", y in "[a-z]{1,8}") {
            let key = |parent, name: &str| entry(Inode(parent), &Name::parse(name).unwrap());
            prop_assert_eq!((a, &x).cmp(&(b, &y)), key(a, &x).cmp(&key(b, &y)));
        }

        #[test]
        fn after_is_greater_than_every_key_with_the_prefix(prefix: Vec<u8>, tail: Vec<u8>) {
            if let Some(end) = after(&prefix) {
                let key = [prefix.clone(), tail].concat();
                prop_assert!(key[..] < end[..]);
                prop_assert!(prefix[..] < end[..]);
            }
        }
    }

    #[test]
    fn longest_key_fits_lmdb() {
        let name = Name::parse(&"x".repeat(255)).unwrap();
        // LMDB's limit is 511 bytes; the keyspace prefix adds 4.
        assert!(upload(Inode(u64::MAX), &name, UploadId([0; 16])).len() + 4 <= 511);
    }
}
