//! Consensus: a wrapper around openraft. No openraft type is visible outside this crate.
//! Entry points that reach openraft are plain functions that return boxed futures. The body of an
//! `async fn` is compiled in the crate that awaits it, and openraft's generic code with it.
//!
//! Called by `node`, which provides the log and implements [`StateMachine`] (on `shard` and
//! `store`) and [`PeerTransport`] (on `net`). One [`RaftGroup`] is one replica.
//!
//! | module | contents |
//! |---|---|
//! | `group/` | [`RaftGroup`]: proposals, read barriers, elections, membership, compaction |
//! | `network/` | sends openraft's messages and snapshots over a [`PeerTransport`] |
//! | `storage/` | openraft's log and state machine traits |
//! | `format/` | the formats in the log and on the wire |
//! | `traits` | what the caller implements |
//! | `options`, `status` | a replica's configuration, and what it reports |
//! | `membership` | encodes and reads memberships without a running replica |
//! | `recovery` | makes a stopped replica the only voter, after its group has lost its quorum |
//! | `types`, `error` | openraft's type parameters and errors |
//!
//! # Bootstrap
//! A group is never "initialized" in openraft's sense. It starts from a bootstrap state that counts
//! as an entry: the log is purged at (term 0, index 1), and the state is applied and flushed at
//! that position with [`bootstrap_members`]. A replica without the bootstrap state can therefore
//! never catch up from the log alone. It starts empty, knows no members, never campaigns, and waits
//! for a snapshot. It does grant votes: a candidate asks only the voters in its own log, and any
//! log is at least as up to date as an empty one. A group with one voter elects itself at once.
//!
//! # Restart
//! The log stores the vote and the commit position, and the state machine starts from its last
//! flush. [`RaftGroup::start`] applies the entries between the two before it returns, without
//! contacting other replicas, because they are known to be committed. Entries committed beyond the
//! stored position are applied once a leader reports them or this replica is elected. If there are
//! many entries to apply, `node` first resets the commit position
//! ([`RaftGroup::reset_committed`]). A restarted leader never resumes leadership without an
//! election, because it cannot know what it had applied.
//!
//! # Apply backpressure
//! A replica with too many committed but unapplied entries rejects further entries until it catches
//! up (`RaftGroup::receive`). The leader sees it as unreachable for replication, but it still votes
//! and learns the leader and commit index from heartbeats. On the leader, proposals wait until they
//! are applied, which bounds its own backlog. A replica that cannot apply because of corruption
//! keeps accepting entries.
//!
//! openraft reads all entries that one advance of the commit index covers before it applies the
//! first, and up to 1,024 more while it applies them. After a restart, that can be the whole backlog.
//!
//! # Timers
//! openraft's timeouts are fixed when a replica starts, so they are set far above any real delay and
//! its own timers are off. This crate applies the real ones, each extended by the round-trip time
//! that the transport measures (`limits::with_round_trips`). `group/election.rs` describes
//! elections.
//!
//! # Leases
//! If a majority acknowledged messages that the leader sent less than `barrier::LEASE` ago, the
//! leader serves reads without a quorum round. No other leader can have been elected in that time,
//! so no newer write can have been acknowledged. This holds because:
//! * The lease counts from when the messages were sent, and a follower grants no vote, not even to
//!   itself, for `VOTE_HOLD` after receiving one. Both are constants, whatever the
//!   distance, and the lease is shorter by more than the allowed clock drift (rates from 0.8 to 1.2
//!   of real time).
//! * A restarted replica grants no vote for the same time, whatever its previous incarnation
//!   acknowledged.
//! * A leader that has started a leadership transfer serves no more reads in that term, and only a
//!   transfer allows an earlier election.
//! * The lease is checked after the reader arrives, and the reader opens its read view after the
//!   check, so the view contains everything committed at the time of the check. However long the
//!   process is paused in between, the result was current at that time.
//! * A machine suspend is detected (`Clock::suspended`). A clock that is paused externally without
//!   a trace, as some hypervisors do during migration, is not. Set `lease_reads = "no"` to disable
//!   leases there.
//!
//! # Snapshots
//! openraft sees only a snapshot's metadata: the position and membership of the last synced flush.
//! When a member needs purged entries, the leader does the following:
//! 1. It *offers* a snapshot. The response says whether the member would accept it and what is
//!    durable there. A snapshot is therefore not resent after a lost response, and none is built
//!    for a replica that is down.
//! 2. It *builds* a snapshot of the currently applied state, which may be newer than the position
//!    that openraft knows. It sends a header with its vote and the snapshot's own mark, then the
//!    file.
//!
//! The receiver *stages* the snapshot, which is slow and changes no state. openraft then checks the
//! vote and that the snapshot is newer than the local commit index, and has it *installed* in one
//! synced step. Only then is the log purged up to the snapshot, including entries that were never
//! committed. After a power loss between those two steps, the next start completes the purge.
//!
//! The leader continues replication after the position that openraft knows. The receiver's openraft
//! acknowledges entries at or below the snapshot without writing them: they are committed entries
//! of the same group, so the snapshot already contains them.
//!
//! # Membership
//! A member is a replica id, never reused within its group, and the node that hosts it. It starts
//! as a learner and is promoted once it has caught up. Voters change by joint consensus. A removed
//! replica is not notified. It stops receiving heartbeats and requests pre-votes, which are not
//! granted while there is a leader, so it never raises the term. The caller that removed it must
//! stop it.
//!
//! # Compaction
//! openraft purges only entries that a snapshot covers. [`RaftGroup::compact`] registers the last
//! synced flush as a snapshot and purges the log up to it at most. A leader retains, within limits,
//! the entries that lagging members and snapshot receivers still need. A follower knows nothing
//! about the other replicas, so the caller retains the newest entries on all replicas alike. A
//! slightly lagging replica then needs no snapshot when a follower is elected, although one that
//! was receiving a snapshot may.
//!
//! # Caveats
//! * A follower may apply an entry before its own log has synced it. The state machine must flush
//!   only entries that the local log has synced.
//! * A replica that returned with an empty log under its old id would be counted as a copy and
//!   never catch up. So replica ids are never reused, log reversion is disabled, and a leader
//!   rejects responses that fall below what a replica has acknowledged.
//! * Cores and timers run on the tokio runtime that polls [`RaftGroup::start`]. To isolate them
//!   from bulk work, give them their own runtime and start groups with
//!   `handle.spawn(RaftGroup::start(..)).await`. Proposals and barriers may come from any runtime.
//! * Election timeouts come from `env.rng`, which also seeds openraft. Runs are reproducible
//!   with a simulated environment on a single-threaded runtime with paused time.
//! * While a snapshot is being installed (one synced transaction), the replica sends no responses,
//!   because openraft keeps its responses in order.
//! * openraft implements ReadIndex with heartbeats, one at a time per member, so a ReadIndex round
//!   waits for any heartbeat in flight. A transport that batches heartbeats must not hold them for
//!   long.
//! * A removed leader keeps leading for about 300 ms, so that the others learn of the removal.

mod error;
mod format;
mod group;
mod membership;
mod network;
mod options;
mod recovery;
mod status;
mod storage;
mod traits;
mod types;

#[cfg(feature = "testing")]
pub use format::message::fuzz_message;
pub use format::stored::{self_vote, term_of_vote};
pub use group::replica::RaftGroup;
pub use membership::{bootstrap_members, members_in_log, members_of};
pub use options::{COALESCED_HEARTBEAT_INTERVAL, ELECTION_TIMEOUT_MIN, GroupOptions};
pub use recovery::{SoleVoter, force_sole_voter, intact_end, voter_sets};
pub use status::{Eligibility, GroupStatus, Members, QuiesceObserver, Quiesced};
pub use storage::log::LogStore;
pub use traits::{
    AppliedMark, BuiltRaftSnapshot, Committed, CommittedPayload, PeerTransport,
    ReceivedRaftSnapshot, Reply, Responder, Route, SendMode, StagedRaftSnapshot, StateMachine,
};
pub use types::Command;

#[cfg(test)]
mod tests;
