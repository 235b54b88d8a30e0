//! Runs a walk, the planner, `jobs` units of work and the ends of directories concurrently.
//!
//! The walk is one batch ahead of the planner, which waits while there is enough work. That bounds the
//! memory, and the descriptors of a local target.

use crate::tree::directory::{Directory, EndedDirs, Item, Scope};
use crate::tree::run::copier::{Copier, Work};
use crate::tree::run::planner::{Pass, Planner};
use crate::tree::walk::{MergeOptions, MergeWalk, Step, Walk};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use std::collections::VecDeque;

/// Steps that are planned together for a local target, where each may open a directory.
const LOCAL_STEPS: usize = 256;
/// The same for an upload. More would only fill more requests with content at the same time.
const UPLOAD_STEPS: usize = BATCH_ITEMS_MAX;
/// The same for other copies to a cluster. Half of them may be `Leave`, and a full request remains.
const CLUSTER_STEPS: usize = 2 * BATCH_ITEMS_MAX;
/// The most removals that wait for the end of a run. Beyond that, they are made early.
const DEFERRED_REMOVALS_MAX: usize = 1 << 16;

/// The result of a task.
enum Done<'a> {
    Walked(Box<dyn Walk + 'a>, Vec<Step>),
    Planned(Planner, Vec<Work>),
    Worked(Vec<Work>),
    Finished(Vec<Work>),
}

/// What is not running.
struct Queues<'a> {
    walk: Option<Box<dyn Walk + 'a>>,
    steps: Option<Vec<Step>>,
    planner: Option<Planner>,
    work: VecDeque<Work>,
    /// The units of work that are running.
    busy: usize,
    ended: EndedDirs,
    unfinished: Vec<Directory>,
    is_finishing: bool,
}

type Tasks<'a> = FuturesUnordered<BoxFuture<'a, Result<Done<'a>>>>;

