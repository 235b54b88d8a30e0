//! The scrubber: slowly verifies every stored chunk and record, so that corruption is found while
//! other copies exist. A corrupt chunk is taken out of use at once and fetched again. A replica
//! with corrupt records is repaired or replaced.
//!
//! A run over many chunks takes weeks, so record checks are interleaved with it.
//!
//! The scan position and the uptime since the last run are persisted in the data directory, so a
//! run survives restarts. So does a request for a run.
//!
//! A request preempts a scheduled run. During a requested run it adds another one, because
//! frequent requests must not keep the scrubber from reaching the last chunks.

use crate::repair::component::Repair;
use dfs_core::error::{Code, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, FragmentId, FragmentLayout};
use dfs_env::worker::{Errors, Progress, RunRequests, Worker};
use dfs_proto::ScrubInfo;
use dfs_store::chunks;
use dfs_store::scrub_checkpoint::{self, ScrubCheckpoint};
use std::sync::Arc;
use std::time::Duration;

/// Interval between the starts of two runs, and the longest that a run takes. Only uptime counts.
const SCRUB_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Interval between record checks. Records are also checked at the end of each run.
const RECORD_CHECK_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Interval between checks for whether a run is due.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between checkpoints. A restart loses at most this much progress.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);
/// Delay before a failed run resumes.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// Read rate of a scheduled run, raised if the run would not finish in time. A requested run has no
/// rate limit, but pauses after each chunk for as long as that chunk took.
const BYTES_PER_SECOND: u64 = 8 * MIB;
/// Chunks listed per page.
const PAGE_CHUNKS: usize = 1_024;

/// The scrubber's progress, and when it was last persisted.
#[derive(Default)]
struct Checkpoint {
    state: ScrubCheckpoint,
    /// Uptime is accounted for up to this time.
    accounted_until: Duration,
    /// Time of the last write to disk.
    written_at: Duration,
    /// The value of `since_ms` at which the next record check is due.
    records_at_ms: u64,
}

impl Checkpoint {
    async fn open(repair: &Repair) -> Checkpoint {
        let state = repair.read_scrub_checkpoint().await;
        let now = repair.env.clock.now();
        Checkpoint {
            state,
            accounted_until: now,
            written_at: now,
            records_at_ms: next_record_check_ms(state.since_ms),
        }
    }

    /// Adds the elapsed uptime, and writes a checkpoint if one is due.
    async fn tick(&mut self, repair: &Repair) {
        let now = repair.env.clock.now();
        let ran = now.saturating_sub(self.accounted_until).as_millis();
        let ran = u64::try_from(ran).unwrap_or(u64::MAX);
        self.state.since_ms = self.state.since_ms.saturating_add(ran);
        self.accounted_until = now;
        if now.saturating_sub(self.written_at) >= CHECKPOINT_INTERVAL {
            self.write(repair).await;
        }
    }

    async fn write(&mut self, repair: &Repair) {
        self.written_at = repair.env.clock.now();
        let _saving = repair.scrub.saving.lock().await;
        let state = if repair.scrub.requests.needs_run() {
            before_requested_run(self.state)
        } else {
            self.state
        };
        repair.write_scrub_checkpoint(state).await;
    }

    fn is_due(&self) -> bool {
        self.state.is_requested
            || self.state.next_chunk.is_some()
            || Duration::from_millis(self.state.since_ms) >= SCRUB_INTERVAL
    }

    /// Marks the run as complete. The duration of a scheduled run counts towards the next interval.
    fn finish_run(&mut self) {
        let since = Duration::from_millis(self.state.since_ms).saturating_sub(SCRUB_INTERVAL);
        self.state = ScrubCheckpoint {
            since_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
            next_chunk: None,
            is_requested: false,
        };
        self.records_at_ms = next_record_check_ms(self.state.since_ms);
    }
}

/// Returns the state in which a requested run begins. It covers all chunks.
fn before_requested_run(state: ScrubCheckpoint) -> ScrubCheckpoint {
    ScrubCheckpoint {
        next_chunk: None,
        is_requested: true,
        ..state
    }
}

