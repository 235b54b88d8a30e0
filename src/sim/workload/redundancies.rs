//! The redundancy workload: writes files that are large enough for an erasure code, changes the
//! policy of their directory, converts them while they are appended to, and reads them. In its runs
//! `/` has a random policy too, so that all other workloads use replica counts and compression.

use crate::harness::config::LARGE_CHUNK_BYTES;
use crate::nemesis::kind::FaultKind;
use crate::nemesis::schedule::Schedule;
use crate::workload::cross_shard_rename::path;
use crate::workload::edits::{random_bytes, reshard};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, HandleOptions, Input, NoProgress, OpIds, PutOptions, RewriteOptions};
use dfs_core::error::{Code, Result};
use dfs_core::limits::{FRAGMENT_BYTES_PREFERRED, GROUP_BYTES};
use dfs_core::types::{Compression, DfsPath, Policy, Redundancy};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

const DIR: &str = "/coded";
/// The workload runs in the seeds that are multiples of this.
const ONE_IN: u64 = 3;
/// The erasure codes appear twice as often as the replica counts.
const CHOICES: [&str; 12] = [
    "2+1", "2+1", "2+2", "2+2", "3+1", "3+1", "3+2", "3+2", "2x", "3x", "4x", "5x",
];
/// Steps of one client process, and files of one run. They are few, because large files are slow to
/// simulate.
const STEPS: usize = 10;
const FILES_MAX: usize = 4;
const PAUSE_MAX_MS: u64 = 1_500;

/// What a file whose creation was acknowledged must contain.
#[derive(Clone)]
struct ExpectedFile {
    path: DfsPath,
    bytes: Bytes,
    /// Less than the length of `bytes` while the outcome of the last append is unknown.
    acknowledged_len: usize,
}

/// The state of the workload. Clones share the files.
#[derive(Clone)]
pub struct Redundancies {
    /// Those that fit the cluster and survive the scheduled losses.
    choices: Vec<Redundancy>,
    files: Arc<Mutex<Vec<ExpectedFile>>>,
    recorder: Recorder,
}

impl Redundancies {
    /// Returns the workload of a run with this many initial nodes, if its seed has one.
    pub fn of(seed: u64, nodes: usize, schedule: &Schedule, recorder: &Recorder) -> Option<Self> {
        let losses = 1 + usize::from(schedule.has(FaultKind::DoubleLoss));
        let mut choices: Vec<Redundancy> = CHOICES
            .map(|text| text.parse().expect("it is valid"))
            .into();
        choices.retain(|choice| choice.width() <= nodes && choice.tolerance() >= losses);
        seed.is_multiple_of(ONE_IN).then(|| Redundancies {
            choices,
            files: Arc::default(),
            recorder: recorder.clone(),
        })
    }

    /// Returns how many nodes every chunk of the run can lose once it is fully stored.
    pub fn tolerance(&self) -> usize {
        let tolerances = self.choices.iter().map(|choice| choice.tolerance());
        tolerances.min().expect("three replicas always fit")
    }

    /// Sets the policies, and writes a file that exists before the first fault.
    pub async fn prepare(&self, client: &Client, seed: u64) -> Result<()> {
        let mut rng = StdRng::seed_from_u64(seed);
        create_dir(client, DIR, self.choices[0]).await?;
        self.change_policy(client, &mut rng, "/").await?;
        self.put(client, &mut rng).await
    }