impl Copier<'_> {
    /// Does all that follows from a walk. `roots` has the directory of each of its outermost steps.
    pub(super) fn schedule<'a>(
        &'a self,
        walk: Box<dyn Walk + 'a>,
        roots: VecDeque<Scope>,
        pass: Pass,
    ) -> BoxFuture<'a, Result<()>> {
        let ended = EndedDirs::default();
        let mut queues = Queues {
            walk: Some(walk),
            steps: None,
            planner: Some(Planner::new(roots, pass, &ended)),
            work: VecDeque::new(),
            busy: 0,
            ended,
            unfinished: Vec::new(),
            is_finishing: false,
        };
        Box::pin(async move {
            let mut tasks = Tasks::new();
            loop {
                if !self.tally.is_stopped() {
                    self.start_tasks(&mut queues, &mut tasks, pass);
                }
                let Some(done) = tasks.next().await else {
                    return Ok(());
                };
                match done? {
                    Done::Walked(walk, steps) if steps.is_empty() => {
                        self.tally.report.lock().unchanged += walk.unchanged_files();
                    }
                    Done::Walked(walk, steps) => {
                        queues.walk = Some(walk);
                        queues.steps = Some(steps);
                    }
                    Done::Planned(planner, work) => {
                        queues.planner = Some(planner);
                        queues.work.extend(work);
                    }
                    Done::Worked(work) => {
                        queues.busy -= 1;
                        queues.prepend(work);
                    }
                    Done::Finished(work) => {
                        queues.is_finishing = false;
                        queues.prepend(work);
                    }
                }
            }
        })
    }

    fn start_tasks<'a>(&'a self, queues: &mut Queues<'a>, tasks: &mut Tasks<'a>, pass: Pass) {
        let is_local = self.target_side.tree().is_none();
        // A dry run lists its changes in a fixed order.
        let jobs = if self.rules.dry_run {
            1
        } else {
            self.rules.jobs.max(1)
        };
        let batch = match self.source {
            _ if is_local => LOCAL_STEPS,
            Some(source) if source.tree().is_none() => UPLOAD_STEPS,
            _ => CLUSTER_STEPS,
        };
        queues.collect_ended();
        if pass == Pass::Main {
            let mut deferred = self.deferred.lock();
            if deferred.removals.len() >= DEFERRED_REMOVALS_MAX {
                let removals = std::mem::take(&mut deferred.removals);
                queues.work.push_back(Work::Remove(removals));
            }
        }
        // Planning for a distant target takes round trips, during which all jobs may end.
        let waiting_max = if self.target_side.is_distant() {
            jobs
        } else {
            1
        };
        let may_plan = queues.work.len() <= waiting_max
            && queues.unfinished.len() < batch
            && (!self.rules.dry_run || queues.busy + queues.work.len() == 0);
        if queues.planner.is_some()
            && let Some(steps) = queues.steps.take_if(|_| may_plan)
        {
            let mut planner = queues.planner.take().expect("it was checked above");
            tasks.push(Box::pin(async move {
                let work = self.plan(&mut planner, steps).await?;
                Ok(Done::Planned(planner, work))
            }));
        }
        if let Some(mut walk) = queues.walk.take_if(|_| queues.steps.is_none()) {
            tasks.push(Box::pin(async move {
                let steps = walk.next_steps(batch).await?;
                Ok(Done::Walked(walk, steps))
            }));
        }
        if tasks.is_empty()
            && queues.work.is_empty()
            && queues.unfinished.is_empty()
            && pass == Pass::Main
        {
            queues.work.extend(self.take_deferred());
        }
        while queues.busy < jobs
            && let Some(work) = queues.work.pop_front()
        {
            queues.busy += 1;
            tasks.push(self.perform(work).map_ok(Done::Worked).boxed());
        }
        // Directories of a cluster wait until they fill a request.
        let is_due = is_local || tasks.is_empty() || queues.unfinished.len() >= BATCH_ITEMS_MAX;
        if is_due && !queues.is_finishing && !queues.unfinished.is_empty() {
            queues.is_finishing = true;
            let dirs = std::mem::take(&mut queues.unfinished);
            tasks.push(self.finish(dirs).map_ok(Done::Finished).boxed());
        }
    }

    /// Returns the next of the work that has waited for everything else.
    fn take_deferred(&self) -> Vec<Work> {
        let mut deferred = self.deferred.lock();
        if !deferred.large_links.is_empty() {
            let batches = self
                .target
                .in_batches(std::mem::take(&mut deferred.large_links));
            return batches.into_iter().map(Work::Copy).collect();
        }
        if !deferred.removals.is_empty() {
            return vec![Work::Remove(std::mem::take(&mut deferred.removals))];
        }
        let waiting = self.tally.take_over_quota();
        Vec::from_iter((!waiting.is_empty()).then(|| Work::Retry(waiting)))
    }

    /// Returns the work that follows.
    fn perform(&self, work: Work) -> BoxFuture<'_, Result<Vec<Work>>> {
        let nothing = |()| Vec::new();
        match work {
            Work::Compare(items) => self.compare(items).boxed(),
            Work::Verify(items) => self.verify(items).boxed(),
            Work::Copy(items) => self.copy(items).map_ok(nothing).boxed(),
            Work::History(items) => self.restore_histories(items).map_ok(nothing).boxed(),
            Work::Link(dir, names) => self.link(dir, names).boxed(),
            Work::Remove(items) => self.revisit(items, Pass::Removals).map_ok(nothing).boxed(),
            Work::Retry(items) => self.revisit(items, Pass::Retry).map_ok(nothing).boxed(),
        }
    }

    /// Walks the trees below entries that the main walk has left for later.
    async fn revisit(&self, items: Vec<Item>, pass: Pass) -> Result<()> {
        let options = MergeOptions {
            enters: |_| true,
            ..self
                .walk
                .clone()
                .expect("only a verb that lists defers entries")
        };
        let mut roots = VecDeque::with_capacity(items.len());
        let mut pairs = Vec::with_capacity(items.len());
        for Item {
            scope, mut pair, ..
        } in items
        {
            if self.is_incremental {
                pair.target = pair.base.take();
            }
            roots.push_back(scope);
            pairs.push(pair);
        }
        // Their directories must not be finished before what is below them.
        let _held = roots.clone();
        let walk = Box::new(MergeWalk::new(options, pairs));
        self.schedule(walk, roots, pass).await
    }
}

impl Queues<'_> {
    fn prepend(&mut self, work: Vec<Work>) {
        for work in work.into_iter().rev() {
            self.work.push_front(work);
        }
    }

    fn collect_ended(&mut self) {
        loop {
            let Some(mut dir) = self.ended.lock().pop_front() else {
                return;
            };
            let names = std::mem::take(&mut dir.state.get_mut().links.further_names);
            if !names.is_empty() {
                self.work
                    .push_front(Work::Link(dir.open(&self.ended), names));
                continue;
            }
            if dir.is_skipped() {
                continue;
            }
            if dir.parent.as_ref().is_some_and(|it| it.is_closed()) {
                dir.state.get_mut().settings.drop_grants();
            }
            // Its parent can follow it in the same batch, unless that depends on its removal.
            if dir.pair.source_dir().is_some() {
                dir.parent = None;
            }
            self.unfinished.push(dir);
        }
    }
}
