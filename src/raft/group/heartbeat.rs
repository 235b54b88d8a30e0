//! The timer task of a replica. On a leader it sends heartbeats and quiesces the group when it is
//! idle; on any other replica it runs the election timer. Spawned by `RaftGroup::start`.

use crate::group::quiesce_state::Quiescence;
use crate::group::replica::RaftGroup;
use crate::options::HEARTBEAT_INTERVAL;
use dfs_env::until_next_tick;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A group is idle after this many milliseconds without a proposal, read or append. That is four
/// heartbeats, by which time followers know the commit index.
const IDLE_MS: u64 = 300;
/// Heartbeat intervals between two attempts to quiesce an idle group.
const QUIESCE_RETRY_HEARTBEATS: u128 = 14;
/// Heartbeat intervals after which a removed leader steps down. openraft starts a leadership
/// transfer after 150 ms, but would then wait for its own heartbeat timeout of several seconds.
const REMOVED_LEADER_HEARTBEATS: u32 = 4;

/// Runs the replica's timers until it stops.
pub(super) async fn run_timers(
    replica: Weak<RaftGroup>,
    quiescence: Arc<Quiescence>,
    mut heartbeats: Heartbeats,
) {
    let mut led = false;
    loop {
        quiescence.wait_active().await;
        let Some(replica) = replica.upgrade().filter(|replica| !replica.has_stopped()) else {
            return;
        };
        if quiescence.is_quiesced() {
            continue;
        }
        let leads = replica.leads();
        if leads != std::mem::replace(&mut led, leads) {
            if leads {
                replica.election.lock().forget_leader();
                *replica.active_since.lock() = Instant::now();
            }
            replica.postpone_campaign(Duration::ZERO);
        }
        tokio::select! {
            biased;
            () = replica.wait_role_change(leads) => replica.network.withhold_appends(false),
            () = heartbeats.tick(&replica), if leads => {}
            () = replica.run_election_timer(), if !leads => {}
        }
    }
}

/// A leader's heartbeat schedule. All groups of a node use the same ticks, so that their heartbeats
/// to a peer are batched into one message.
pub(super) struct Heartbeats {
    /// A reference tick. All other ticks are whole heartbeat intervals away from it.
    origin: Instant,
    /// Numbers of the ticks of the last heartbeat and of the last attempt to quiesce.
    last_sent: u128,
    last_quiesce_attempt: u128,
    /// The group was quiesced, so the next heartbeat is due at once.
    was_quiesced: bool,
    /// Ticks since this leader's removal was committed.
    removed_for: u32,
}

impl Heartbeats {
    /// `now` comes from the node's clock, which all its replicas share.
    pub(super) fn new(now: Duration) -> Heartbeats {
        let here = Instant::now();
        Heartbeats {
            origin: here.checked_sub(now).unwrap_or(here),
            last_sent: 0,
            last_quiesce_attempt: 0,
            was_quiesced: false,
            removed_for: 0,
        }
    }

    /// Returns the time until the next tick, and its number.
    fn next_tick(&self, interval: Duration) -> (Duration, u128) {
        let passed = self.origin.elapsed();
        let number = passed.as_nanos() / interval.as_nanos().max(1) + 1;
        (until_next_tick(passed, interval), number)
    }

    /// Waits for the next tick and sends a heartbeat if one is due. An idle group sends on every
    /// other tick, which halves the work of an idle node.
    async fn tick(&mut self, replica: &RaftGroup) {
        let (wait, number) = self.next_tick(HEARTBEAT_INTERVAL);
        let was_quiesced = std::mem::take(&mut self.was_quiesced);
        if was_quiesced {
            *replica.active_since.lock() = Instant::now();
        } else {
            sleep(wait).await;
        }
        if replica.is_suspended() {
            return;
        }
        let idle = !was_quiesced && replica.idle_ms() > IDLE_MS;
        // A task that wakes late could otherwise keep missing the even ticks.
        if !idle || number % 2 == 0 || number >= self.last_sent + 2 {
            // A removed leader must step down even if it reaches no voter.
            if self.removed_for == 0 {
                replica.check_quorum().await;
            }
            self.last_sent = number;
            // An error means that the replica has stopped, which ends the task.
            let _ = replica.raft.trigger().heartbeat().await;
        } else if number >= self.last_quiesce_attempt + QUIESCE_RETRY_HEARTBEATS {
            self.last_quiesce_attempt = number;
            self.was_quiesced = replica.try_quiesce().await;
        }
        self.step_down_if_removed(replica).await;
    }

    async fn step_down_if_removed(&mut self, replica: &RaftGroup) {
        self.removed_for = if replica.is_member(replica.replica) {
            0
        } else {
            self.removed_for.saturating_add(1)
        };
        if self.removed_for >= REMOVED_LEADER_HEARTBEATS {
            // An error means that the replica has stopped.
            let _ = (replica.raft.trigger())
                .refresh_server_state(None, None)
                .await;
        }
    }
}

impl RaftGroup {
    /// Tells the followers the commit index now, instead of with the next periodic heartbeat.
    pub async fn announce_commit(&self) {
        self.network.thrifty.end_pauses();
        // An error means that the replica has stopped.
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// Returns the interval at which a follower can expect heartbeats. Its leader also counts reads
    /// as activity, and so may send them more often.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        if self.idle_ms() > IDLE_MS {
            2 * HEARTBEAT_INTERVAL
        } else {
            HEARTBEAT_INTERVAL
        }
    }

    /// Returns whether this replica has won an election, even if no quorum has confirmed it since.
    pub(super) fn leads(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Waits until [`leads`](Self::leads) differs from `leads`, or the replica stops.
    pub(super) async fn wait_role_change(&self, leads: bool) {
        let mut server = self.raft.server_metrics();
        let mut vote = self.raft.watch_vote_progress();
        while (server.borrow_and_update().state == ServerState::Leader) == leads {
            // A follower's server metrics change with every append. It must vote for itself before
            // it can lead, so watching its vote is enough.
            let follows = (vote.get()).is_some_and(|vote| vote.leader_id.node_id != self.replica.0);
            let changed = if follows && !leads {
                vote.changed().await
            } else {
                server.changed().await
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_replicas_of_a_node_have_the_same_ticks() {
        let interval = Duration::from_millis(80);
        let clock = Instant::now() - Duration::from_millis(33);
        let next = || {
            let (wait, number) = Heartbeats::new(clock.elapsed()).next_tick(interval);
            ((clock.elapsed() + wait).as_millis(), number)
        };
        for pause in [0, 11, 30] {
            sleep(Duration::from_millis(pause)).await;
            assert_eq!(next(), (80, 1));
        }
        sleep(Duration::from_millis(6)).await;
        assert_eq!(next(), (160, 2));
    }
}
