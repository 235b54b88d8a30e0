//! Runs the tasks of a sync, `jobs` at a time.
//!
//! Waiting tasks form a stack. So they run depth first, and a listing is read further only when
//! nothing that came of its earlier names is waiting, which bounds the memory.

use crate::sync::run::{Run, Scope, Task, Work};
use dfs_core::error::Result;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;

impl Run<'_> {
    /// Runs these tasks, and all that they lead to. An error has ended the whole sync.
    pub(super) async fn run_tasks(&self, mut waiting: Vec<Task>) -> Result<()> {
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < self.options.jobs.max(1)
                && let Some(task) = waiting.pop()
            {
                running.push(self.start(task));
            }
            let Some((scope, result)) = running.next().await else {
                return Ok(());
            };
            match result {
                Ok(tasks) => waiting.extend(tasks.into_iter().rev()),
                Err(error) => self.fail(&scope, error)?,
            }
            if let Some(mut dir) = scope.and_then(Arc::into_inner) {
                let scope = dir.parent.take();
                let work = Work::Finish(Box::new(dir));
                waiting.push(Task { scope, work });
            }
        }
    }

    fn start(&self, Task { scope, work }: Task) -> BoxFuture<'_, (Scope, Result<Vec<Task>>)> {
        async move {
            let result = self.perform(&scope, work).await;
            (scope, result)
        }
        .boxed()
    }

    /// Returns the tasks that follow, in the order in which they should start.
    async fn perform(&self, scope: &Scope, work: Work) -> Result<Vec<Task>> {
        match work {
            Work::Enter(item) => self.enter(scope, *item).await,
            Work::List(mut listings) => {
                let names = listings.next_batch().await?;
                let mut next = vec![Work::Compare(names, listings.period).within(scope)];
                next.extend((!listings.has_ended()).then(|| Work::List(listings).within(scope)));
                Ok(next)
            }
            Work::Compare(names, period) => self.compare(scope, names, period).await,
            Work::Verify(items) => self.verify(scope, items).await,
            Work::Copy(items) => self.copy(scope, items).await.map(|()| Vec::new()),
            Work::Finish(dir) => self.finish(scope, *dir).await,
        }
    }
}
