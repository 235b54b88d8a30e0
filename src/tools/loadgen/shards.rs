//! The `shards` workload: splits, cross-shard renames and cross-shard batches. Requires
//! administrator rights.

use crate::measure::{PhaseLimits, run as measure};
use crate::options::BenchOptions;
use crate::work_dirs::subdirectory;
use bytes::Bytes;
use dfs_client::{BatchContent, BatchOp, Client, NoProgress, OpIds, Overwrite, PutOptions, admin};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Name, Replacement};
use dfs_env::Env;
use dfs_json::admin::Measurement;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// Number of shards used by the rename and batch phases.
const SHARDS: usize = 8;
/// Number of shards written concurrently in the comparison with a single shard.
const ACTIVE_SHARDS: usize = 16;
/// Default number of files in the large directory. Also caps the files created for the file-rename
/// phases.
const FILES: u64 = 20_000;
const CLIENTS: usize = 64;
/// Number of file renames, and of batches, issued by a single client.
const SINGLE_CLIENT_RENAMES: u64 = 200;
const BATCHES: u64 = 20;
/// Creates per batch.
const BATCH: usize = 1_000;
/// Entries, including itself, of a directory small enough to be renamed across shards in one step.
const SMALL_DIR: u64 = 1_000;
/// Renames per directory-rename phase.
const DIR_RENAMES: u64 = 20;
/// Default duration of the comparison between creates in one shard and in many.
const CREATES_DURATION: Duration = Duration::from_secs(5);
/// Number of rounds into which that duration is divided.
const ROUNDS: u32 = 5;

/// State shared by all phases.
#[derive(Clone)]
struct Bench {
    env: Env,
    client: Client,
    top: DfsPath,
    clients: usize,
}

pub(crate) async fn run(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    top: &DfsPath,
) -> Result<Vec<Measurement>> {
    let bench = Bench {
        env: env.clone(),
        client: client.clone(),
        top: top.clone(),
        clients: options.clients.unwrap_or(CLIENTS).max(1),
    };
    let files = options.files.unwrap_or(FILES);
    let mut measured = Vec::new();
    let shards: Vec<DfsPath> = bench.create_shards("s", SHARDS).await?;
    measured.extend(
        bench
            .measure_file_renames(&shards, files.min(FILES))
            .await?,
    );
    measured.extend(bench.measure_dir_renames(&shards, files).await?);
    measured.extend(bench.measure_batches(&shards).await?);
    let duration = options.duration.unwrap_or(CREATES_DURATION);
    measured.extend(
        bench
            .compare_creates(duration, options.size.unwrap_or(0))
            .await?,
    );
    Ok(measured)
}

impl Bench {
    async fn split(&self, path: &DfsPath) -> Result<()> {
        let split = admin::SplitShard(path.clone());
        self.client.admin().call(split).await.map(drop)
    }

    /// Creates `count` directories and splits each off as a shard.
    async fn create_shards(&self, name: &str, count: usize) -> Result<Vec<DfsPath>> {
        let mut shards = Vec::new();
        for number in 0..count {
            let dir = subdirectory(&self.client, &self.top, &format!("{name}{number}")).await?;
            self.split(&dir).await?;
            shards.push(dir);
        }
        Ok(shards)
    }

    /// Creates empty files `DIR/fN`, spread over `dirs`.
    async fn fill(&self, dirs: &[DfsPath], count: u64) -> Result<()> {
        let limits = PhaseLimits {
            count,
            clients: self.clients,
            duration: None,
            bytes: 0,
        };
        self.create("fill", dirs, "f", limits).await.map(drop)
    }

