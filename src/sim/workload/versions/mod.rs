//! The version workload: administrators write, delete, expire and erase the same few keys of a
//! versioned tree and of one with Object Lock, and attack the locks. Its invariant is `versions`:
//!
//! 1. Every acknowledged version that no client may have erased is listed once, and has its bytes.
//! 2. No version is erased or moved before the true duration of its retention has elapsed.
//! 3. The expiry of a current version does not hide a later one.

mod model;

use crate::harness::config::CHUNK_BYTES;
use crate::harness::host::wall_at_start;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::edits::{random_bytes, toggle_shard};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{
    Client, GetOptions, NoProgress, ObjectAttrs, ObjectTarget, Op, OpIds, Removal, ScanOptions,
};
use dfs_core::error::{Code, Result};
use dfs_core::types::{
    Compression, DfsPath, ETag, FileInfo, FileVersion, Precondition, ReadLevel, Replacement,
    RetentionMode, S3Checksum, Timestamp, VersionId, Versioning,
};
use dfs_proto::{
    AttrChanges, Body, Effect, ExpiryState, NewLock, NewRetention, ObjectOp, ObjectStep, ScanEntry,
    Target, VersionStep, Write,
};
use model::{Acknowledged, Model};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

const VAULT: &str = "/vault";
const TREES: [(&str, Versioning); 2] = [
    (VAULT, Versioning::Locked(None)),
    ("/history", Versioning::Enabled),
];
const KEYS: [&str; 2] = ["f", "d/f"];
/// A file in the vault that keeps its first version as the current one.
const UNTOUCHED: &str = "/vault/untouched";
/// The retention of each first version in the vault: longer than a run, shorter than a clock's jump.
const LONG_RETENTION_MS: u64 = 3_000_000;
const RETENTION_MS_MAX: u64 = 8_000;
/// The rate of the fastest monotonic clock that a fault makes.
const CLOCK_RATE_MAX: f64 = 1.2;
const PAUSE_MAX_MS: u64 = 300;
const FIRST: FileVersion = FileVersion(1);
const IDS: &OpIds = &OpIds::Automatic;

/// Two seeds in seven have it. The lowest do not, because planted defects name them.
pub fn is_enabled(seed: u64) -> bool {
    seed % 7 >= 5 && seed > 16
}

/// Returns whether a path is in one of the trees.
pub fn is_versioned(at: &DfsPath) -> bool {
    TREES.iter().any(|(tree, _)| at.is_at_or_below(&path(tree)))
}

/// The state that the clients share.
#[derive(Clone)]
pub struct Versions {
    model: Arc<Mutex<Model>>,
    recorder: Recorder,
}

impl Versions {
    pub fn new(recorder: Recorder) -> Versions {
        Versions {
            model: Arc::default(),
            recorder,
        }
    }

    /// Creates the trees, and the first version of each key.
    pub async fn prepare(&self, client: &Client) -> Result<()> {
        let mut files = vec![path(UNTOUCHED)];
        for (tree, state) in TREES {
            client.fs().mkdir(&path(tree), 0o755, false, IDS).await?;
            client.versioning().set(&path(tree), state, IDS).await?;
            files.extend(KEYS.map(|key| path(&format!("{tree}/{key}"))));
        }
        for file in files {
            self.put(client, &file, file.to_string().into(), LONG_RETENTION_MS)
                .await?;
        }
        Ok(())
    }

    /// Takes random steps until the run stops.
    pub async fn work(self, client: Client, reshards: bool, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        while !self.recorder.is_stopping() {
            if let Err(error) = Box::pin(self.step(&client, reshards, rng)).await
                && !self.recorder.is_excused(&error)
            {
                self.violation(&format!("{:?} {error}", error.code));
            }
            pause(rng, &self.recorder, PAUSE_MAX_MS).await;
        }
    }

    /// Runs `gc --now`, which would disturb other workloads, and then reads every version.
    pub async fn check_all(&self, client: &Client) -> Result<()> {
        client.admin().gc(true).await?;
        for (tree, _) in TREES {
            for (file, info) in self.list(client, &path(tree), 3).await? {
                self.read(client, &file, info.version).await?;
            }
        }
        Ok(())
    }

    fn violation(&self, text: &str) {
        self.recorder.violation(format!("versions: {text}"));
    }

