//! The write-ahead log shared by all Raft groups on a node. Called by `raft` (entries, votes) and
//! `node` (opening, status, compaction). Knows nothing of Raft messages and never interprets a
//! payload.
//!
//! It has one directory and one writer task. Each sync commits whatever all groups have queued
//! since the previous one.
//!
//! # Files
//! Each line uses only the lines below it.
//! - `handle`, `read`, `repair`: the public API, [`Wal`].
//! - `recovery/`: opens the log and replays its segments.
//! - `writer/`: the task that writes batches, and creates and frees segments.
//! - `shared`, `state`, `index`: the in-memory state that callers and the writer share.
//! - `segment`, `batch`, `format`, `types`: segment files, the encoding, and the public types.
//!
//! # Format
//! ```text
//! log/0000000000000001.wal    numbered segments; all but the newest are read-only
//! log/spare-0                 the next segment, zeroed and synced; renamed on first use
//! log/salt                    a copy of the salt, in case all segment headers are corrupt
//!
//! segment:  | header | header again | checkpoint | checkpoint again | batch | batch | ... | 0 0 0
//! batch:    | batch record: directory | record | record | ...
//! record:   | 64 bytes of header | payload | zeros up to the next multiple of 64 |
//! ```
//! All numbers are little-endian. Checksums are CRC32C.
//! ```text
//! segment header (64 bytes at 0 and at 512)    record header (64 bytes)
//!  0  8  "dfs-wal\n"                            0  4  "dfsR"
//!  8  4  format version, 1                      4  1  record type, then 3: count of zero blocks
//! 12  4  zeros                                  8  8  group
//! 16  8  number of the segment                 16 24  term, leader, index
//! 24  8  salt of the log                       40  8  sequence of the batch
//! 32  8  length of the file                    48  4  number in the batch
//! 40  8  sequence of the first batch           52  4  length of the payload
//! 48  8  valid bytes of previous segment       56  4  checksum of the payload
//! 56  4  zeros                                 60  4  checksum of salt, segment number, 0..60
//! 60  4  checksum of 0..60
//!
//! batch record: number 0, group = sequence of the last synced batch, term = bytes of the batch,
//! index = number of records that follow; payload: the directory, one row per group
//!  0  8 group   8  4 records   12  4 flags: 1 has a vote, 2 is acknowledged, 4 group is removed
//! 16  8 first index appended   24 24 purged at its end   48 24 last entry at its end
//!
//! checkpoint (payload, one record for each group)
//!  0 24 purged  24 24 last   48  4 flags
//! 52  4 bytes of vote   56  4 bytes of committed   60  4 zeros   64  8 lost up to
//! 72.. vote, committed
//! flags: 1 vote, 2 committed, 4 torn tail, 8 vote lost, 16 unwritten
//! ```
//! The salt is chosen at random when the log is created, and is part of every record header's
//! checksum. When recovery searches for the next header after corruption, it therefore cannot
//! accept a record from another segment, from a previous use of the file, or from user data in a
//! payload.
//!
//! # Writing
//! Callers update the in-memory state and queue a record. The writer encodes the queue as one
//! batch, writes and syncs it, and only then runs the callbacks. A batch never spans segments: one
//! that does not fit starts the next segment, which is made larger than usual if necessary.
//! Committed positions are piggybacked on other batches.
//!
//! After an idle period (`WalOptions::sync_marker_after`), the writer appends a *sync marker*: an
//! unsynced batch that records which batches are synced. It lets recovery tell that the earlier
//! batches were acknowledged.
//!
//! Any write or sync error stops the process (`fail_stop`). The exception is a lack of space for a
//! new segment, which holds no data yet: the writer waits for space, and all callers wait for the
//! writer ([`Wal::is_full`]).
//!
//! # Freeing segments
//! Only the oldest segment is ever removed, and only when no group needs any of its records and a
//! newer segment's checkpoint is durable. A purge counts only once its record is durable.
//! `last_index_in_old_segments` returns how far a group must purge to release the old segments.
//!
//! A segment with few live records is freed by rewriting them at the end of the log
//! (`Kind::Rewrite`). This happens after a segment switch if there are more than
//! `WalOptions::segments_kept` segments.
//!
//! A group may purge nothing for a long time, for example while its replica waits for other nodes.
//! If the log exceeds twice that number of segments and at least half of it is garbage, all live
//! records of the oldest segment are rewritten. Such a group thus retains only its own entries, not
//! every segment written since.
//!
//! # Recovery
//! Each segment's checkpoint replaces all earlier state except the entries; the segment's records
//! are then replayed. Corruption is classified by whether a sync covered it:
//! - *Known to be synced*: every batch up to the highest synced sequence that a batch header or a
//!   later segment records. Nothing is truncated. `Wal::corrupt_entries` reports each corrupt
//!   entry, and `Wal::repair` restores it. If only the payload is corrupt, the entry's position is
//!   known. If the header is corrupt, the batch directory, the checkpoint or the neighbouring
//!   entries give its index, and also its position unless the term changes there (in which case any
//!   peer that has the following entry has the right one). A corrupt vote that no later vote
//!   replaces gives its group a torn tail, with `TornTail::vote_may_be_lost` set.
//! - *Never acknowledged*: batches between that point and the newest batch header. They hold only
//!   committed positions.
//! - *The last write*: an incomplete batch that no other batch follows. A write torn by a power
//!   loss looks the same as an acknowledged write that was corrupted later. Recovery keeps the
//!   records before the corruption and every intact vote, and drops the rest. The groups that lost
//!   records have `torn_tail` set, across restarts, until `clear_torn_tail`. The batch
//!   directory identifies these groups. If it is corrupt too, all groups are affected, including
//!   those unknown to the log unless the batch was evidently never written. A file that is shorter
//!   than its header declares is treated the same way, for all groups.
//!
//! The retained part of the last segment after the last known sync may exist only in the page
//! cache: the process was killed before the sync completed, or the sync failed and no later one
//! will write those pages. Recovery rewrites and syncs that part. Since every batch records what
//! was synced before it, this is only the last batch or two.
//!
//! Recovery then starts a new segment. Its header records the valid length of the previous segment,
//! so dropped records can never reappear once the new segment has been written to. If the last
//! segment holds only its checkpoint, the new one replaces it, so that repeated failed startups do
//! not fill the disk.
//!
//! Data that stays unreadable after a second of retries counts as corrupt. If the node fails to
//! start because of that, nothing is written to the new segment. A later startup that can read
//! everything finds nothing missing, and ignores the failed one. There is one exception: if the
//! valid data ends at a sector boundary, the next sector may have held more batches and been zeroed
//! by a disk repair, so the torn tail remains.
//!
//! # Caveats
//! - A last batch that never reached the disk at all leaves no trace. A disk that falsely reports
//!   it as synced cannot be detected here; peers detect it, because they know what was
//!   acknowledged.
//! - If the last batch is corrupted and neither a sync marker (written after `sync_marker_after`)
//!   nor another batch follows it, it is reported as a torn tail although it was acknowledged.
//! - After a crash, the committed position may be ahead of the last entry; use the lower of the
//!   two.
//! - Opening reads each segment fully into memory, one at a time.
//! - A corrupt entry pins its segment until it is repaired, purged or truncated, or until the log
//!   grows too long. In the last case its record is dropped, but the log still knows that the entry
//!   is missing.
//!
//! # Invariants
//! 1. A callback runs, or a call returns, only after a sync that covers the record.
//! 2. The records of one group reach the disk in call order.
//! 3. A file gets a segment name only after its header and checkpoint are durable.
//! 4. A segment is removed only if it is the oldest, and only after every control record that made
//!    its records obsolete is durable.
//! 5. A read never returns an entry that fails its checksum or is not the requested one.
//! 6. Every acknowledged record is readable or reported as corrupt, or its group has a torn tail.
//! 7. Payloads are in memory only while unsynced (`queue_bytes`) or cached (`cache_bytes`). Beyond
//!    that, each entry takes about 40 bytes.

mod batch;
mod format;
mod handle;
mod index;
mod metrics;
mod read;
mod recovery;
mod repair;
mod segment;
mod shared;
mod state;
#[cfg(test)]
mod tests;
mod types;
mod writer;

pub use handle::Wal;
pub use metrics::WalMetrics;
pub use types::{
    CorruptEntry, GroupState, LiveRecords, LogEntry, LogPosition, OnFatal, SegmentInfo, Synced,
    TornTail, WalOptions,
};