    /// Runs the workload. Only one client may do so at a time.
    pub async fn work(self, number: usize, client: Client, is_sharded: bool, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..STEPS {
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..PAUSE_MAX_MS))).await;
            if self.recorder.is_stopping() {
                return;
            }
            let step = self.step(&client, &mut rng, is_sharded);
            if let Err(error) = self.recorder.in_flight_during(number, step).await
                && !self.recorder.is_excused(&error)
            {
                self.recorder
                    .violation(format!("the redundancy workload failed: {error}"));
            }
        }
    }

    async fn step(&self, client: &Client, rng: &mut StdRng, is_sharded: bool) -> Result<()> {
        let count = self.files.lock().len();
        let index = rng.random_range(0..count);
        match rng.random_range(0..8) {
            0..4 if count < FILES_MAX => self.put(client, rng).await,
            4 | 5 => {
                match self.change_policy(client, rng, DIR).await {
                    // The cluster has too few nodes until a wiped one is replaced.
                    Err(error) if error.code == Code::Conflict => {}
                    result => result?,
                }
                let (converted, appended) =
                    tokio::join!(self.convert(client), self.append(client, rng, index));
                converted.and(appended)
            }
            6 if is_sharded => {
                reshard(client, rng, &path(DIR)).await;
                Ok(())
            }
            _ => {
                let file = self.files.lock()[index].clone();
                let offset = rng.random_range(0..file.acknowledged_len);
                self.read(client, &file, offset).await
            }
        }
    }

    async fn change_policy(&self, client: &Client, rng: &mut StdRng, dir: &str) -> Result<()> {
        let policy = Policy {
            redundancy: Some(self.choices[rng.random_range(0..self.choices.len())]),
            compression: Some([Compression::Off, Compression::Zstd][rng.random_range(0..2)]),
            ..Policy::default()
        };
        set_policy(client, dir, policy).await
    }

    /// Writes a new file of one chunk. Half of the files are compressible.
    async fn put(&self, client: &Client, rng: &mut StdRng) -> Result<()> {
        let needed = self.choices[rng.random_range(0..self.choices.len())].needed();
        let len =
            needed.max(2) as u64 * FRAGMENT_BYTES_PREFERRED + rng.random_range(0..2 * GROUP_BYTES);
        let repeats = [1, 256][rng.random_range(0..2)];
        let bytes = Bytes::from(random_bytes(rng, len.div_ceil(repeats)).repeat(repeats as usize));
        let path = path(&format!("{DIR}/{}", rng.random::<u64>()));
        client
            .files()
            .put_bytes(bytes.clone(), &path, &PutOptions::default())
            .await?;
        self.files.lock().push(ExpectedFile {
            path,
            acknowledged_len: bytes.len(),
            bytes,
        });
        self.recorder.checked("large puts");
        Ok(())
    }

    async fn convert(&self, client: &Client) -> Result<()> {
        let report = client
            .files()
            .apply_policy(&path(DIR), &RewriteOptions::default(), &NoProgress)
            .await?;
        if report.rewritten > 0 {
            self.recorder.checked("conversions");
        }
        Ok(())
    }

    /// Appends to a file at a moment when a conversion may have read it, but not replaced it yet.
    async fn append(&self, client: &Client, rng: &mut StdRng, index: usize) -> Result<()> {
        let file = self.files.lock()[index].clone();
        if file.acknowledged_len < file.bytes.len() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..300))).await;
        let tail = random_bytes(rng, 2_000);
        let len = file.bytes.len() + tail.len();
        self.files.lock()[index].bytes = [&file.bytes[..], &tail[..]].concat().into();
        client
            .files()
            .append(
                Input::Bytes(tail),
                &file.path,
                &PutOptions::default(),
                &NoProgress,
            )
            .await?;
        self.files.lock()[index].acknowledged_len = len;
        Ok(())
    }

    /// Reads a file from `offset` to its end, and records a violation if it has other bytes.
    async fn read(&self, client: &Client, file: &ExpectedFile, offset: usize) -> Result<()> {
        let handle = client
            .files()
            .open(&file.path, &HandleOptions::default())
            .await?;
        let found = handle.read_at(offset as u64, file.bytes.len() + 1).await;
        handle.close().await;
        let found = found?;
        let ends = [file.acknowledged_len, file.bytes.len()];
        if ends.iter().all(|end| found[..] != file.bytes[offset..*end]) {
            self.recorder
                .violation(format!("{} has other bytes from {offset} on", file.path));
        }
        self.recorder.checked("large reads");
        Ok(())
    }

    /// Reads and compares all files.
    pub async fn read_all(&self, client: &Client) -> Result<()> {
        let files = self.files.lock().clone();
        for file in &files {
            self.read(client, file, 0).await?;
        }
        Ok(())
    }
}

/// Creates a directory whose chunks are large enough for an erasure code.
pub async fn create_dir(client: &Client, dir: &str, redundancy: Redundancy) -> Result<()> {
    client
        .fs()
        .mkdir(&path(dir), 0o755, true, &OpIds::Automatic)
        .await?;
    let policy = Policy {
        redundancy: Some(redundancy),
        chunk_bytes: Some(LARGE_CHUNK_BYTES),
        ..Policy::default()
    };
    set_policy(client, dir, policy).await
}

/// Sets these fields of a directory's policy, even if that lowers the tolerance.
pub async fn set_policy(client: &Client, dir: &str, policy: Policy) -> Result<()> {
    client
        .fs()
        .set_policy_allowing_lower_tolerance(&path(dir), policy, false, &OpIds::Automatic)
        .await
        .map(drop)
}