/// Returns the first due time of a record check after this many milliseconds.
fn next_record_check_ms(since_ms: u64) -> u64 {
    let every = RECORD_CHECK_INTERVAL.as_secs() * 1_000;
    (since_ms / every + 1).saturating_mul(every)
}

/// Returns the rate, in bytes per second, at which a run over this many bytes ends within one
/// interval.
fn rate(stored: u64) -> u64 {
    BYTES_PER_SECOND.max(stored / SCRUB_INTERVAL.as_secs())
}

/// Scrubs the chunks and records. On a new data directory, the first scheduled run starts after a
/// full interval.
#[derive(Default)]
pub(crate) struct ScrubWorker {
    checkpoint: Checkpoint,
    /// A failed run does not resume before this time.
    not_before: Duration,
}

impl Worker for ScrubWorker {
    type Component = Repair;
    const NAME: &'static str = "scrub";
    const WORKS_FIRST: bool = true;

    async fn start(&mut self, repair: &Arc<Repair>) {
        self.checkpoint = Checkpoint::open(repair).await;
    }

    async fn wait(&mut self, repair: &Arc<Repair>) {
        let requested = repair.scrub.requests.wait_until(RunRequests::needs_run);
        let _ = tokio::time::timeout(POLL_INTERVAL, requested).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let scrub = &repair.scrub;
        self.checkpoint.tick(repair).await;
        repair.scrub_records_if_due(&mut self.checkpoint).await;
        if scrub.requests.needs_run() {
            scrub.requests.start_run();
            self.checkpoint.state = before_requested_run(self.checkpoint.state);
        } else if repair.env.clock.now() < self.not_before || !self.checkpoint.is_due() {
            return;
        }
        {
            let mut progress = scrub.progress.lock();
            progress.running = true;
            if self.checkpoint.state.next_chunk.is_none() {
                progress.verified = 0;
                progress.corrupt = 0;
            }
        }
        match repair.scrub_all(&mut self.checkpoint).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                tracing::warn!(%error, "scrub failed; resuming later");
                errors.record(&error);
                self.not_before = repair.env.clock.now() + RETRY_DELAY;
                return;
            }
        }
        self.checkpoint.finish_run();
        self.checkpoint.write(repair).await;
        scrub.requests.finish_run();
        let mut progress = scrub.progress.lock();
        progress.running = false;
        progress.position = None;
        tracing::info!(
            verified = progress.verified,
            corrupt = progress.corrupt,
            "scrub ended"
        );
    }

    /// Follows the position among the hashes, which unlike the counters survives a restart.
    fn progress(repair: &Repair) -> Option<Progress> {
        let position = repair.scrub.progress.lock().position?;
        Some(Progress {
            done: position.0[0].into(),
            total: u8::MAX.into(),
        })
    }
}

impl Repair {
    /// Has this node verify all that it stores, in a run that begins after this call.
    pub(crate) async fn request_scrub(&self) {
        let _saving = self.scrub.saving.lock().await;
        self.scrub.requests.request();
        let saved = self.read_scrub_checkpoint().await;
        self.write_scrub_checkpoint(before_requested_run(saved))
            .await;
    }

    /// Returns the local scrub progress. A scrub counts as running until it is complete, also while
    /// it waits to begin or to resume after a failure.
    pub(crate) fn local_scrub_status(&self) -> ScrubInfo {
        let progress = self.scrub.progress.lock();
        ScrubInfo {
            node: self.local.id,
            verified: progress.verified,
            chunks: self.storage.chunk_store().totals().0,
            corrupt: progress.corrupt,
            running: progress.running || self.scrub.requests.is_pending(),
        }
    }

