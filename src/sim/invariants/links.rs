//! Invariant: what a shard has stored about its ancestors equals their records. It checks policies
//! and permissions by that copy alone.

use crate::harness::connector::Connector;
use crate::run::Run;
use dfs_client::Client;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Policy, ReadLevel};
use dfs_shard::schema::records::ParentLink;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Time for the last transactions to reach their participants.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(10);

pub fn check(run: &mut Run) {
    let end = run.cluster.world.now() + CONVERGENCE_TIMEOUT;
    loop {
        let problems = problems(run);
        if problems.is_empty() || run.cluster.world.now() >= end {
            return run.violations.extend(problems);
        }
        run.cluster.run_until(Duration::from_secs(1), |_| false);
    }
}

fn problems(run: &mut Run) -> Vec<String> {
    let links = match run.cluster.parent_links() {
        Ok(links) if links.is_empty() => return Vec::new(),
        Ok(links) => links,
        Err(error) => return vec![format!("cannot read the parent links: {error}")],
    };
    links.iter().for_each(|_| run.recorder.checked("links"));
    let done = Arc::new(Mutex::new(None));
    let result = done.clone();
    let task = move |connector: Connector| async move {
        let client = connector.connect().await;
        let mut problems = Vec::new();
        for (shard, link) in links {
            let problem = compare(&client, &link).await;
            let problem = problem.unwrap_or_else(|error| Some(error.to_string()));
            problems.extend(problem.map(|text| format!("the link of shard {shard}: {text}")));
        }
        *result.lock() = Some(problems);
    };
    run.cluster
        .start_client(run.hosts.reader_client(), TIMEOUT, task);
    run.cluster
        .run_until(CONVERGENCE_TIMEOUT, |_| done.lock().is_some());
    let problems = done.lock().take();
    problems.unwrap_or_else(|| vec!["checking the parent links took too long".to_owned()])
}

/// Returns the first difference between a link and the directories on its path.
async fn compare(client: &Client, link: &ParentLink) -> Result<Option<String>> {
    let mut dir = DfsPath::root();
    let level = ReadLevel::Linearizable;
    for step in &link.dirs {
        let info = client.fs().stat(&dir, level).await?;
        let own = client.fs().policies(&dir, level).await?.pop();
        let own = own.filter(|(at, _)| *at == dir);
        let policy = own.map_or(Policy::default(), |(_, policy)| policy);
        let actual = info.attrs().map(|attrs| (attrs.into(), policy));
        let copy = &step.within;
        if actual != Some((copy.permissions.clone(), copy.settings.policy)) {
            return Ok(Some(format!("{dir} has {actual:?}, not {copy:?}")));
        }
        if link.range_step() != Some(step) {
            dir = dir.join(&step.name)?;
        }
    }
    client.fs().stat(&dir, level).await.map(|_| None)
}