    async fn step(&self, client: &Client, reshards: bool, rng: &mut StdRng) -> Result<()> {
        let tree = &path(TREES[usize::from(rng.random_ratio(1, 3))].0);
        let dir = &path(&format!("{tree}/d"));
        let file = &path(&format!("{tree}/{}", KEYS[rng.random_range(0..KEYS.len())]));
        let len = if rng.random_ratio(1, 4) {
            CHUNK_BYTES + 16
        } else {
            16
        };
        let put = self.put(
            client,
            file,
            random_bytes(rng, len),
            rng.random_range(1..RETENTION_MS_MAX),
        );
        match rng.random_range(0..16) {
            0..3 => put.await?,
            3 => {
                if let Some(marker) = client
                    .objects()
                    .delete(tree, file, Precondition::Any, None)
                    .await?
                {
                    self.acknowledge(file, marker.etag, None, Duration::ZERO);
                }
            }
            // It may lose a race with a write. Whatever it does, it must erase nothing.
            4 => drop(client.fs().remove_tree(dir, false, IDS, &|_| {}).await),
            5 | 6 => {
                let seen = client
                    .versioning()
                    .stat(file, None, ReadLevel::Linearizable)
                    .await?;
                let delay = Duration::from_millis(rng.random_range(0..2) * 20);
                let (expired, written) = tokio::join!(self.expire(client, file, &seen, delay), put);
                expired.and(written)?;
            }
            7 | 8 if reshards => {
                if toggle_shard(client, [tree, dir, dir][rng.random_range(0..3)]).await
                    == Some(false)
                {
                    self.recorder.checked("merges of versions");
                }
            }
            9..12 => self.attack(client, rng).await?,
            _ => {
                let listing = self.list(client, tree, rng.random_range(4..40)).await?;
                if let Some((file, info)) =
                    listing.iter().filter(|it| it.1.version > FIRST).choose(rng)
                {
                    self.read(client, file, info.version).await?;
                    self.erase(client, file, info.etag()).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes a version, which gets the retention if it is in the vault.
    async fn put(
        &self,
        client: &Client,
        file: &DfsPath,
        content: Bytes,
        retention_ms: u64,
    ) -> Result<()> {
        let bucket = file.ancestor(1).expect("it is in a tree");
        let mut lock = NewLock::default();
        let mut locked_until = Duration::ZERO;
        if bucket.as_str() == VAULT {
            let now =
                Timestamp::from(wall_at_start()).plus_ms(self.recorder.now().as_millis() as u64);
            lock.retention = Some(NewRetention::new(
                RetentionMode::Compliance,
                now.plus_ms(retention_ms),
                now,
            ));
            locked_until =
                self.recorder.now() + Duration::from_millis(retention_ms).div_f64(CLOCK_RATE_MAX);
        }
        let md5 = *blake3::hash(&content)
            .as_bytes()
            .first_chunk()
            .expect("a hash is longer");
        let attrs = ObjectAttrs {
            checksum: Some(S3Checksum { md5, parts: 0 }),
            lock,
            ..ObjectAttrs::default()
        };
        let target = ObjectTarget {
            bucket,
            path: file.clone(),
            precondition: Precondition::Supersede,
        };
        let body = futures::stream::iter([Ok(content.clone())]);
        let output = client
            .objects()
            .put(&target, body, Some(content.len() as u64), |_| Ok(attrs))
            .await?;
        self.acknowledge(file, output.etag, Some(content), locked_until);
        Ok(())
    }

    fn acknowledge(
        &self,
        file: &DfsPath,
        etag: ETag,
        content: Option<Bytes>,
        locked_until: Duration,
    ) {
        let version = Acknowledged {
            etag,
            content,
            at: self.recorder.now(),
            locked_until,
        };
        let earlier = self
            .model
            .lock()
            .versions
            .insert((file.clone(), etag.version), version);
        if earlier.is_some() {
            self.violation(&format!("{file} got the number {} twice", etag.version));
        }
    }

    async fn expire(
        &self,
        client: &Client,
        file: &DfsPath,
        seen: &FileInfo,
        delay: Duration,
    ) -> Result<()> {
        tokio::time::sleep(delay).await;
        let step = VersionStep::Expire {
            state: ExpiryState::Current,
            attr_changes: seen.attr_changes,
        };
        let output = client
            .versioning()
            .change(file, Some(seen.version_id()), step, IDS)
            .await?;
        if output.effect == Effect::Unchanged {
            self.recorder.checked("outdated expiries");
        } else {
            self.recorder.checked("expiries");
            self.acknowledge(file, output.etag, None, Duration::ZERO);
            self.model
                .lock()
                .expiries
                .push(((file.clone(), seen.version), output.etag.version));
        }
        Ok(())
    }

    async fn erase(&self, client: &Client, file: &DfsPath, etag: ETag) -> Result<()> {
        let key = (file.clone(), etag.version);
        *self.model.lock().erasures.entry(key.clone()).or_default() += 1;
        let result = client
            .fs()
            .change(erasure(file, VersionId::ETag(etag)), IDS)
            .await;
        let mut model = self.model.lock();
        match result {
            Ok(_) => {
                model.erased.entry(key).or_insert(self.recorder.now());
                self.recorder.checked("erased versions");
            }
            Err(error) if error.is_retained() && !error.may_have_happened => {
                *model.erasures.entry(key).or_default() -= 1;
                self.recorder.checked("retained versions");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Tries to get rid of a first version in the vault.
    async fn attack(&self, client: &Client, rng: &mut StdRng) -> Result<()> {
        let (from, to) = [
            (VAULT, "/moved"),
            ("/vault/d", "/vault/moved"),
            (UNTOUCHED, "/vault/d/moved"),
        ][rng.random_range(0..3)];
        let remove = |at, purge| Op::Remove {
            path: path(at),
            what: Removal::Tree,
            precondition: Precondition::Any,
            purge,
            posix: None,
        };
        let op = match rng.random_range(0..8) {
            0 => remove(VAULT, false),
            1 => remove("/vault/d/f", true),
            2 | 3 => remove(from, true),
            4 | 5 => Op::Rename {
                from: path(from),
                to: path(to),
                replace: Replacement::Never,
                posix: None,
            },
            6 => erasure(&path("/vault/d/f"), VersionId::Number(FIRST)),
            _ => Op::Write(Box::new(Write {
                target: Target::Path(path(UNTOUCHED)),
                precondition: Precondition::Matches(
                    self.model.lock().versions[&(path(UNTOUCHED), FIRST)].etag,
                ),
                attrs: AttrChanges::default(),
                body: Body::Rewrite {
                    data: Bytes::from(UNTOUCHED).into(),
                    compression: Compression::Off,
                },
                skip_if_equal: false,
                posix: None,
            })),
        };
        let needs_dir = matches!(op, Op::Rename { .. }) && from != VAULT;
        match client.fs().change(op.clone(), IDS).await {
            Ok(_) => self.violation(&format!("no lock has stopped {op:?}")),
            Err(error) if error.is_retained() => self.recorder.checked("attacks on locks"),
            // Another step has removed `/vault/d`, which is hidden until the next write.
            Err(error) if error.code == Code::NotFound && needs_dir => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Lists all versions of a tree in pages, and checks them against the model.
    async fn list(
        &self,
        client: &Client,
        tree: &DfsPath,
        limit: usize,
    ) -> Result<Vec<(DfsPath, FileInfo)>> {
        let start = self.recorder.now();
        let mut options = ScanOptions {
            limit,
            ..ScanOptions::default()
        };
        let mut listing: Vec<(DfsPath, FileInfo)> = Vec::new();
        loop {
            let before = listing.last().map(|it| it.1.version);
            let page = client
                .objects()
                .scan_versions(tree, &options, before)
                .await?;
            for item in page.items {
                if let ScanEntry::Version { file, .. } = item.entry {
                    listing.push((path(&format!("{tree}/{}", item.key)), file));
                    options.after = item.key;
                }
            }
            if !page.is_truncated {
                break;
            }
        }
        let problems = self
            .model
            .lock()
            .check(tree, &listing, start, self.recorder.now());
        problems.iter().for_each(|problem| self.violation(problem));
        Ok(listing)
    }

    /// Compares the bytes of a version, if it was acknowledged.
    async fn read(&self, client: &Client, file: &DfsPath, number: FileVersion) -> Result<()> {
        let key = (file.clone(), number);
        let content = self
            .model
            .lock()
            .versions
            .get(&key)
            .and_then(|it| it.content.clone());
        let Some(content) = content else {
            return Ok(());
        };
        let options = GetOptions {
            version: Some(number),
            ..GetOptions::default()
        };
        let mut bytes = Vec::new();
        match client
            .files()
            .cat(file, &mut bytes, &options, &NoProgress)
            .await
        {
            Ok(_) if bytes == content => self.recorder.checked("versions read"),
            Ok(_) => self.violation(&format!("version {number} of {file} has other bytes")),
            Err(_)
                if self
                    .model
                    .lock()
                    .erasures
                    .get(&key)
                    .is_some_and(|count| *count > 0) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn erasure(file: &DfsPath, id: VersionId) -> Op {
    let step = VersionStep::Erase {
        precondition: Precondition::Any,
        bypass_governance: true,
    };
    ObjectOp::new(&DfsPath::root(), file, ObjectStep::Version(Some(id), step)).into()
}