    async fn read_scrub_checkpoint(&self) -> ScrubCheckpoint {
        let saved = scrub_checkpoint::read(&*self.env.disk, &self.local.data).await;
        saved.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the scrub checkpoint; starting over");
            ScrubCheckpoint::default()
        })
    }

    /// Only logs a failure, because a full or failing disk needs its scrub too.
    async fn write_scrub_checkpoint(&self, state: ScrubCheckpoint) {
        let written = scrub_checkpoint::write(&*self.env.disk, &self.local.data, state).await;
        if let Err(error) = written {
            tracing::warn!(%error, "cannot write the scrub checkpoint");
        }
    }

    /// Runs or resumes a scrub. Returns false if a requested run has preempted it.
    async fn scrub_all(&self, checkpoint: &mut Checkpoint) -> Result<bool> {
        let requested = checkpoint.state.is_requested;
        let mut from = Some(checkpoint.state.next_chunk.unwrap_or(ChunkHash([0; 32])));
        while let Some(start) = from {
            let page = self
                .storage
                .chunk_store()
                .list(start, None, PAGE_CHUNKS)
                .await?;
            let last = page.last().filter(|_| page.len() >= PAGE_CHUNKS);
            from = last.and_then(|(fragment, _)| chunks::next_hash(fragment.chunk.hash));
            for (fragment, len) in page {
                checkpoint.state.next_chunk = Some(fragment.chunk.hash);
                checkpoint.tick(self).await;
                self.scrub_records_if_due(checkpoint).await;
                self.scrub_chunk(fragment, len, requested).await?;
                if !requested && self.scrub.requests.needs_run() {
                    return Ok(false);
                }
            }
        }
        self.scrub_records().await?;
        Ok(true)
    }

    async fn scrub_records_if_due(&self, checkpoint: &mut Checkpoint) {
        if checkpoint.state.since_ms < checkpoint.records_at_ms {
            return;
        }
        checkpoint.records_at_ms = next_record_check_ms(checkpoint.state.since_ms);
        if let Err(error) = self.scrub_records().await {
            tracing::warn!(%error, "cannot check all records; retrying in a week");
        }
    }

    async fn scrub_chunk(
        &self,
        fragment: FragmentId,
        chunk_len: u64,
        requested: bool,
    ) -> Result<()> {
        let began = self.env.clock.now();
        let verified = self.storage.chunk_store().verify(fragment).await;
        {
            let mut progress = self.scrub.progress.lock();
            progress.verified += 1;
            progress.position = Some(fragment.chunk.hash);
            self.totals().scrubbed.inc();
            match verified {
                Ok(_) => {}
                // Removed since it was listed.
                Err(error) if error.code == Code::NotFound => {}
                Err(error) if error.code == Code::Corrupt => {
                    progress.corrupt += 1;
                    self.totals().corrupt.inc();
                    tracing::error!(chunk = %fragment, %error, "scrub found a corrupt chunk");
                    self.chunks.repair_queue().enqueue(fragment);
                }
                // The file cannot be opened. That needs an operator; continue with the other
                // chunks.
                Err(error) if error.code == Code::Unavailable => {
                    progress.corrupt += 1;
                    self.totals().corrupt.inc();
                    tracing::error!(chunk = %fragment, %error, "scrub cannot read a chunk");
                }
                Err(error) => return Err(error),
            }
        }
        let mut pause = self.throttle.pause_since(began);
        if !requested {
            // A periodic scrub is also limited to the rate that finishes it in time.
            let rate = rate(self.storage.chunk_store().totals().1);
            let layout = FragmentLayout::new(fragment.chunk.redundancy, chunk_len as u32);
            let len = u64::from(layout.fragment_len(fragment.index));
            let due = began + Duration::from_micros(len.saturating_mul(1_000_000) / rate);
            pause = pause.max(due.saturating_sub(self.env.clock.now()));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_within_one_interval_for_any_amount_of_data() {
        assert_eq!(rate(0), BYTES_PER_SECOND);
        for tebibytes in [1_u64, 20, 80, 1_000] {
            let stored = tebibytes << 40;
            let takes = stored / rate(stored);
            assert!(
                takes <= SCRUB_INTERVAL.as_secs() + 1,
                "{tebibytes} TiB: {takes} s"
            );
        }
    }

    #[test]
    fn record_checks_recur_during_a_long_run() {
        let day = 24 * 3_600_000;
        let at = [0, 6 * day, 7 * day, 29 * day, u64::MAX].map(next_record_check_ms);
        assert_eq!(at, [7 * day, 7 * day, 14 * day, 35 * day, u64::MAX]);
    }
}