    /// Creates files `DIR/PREFIXN` of the phase's size, spread over `dirs`.
    async fn create(
        &self,
        phase: &str,
        dirs: &[DfsPath],
        prefix: &str,
        limits: PhaseLimits,
    ) -> Result<Measurement> {
        let mut content = vec![0; limits.bytes as usize];
        self.env.rng.fill(&mut content);
        let options = PutOptions::default();
        let client = self.client.clone();
        let shared = Arc::new((dirs.to_vec(), prefix.to_owned(), options));
        let content = Bytes::from(content);
        let create = move |_: usize, number: u64| -> BoxFuture<'static, Result<()>> {
            let client = client.clone();
            let shared = shared.clone();
            let content = content.clone();
            Box::pin(async move {
                let (dirs, prefix, options) = &*shared;
                let path = numbered(&dirs[number as usize % dirs.len()], prefix, number)?;
                client
                    .files()
                    .put_bytes(content, &path, options)
                    .await
                    .map(drop)
            })
        };
        measure(&self.env, phase, limits, create).await
    }

    async fn mv(&self, from: &DfsPath, to: &DfsPath) -> Result<()> {
        let ids = OpIds::Automatic;
        let moved = self.client.fs().rename(from, to, Replacement::Never, &ids);
        moved.await.map(drop)
    }

    /// Renames each file into the next shard.
    async fn measure_file_renames(
        &self,
        shards: &[DfsPath],
        count: u64,
    ) -> Result<Vec<Measurement>> {
        self.fill(shards, count).await?;
        let mut measured = Vec::new();
        let mut moved = 0;
        for (phase, count, clients) in [
            (
                "mv a file, 1 client",
                SINGLE_CLIENT_RENAMES.min(count / 2),
                1,
            ),
            ("mv a file", count / 2, self.clients),
        ] {
            let bench = self.clone();
            let shards = Arc::new(shards.to_vec());
            let first = moved;
            let mv = move |_: usize, number: u64| -> BoxFuture<'static, Result<()>> {
                let bench = bench.clone();
                let shards = shards.clone();
                let number = first + number;
                Box::pin(async move {
                    let at = number as usize;
                    let from = numbered(&shards[at % shards.len()], "f", number)?;
                    let to = numbered(&shards[(at + 1) % shards.len()], "m", number)?;
                    bench.mv(&from, &to).await
                })
            };
            let limits = PhaseLimits {
                count,
                clients,
                duration: None,
                bytes: 0,
            };
            measured.push(measure(&self.env, phase, limits, mv).await?);
            moved += count;
        }
        Ok(measured)
    }

    /// Renames a directory back and forth between two parents.
    async fn rename_back_and_forth(
        &self,
        phase: &str,
        dir: &DfsPath,
        here: &DfsPath,
        there: &DfsPath,
    ) -> Result<Measurement> {
        let name = dir
            .name()
            .ok_or_else(|| Error::usage("the path has no name"))?;
        let paths = [here.join(&name)?, there.join(&name)?];
        let bench = self.clone();
        let paths = Arc::new(paths);
        let mv = move |_: usize, number: u64| -> BoxFuture<'static, Result<()>> {
            let bench = bench.clone();
            let paths = paths.clone();
            Box::pin(async move {
                let at = number as usize % 2;
                bench.mv(&paths[at], &paths[1 - at]).await
            })
        };
        let limits = PhaseLimits {
            count: DIR_RENAMES,
            clients: 1,
            duration: None,
            bytes: 0,
        };
        measure(&self.env, phase, limits, mv).await
    }

    async fn measure_dir_renames(
        &self,
        shards: &[DfsPath],
        files: u64,
    ) -> Result<Vec<Measurement>> {
        let [one, other, ..] = shards else {
            return Err(Error::usage("two shards are needed"));
        };
        let mut measured = Vec::new();
        let small = subdirectory(&self.client, one, "small").await?;
        self.fill(std::slice::from_ref(&small), SMALL_DIR - 1)
            .await?;
        let phase = "mv a directory of 1000";
        measured.push(
            self.rename_back_and_forth(phase, &small, one, other)
                .await?,
        );

        let large = subdirectory(&self.client, one, "large").await?;
        self.fill(std::slice::from_ref(&large), files).await?;
        let inside = subdirectory(&self.client, one, "inside").await?;
        let phase = format!("mv of {files} in a shard");
        measured.push(
            self.rename_back_and_forth(&phase, &large, one, &inside)
                .await?,
        );
        // The first rename splits the directory off as a shard, which must be reconciled before it
        // can move.
        let started = self.env.clock.now();
        let there = other.join(
            &large
                .name()
                .ok_or_else(|| Error::usage("the path has no name"))?,
        )?;
        self.mv(&large, &there).await?;
        let took = self.env.clock.now().saturating_sub(started);
        let phase = format!("mv of {files}, first time");
        measured.push(Measurement::new(&phase, 1, 0, 1, took));
        let phase = format!("mv of {files}, as a shard");
        measured.push(
            self.rename_back_and_forth(&phase, &there, other, one)
                .await?,
        );
        Ok(measured)
    }

    async fn measure_batches(&self, shards: &[DfsPath]) -> Result<Vec<Measurement>> {
        let mut measured = Vec::new();
        for dirs in [&shards[..1], shards] {
            let phase = format!("batch of {BATCH}, {} shards", dirs.len());
            let name = format!("b{}-", dirs.len());
            let bench = self.clone();
            let dirs = Arc::new(dirs.to_vec());
            let batch = move |_: usize, number: u64| -> BoxFuture<'static, Result<()>> {
                let bench = bench.clone();
                let dirs = dirs.clone();
                let name = name.clone();
                Box::pin(async move {
                    let create = |at: usize| {
                        let number = number * BATCH as u64 + at as u64;
                        Ok(BatchOp::Put {
                            to: numbered(&dirs[at % dirs.len()], &name, number)?,
                            content: BatchContent::Bytes(Bytes::new()),
                            mode: None,
                            overwrite: Overwrite::IfAbsent,
                        })
                    };
                    let ops: Vec<BatchOp> = (0..BATCH).map(create).collect::<Result<_>>()?;
                    let options = PutOptions::default();
                    let done = bench
                        .client
                        .fs()
                        .atomic_batch(&ops, &options, &NoProgress)
                        .await;
                    done.map(drop).map_err(|rejected| *rejected.error)
                })
            };
            let limits = PhaseLimits {
                count: BATCHES,
                clients: 1,
                duration: None,
                bytes: 0,
            };
            measured.push(measure(&self.env, &phase, limits, batch).await?);
        }
        Ok(measured)
    }

    /// Compares creates of `bytes`-sized files in directories that share one shard with creates in
    /// directories that have a shard each. The two cases alternate, so that changing host speed and
    /// database growth affect both equally. Returns the round with the median ratio.
    async fn compare_creates(&self, duration: Duration, bytes: u64) -> Result<[Measurement; 2]> {
        let one = self.create_shards("one", 1).await?.remove(0);
        let mut inside = Vec::new();
        for number in 0..ACTIVE_SHARDS {
            inside.push(subdirectory(&self.client, &one, &format!("d{number}")).await?);
        }
        let separate = self.create_shards("t", ACTIVE_SHARDS).await?;
        let limits = PhaseLimits {
            count: u64::MAX,
            clients: 2 * self.clients,
            duration: Some(duration / ROUNDS),
            bytes,
        };
        let phase = format!("creates, {ACTIVE_SHARDS} shards");
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            let prefix = format!("f{round}-");
            let in_one = self.create("creates, 1 shard", &inside, &prefix, limits);
            let in_many = self.create(&phase, &separate, &prefix, limits);
            rounds.push([in_one.await?, in_many.await?]);
        }
        let ratio = |[one, many]: &[Measurement; 2]| many.per_second / one.per_second;
        rounds.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        Ok(rounds.swap_remove(rounds.len() / 2))
    }
}

fn numbered(dir: &DfsPath, prefix: &str, number: u64) -> Result<DfsPath> {
    dir.join(&Name::parse(&format!("{prefix}{number:08}"))?)
}
