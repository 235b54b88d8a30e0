//! The samples that are running on this node. While there is none, a request only reads a flag.

use crate::status::metrics::Sample;
use crate::status::top::ranking::Ranking;
use crate::status::top::targets::{Dir, Outcome, Target, Targets, outcomes};
use dfs_core::error::{Error, Result};
use dfs_core::types::Uid;
use dfs_proto::load::{Load, TopQuery};
use dfs_proto::{ClientRequest, ClientResponse};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// Samples at a time. Each adds work to every request, and has rankings of its own.
const SAMPLES_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Samplers {
    /// A slot is in use. It changes only under their lock.
    is_active: AtomicBool,
    slots: Mutex<[Option<Running>; SAMPLES_MAX]>,
}

struct Running {
    query: TopQuery,
    /// Its task may wake later than this on a busy node.
    until: Instant,
    counts: Counts,
}

/// What one sample has counted.
#[derive(Default)]
pub(crate) struct Counts {
    pub total: Load,
    pub users: Ranking<Uid>,
    pub dirs: Ranking<Dir>,
}

/// Frees a slot, also if its sample is cancelled.
struct Slot<'a>(&'a Samplers, usize);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut slots = self.0.slots.lock();
        slots[self.1] = None;
        let is_active = slots.iter().any(Option::is_some);
        self.0.is_active.store(is_active, Ordering::Relaxed);
    }
}

impl Samplers {
    /// Counts the requests that are executed within the query's window.
    ///
    /// # Errors
    /// `usage` for a bad query; `unavailable` if too many samples are running.
    pub async fn sample(&self, query: TopQuery) -> Result<Counts> {
        let until = Instant::now() + query.window()?;
        let slot = self.start(query, until)?;
        tokio::time::sleep_until(until).await;
        let take = |running: &mut Running| std::mem::take(&mut running.counts);
        let counts = self.slots.lock()[slot.1].as_mut().map(take);
        Ok(counts.unwrap_or_default())
    }

    fn start(&self, query: TopQuery, until: Instant) -> Result<Slot<'_>> {
        let mut slots = self.slots.lock();
        let free = slots.iter().position(Option::is_none).ok_or_else(|| {
            Error::unavailable(format!(
                "{SAMPLES_MAX} other `dfs top` commands are running"
            ))
        })?;
        slots[free] = Some(Running {
            query,
            until,
            counts: Counts::default(),
        });
        self.is_active.store(true, Ordering::Relaxed);
        Ok(Slot(self, free))
    }

    /// Notes what [`Self::record`] needs of a request. Boxed, because every stream has space for it.
    pub fn targets(&self, request: &ClientRequest) -> Option<Box<Targets>> {
        let is_active = self.is_active.load(Ordering::Relaxed);
        is_active.then(|| Box::new(Targets::of(request)))
    }

    /// Counts an executed request. One that started before the sample has no targets, and counts only
    /// for its user.
    pub fn record(
        &self,
        user: Uid,
        sample: Sample,
        targets: Option<Box<Targets>>,
        response: &ClientResponse,
    ) {
        if !self.is_active.load(Ordering::Relaxed) {
            return;
        }
        let mut targets = targets.unwrap_or_default().0;
        let outcomes = outcomes(sample, response);
        targets.resize_with(outcomes.len(), Target::default);
        let now = Instant::now();
        let mut slots = self.slots.lock();
        for running in slots.iter_mut().flatten().filter(|it| now < it.until) {
            for (target, outcome) in targets.iter().zip(&outcomes) {
                running.count(user, target, *outcome);
            }
        }
    }
}

impl Running {
    fn count(&mut self, user: Uid, target: &Target, outcome: Outcome) {
        let mut of_dir = Load {
            requests: 1,
            ..Load::default()
        };
        let of_user = match outcome {
            Outcome::Ignored => return,
            Outcome::Failed => of_dir,
            Outcome::Done(mut load) => {
                of_dir.written_bytes = target.added_bytes;
                load.written_bytes += target.sent_bytes;
                load
            }
        };
        self.counts.total += of_user;
        self.counts.users.add(user, of_user);
        let dir = match target.dir.clone() {
            Some(Dir::Path(path)) => Dir::Path(self.query.row_of(path)),
            Some(dir) => dir,
            None => return,
        };
        self.counts.dirs.add(dir, of_dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Reason;
    use dfs_core::types::DfsPath;
    use futures::FutureExt;

    const QUERY: TopQuery = TopQuery {
        window_ms: 1_000,
        depth: None,
    };

    #[tokio::test(start_paused = true)]
    async fn a_redirected_request_counts_once() {
        let samplers = Samplers::default();
        let mut sample = Box::pin(samplers.sample(QUERY));
        assert!(sample.as_mut().now_or_never().is_none());
        let stat = ClientRequest::Stat {
            path: DfsPath::root(),
            known: None,
        };
        for reason in [Reason::WrongShard, Reason::NoSuchEntry] {
            let response = ClientResponse::Failed(reason.into());
            samplers.record(
                Uid(1),
                Sample::of(&stat),
                samplers.targets(&stat),
                &response,
            );
        }
        assert_eq!(sample.await.unwrap().total.requests, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn samples_are_bounded_and_cancelled_ones_stop_counting() {
        let samplers = Samplers::default();
        let mut samples =
            Vec::from_iter((0..SAMPLES_MAX).map(|_| Box::pin(samplers.sample(QUERY))));
        assert!(samples.iter_mut().all(|it| it.now_or_never().is_none()));
        assert!(samplers.sample(QUERY).await.is_err());
        drop(samples);
        assert!(samplers.targets(&ClientRequest::Accounts).is_none());
    }
}
