//! The `sharing` workload: locks, watches and read levels, each next to the plain creates or stats
//! with which it is compared.

use crate::measure::{PhaseLimits, percentiles_of, run as measure};
use crate::meta::{Files, SINGLE_CLIENT_CREATES, creates, stats};
use crate::options::BenchOptions;
use crate::work_dirs::subdirectory;
use dfs_client::{Client, LockOptions, Watch, WatchOptions};
use dfs_core::error::{Error, Result};
use dfs_core::limits::KIB;
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_env::Env;
use dfs_json::admin::Measurement;
use futures::future::{BoxFuture, try_join_all};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const FILES: u64 = 30_000;
const CLIENTS: usize = 64;
/// Watchers of a directory that does not change, and of the one in which files are created.
const IDLE_WATCHERS: usize = 1_000;
const READING_WATCHERS: usize = 10;
/// Time after which an idle watcher polls at its longest interval. It counts as a phase, so a
/// shorter time limit applies to it.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How long a watcher may take to see a change.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(1);

const LEVELS: [ReadLevel; 3] = [
    ReadLevel::Linearizable,
    ReadLevel::Follower,
    ReadLevel::Bounded(1_000),
];

struct Sharing<'a> {
    env: &'a Env,
    client: &'a Client,
    top: &'a DfsPath,
    /// The limits of a phase of concurrent creates.
    limits: PhaseLimits,
}

pub(crate) async fn run(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    top: &DfsPath,
) -> Result<Vec<Measurement>> {
    let limits = PhaseLimits {
        count: options.files.unwrap_or(FILES),
        clients: options.clients.unwrap_or(CLIENTS).max(1),
        duration: options.duration,
        bytes: options.size.unwrap_or(KIB),
    };
    let names_only = PhaseLimits { bytes: 0, ..limits };
    let single = PhaseLimits {
        count: SINGLE_CLIENT_CREATES.min(limits.count),
        clients: 1,
        ..limits
    };
    let bench = Sharing {
        env,
        client,
        top,
        limits,
    };
    let (_, files) = bench.files("single", 1).await?;
    let lone = measure(env, "create, 1 client", single, creates(files)).await?;
    let delays = bench.change_to_watcher(lone.count).await?;

    let (_, files) = bench.files("plain", limits.clients).await?;
    let created = measure(env, "create", limits, creates(files.clone())).await?;
    let count = created.count;
    let mut measured = vec![lone, delays, created];
    measured.extend(bench.watched_creates().await?);

    let (_, names) = bench.files("locks", limits.clients).await?;
    let locks = locks(client.clone(), names);
    measured.push(measure(env, "lock and unlock", names_only, locks).await?);
    for level in LEVELS {
        let phase = format!("stat, {}", level.name());
        let stats = stats(files.clone(), count, level);
        measured.push(measure(env, &phase, names_only, stats).await?);
    }
    Ok(measured)
}

impl Sharing<'_> {
    /// Creates the directory of a phase, with `dirs` directories in it.
    async fn files(&self, name: &str, dirs: usize) -> Result<(DfsPath, Arc<Files>)> {
        let dir = subdirectory(self.client, self.top, name).await?;
        let files = Files::new(self.env, self.client, &dir, dirs, self.limits.bytes).await?;
        Ok((dir, files))
    }

    async fn watches(&self, dir: &DfsPath, count: usize) -> Result<Vec<Watch>> {
        let mut watches = Vec::with_capacity(count);
        for _ in 0..count {
            let options = WatchOptions {
                from: None,
                recursive: true,
            };
            watches.push(self.client.fs().watch(dir, options).await?);
        }
        Ok(watches)
    }

    /// Times each of `count` creates from its acknowledgement to its event. An event that comes
    /// first counts as a microsecond.
    async fn change_to_watcher(&self, count: u64) -> Result<Measurement> {
        let (dir, files) = self.files("events", 1).await?;
        let mut watch = self.watches(&dir, 1).await?.remove(0);
        let create = creates(files);
        let clock = &self.env.clock;
        let started = clock.now();
        let mut delays = Vec::new();
        for number in 0..count {
            let seen = async { within_timeout(watch.next()).await.map(|_| clock.now()) };
            let acknowledged = async { create(0, number).await.map(|()| clock.now()) };
            let (seen, acknowledged) = tokio::try_join!(seen, acknowledged)?;
            delays.push(seen.saturating_sub(acknowledged));
        }
        let took = clock.now().saturating_sub(started);
        Ok(Measurement {
            latency: Some(percentiles_of(&delays)),
            ..Measurement::new("change to watcher", count, 0, 1, took)
        })
    }

    /// Measures creates while watchers wait and read, and then how far the readers are behind.
    async fn watched_creates(&self) -> Result<[Measurement; 2]> {
        let (dir, files) = self.files("watched", self.limits.clients).await?;
        let idle = subdirectory(self.client, self.top, "idle").await?;
        let mut watches = self.watches(&idle, IDLE_WATCHERS).await?;
        watches.extend(self.watches(&dir, READING_WATCHERS).await?);
        let events = AtomicU64::new(0);
        let watching = try_join_all(
            watches
                .into_iter()
                .map(|watch| count_events(watch, &events)),
        );
        let creating = async {
            sleep(self.limits.duration.unwrap_or(SETTLE_TIME).min(SETTLE_TIME)).await;
            let created = measure(self.env, "create, watched", self.limits, creates(files)).await?;
            let ended = self.env.clock.now();
            let expected = created.count * READING_WATCHERS as u64;
            let behind = expected.saturating_sub(events.load(Ordering::Relaxed));
            let caught_up = async {
                while events.load(Ordering::Relaxed) < expected {
                    sleep(CATCH_UP_POLL_INTERVAL).await;
                }
                Ok(())
            };
            within_timeout(caught_up).await?;
            let took = self.env.clock.now().saturating_sub(ended);
            let rest = Measurement::new("watchers catch up", behind, 0, READING_WATCHERS, took);
            Ok([created, rest])
        };
        tokio::select! {
            biased;
            measured = creating => measured,
            Err(error) = watching => Err(error),
        }
    }
}

/// Counts the events of a watch until it fails.
async fn count_events(mut watch: Watch, events: &AtomicU64) -> Result<()> {
    loop {
        watch.next().await?;
        events.fetch_add(1, Ordering::Relaxed);
    }
}

async fn within_timeout<T>(events: impl Future<Output = Result<T>>) -> Result<T> {
    let seconds = WATCH_TIMEOUT.as_secs();
    let late = |_| Error::failed(format!("a watcher did not see a change within {seconds} s"));
    timeout(WATCH_TIMEOUT, events).await.map_err(late)?
}

/// Locks a name that no other request uses, and unlocks it.
fn locks(
    client: Client,
    names: Arc<Files>,
) -> impl Fn(usize, u64) -> BoxFuture<'static, Result<()>> {
    move |_, number| {
        let client = client.clone();
        let path = names.path(number);
        Box::pin(async move {
            let lock = client
                .locks()
                .acquire(&path?, &LockOptions::default())
                .await?;
            lock.release().await
        })
    }
}
