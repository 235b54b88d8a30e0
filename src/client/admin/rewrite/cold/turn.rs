//! One turn of a run: searches a directory from its stored position, rewrites the cold files in batches,
//! and stores how far it has come. It may be dropped at any time.

use crate::admin::rewrite::cold::host::ConverterHost;
use crate::admin::rewrite::cold::schedule::usable_bytes;
use crate::admin::rewrite::run::{RewriteOptions, TreeRewrite};
use crate::api::options::OpIds;
use crate::client::Client;
use crate::fs::find::{FindStep, Search};
use crate::transfer::progress::Progress;
use dfs_core::config::cluster::Setting;
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{DfsPath, FileInfo, Kind, ReadLevel};
use dfs_env::ScanThrottle;
use dfs_env::worker::Errors;
use dfs_proto::space::Detail;
use dfs_proto::{
    AdminStep, ColdDir, ConversionCounts, ConversionRecord, Effect, EntryInfo, Filter,
    FindPosition, FindRequest, HeldBySnapshot, Op, SizeTest, UncodedTest,
};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A turn takes no further batch after this time, so that a large tree does not starve the others.
const TURN_MAX: Duration = Duration::from_secs(10 * 60);
/// How often a turn stores its position. Another node repeats at most this much of the search.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a turn checks that the cluster can take it, and that it is still this node's.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Files that are rewritten at a time.
const BATCH_FILES_MAX: usize = 8;
/// Matches in a page of the search. With few, the search is not far ahead of the rewrites.
const PAGE_MATCHES_MAX: u32 = 64;
/// Bytes of all those files in memory: two chunks of the default size.
const WINDOW_BYTES: u64 = 32 * MIB;
/// Characters that a record stores of an error's path, and of its message.
const ERROR_CHARS_MAX: usize = 200;

/// What the turns of one node share.
pub(super) struct TurnContext<'a> {
    pub(super) host: &'a Arc<dyn ConverterHost>,
    pub(super) client: &'a Client,
    pub(super) errors: &'a Errors,
    /// What the node has done since its start.
    pub(super) totals: &'a Mutex<ConversionCounts>,
}

/// One turn with one directory.
pub(super) struct Turn<'a> {
    cx: &'a TurnContext<'a>,
    /// With the record as it is stored.
    dir: ColdDir,
    /// The record to store next. Its counts cover exactly what is before its position.
    record: ConversionRecord,
    /// The time of the last check, and the bytes that may be converted since.
    checked: Option<(Duration, u64)>,
}

/// The next matches of the search.
#[derive(Default)]
struct Batch {
    files: Vec<(DfsPath, FileInfo)>,
    /// Counts what needs no rewrite.
    counts: ConversionCounts,
    /// Where the search continues afterwards. `None`: it has ended.
    next: Option<FindPosition>,
}

/// Logs the errors of single files, and keeps the first.
struct Failures<'a> {
    errors: &'a Errors,
    first: Mutex<Option<String>>,
}

impl<'a> Turn<'a> {
    /// Continues the unfinished run of a directory, or else starts one.
    pub(super) fn new(cx: &'a TurnContext<'a>, dir: ColdDir) -> Turn<'a> {
        let mut record = dir.record.clone().unwrap_or_default();
        if record.position.is_none() {
            record.position = Some(String::new());
            record.counts = ConversionCounts::default();
            record.failure = None;
        }
        record.pause = None;
        Turn {
            cx,
            dir,
            record,
            checked: None,
        }
    }

    /// Takes the turn. A run that cannot go on stores the reason, and is continued later.
    ///
    /// # Errors
    /// The record cannot be stored.
    pub(super) async fn take(mut self) -> Result<()> {
        let ended = self.convert().boxed().await;
        // Its successor may be at work already, and would stop if the record changed.
        if !self.is_own() {
            return Ok(());
        }
        if let Err(error) = ended {
            let pause = Some(describe(&error));
            if self.dir.record.as_ref().is_none_or(|it| it.pause != pause) {
                tracing::warn!(dir = %self.dir.path, %error, "the conversion of cold files waits");
            }
            self.record.pause = pause;
        }
        self.save().await.map(drop)
    }

    /// Converts until the run is complete, the time is up, or the record is no longer this turn's.
    async fn convert(&mut self) -> Result<()> {
        let cx = self.cx;
        let clock = &cx.client.env().clock;
        let host = cx.host.clone();
        let throttle = ScanThrottle::new(clock.clone(), move || host.setting(Setting::ScanPause));
        let mut options = RewriteOptions::default();
        options.apply.window_bytes = WINDOW_BYTES;
        options.apply.bytes_per_second = Some(cx.host.setting(Setting::ConversionRate));
        let failures = Failures {
            errors: cx.errors,
            first: Mutex::default(),
        };
        let rewrite = TreeRewrite {
            uploader: options.uploader(cx.client),
            options: &options,
            progress: &failures,
            is_for_cold_files: true,
            report: Mutex::default(),
        };
        let mut search = self.search()?;
        let started = clock.now();
        let mut saved_at = started;
        while clock.now() < started + TURN_MAX && self.is_own() {
            let began = clock.now();
            let mut batch = self.next_batch(&mut search, &failures).await?;
            let rewritten = self.rewrite_batch(&mut batch, &rewrite).await;
            let report = std::mem::take(&mut *rewrite.report.lock());
            // After an error the batch is searched again, and only its converted files are gone.
            let mut counts = ConversionCounts {
                converted: report.rewritten,
                bytes: report.bytes,
                ..ConversionCounts::default()
            };
            if rewritten.is_ok() {
                counts.locked = report.skipped;
                counts.conflicts = report.conflicts;
                counts.failed = report.failed;
                counts.add(batch.counts);
                self.record.position = batch.next.as_ref().map(FindPosition::to_string);
            }
            self.count(counts, failures.first.lock().take());
            rewritten?;
            if batch.next.is_none() {
                break;
            }
            if clock.now() >= saved_at + SAVE_INTERVAL {
                if !self.save().await? {
                    break;
                }
                saved_at = clock.now();
            }
            throttle.pause(began).await;
        }
        Ok(())
    }

    /// Starts the search for the cold files that lack the code.
    fn search(&self) -> Result<Search> {
        let client = self.cx.client;
        let policy = self.dir.policy;
        let after = Duration::from_millis(policy.after_ms);
        let filter = Filter {
            kind: Some(Kind::File),
            size: Some(SizeTest::Above(
                policy.coded_bytes_min.saturating_sub(1).into(),
            )),
            ..Filter::by_age(client.env().clock.wall(), None, Some(after))
        };
        let from = self.record.position.as_deref().unwrap_or_default();
        let request = FindRequest {
            from: FindPosition::parse(from).unwrap_or_default(),
            attrs: true,
            limit: PAGE_MATCHES_MAX,
            uncoded: Some(UncodedTest {
                code: policy.code,
                bytes_min: policy.coded_bytes_min,
                policy_depth: self.dir.path.depth() as u32,
            }),
            ..FindRequest::new(self.dir.path.clone(), filter)
        };
        client.fs().find(request, ReadLevel::Linearizable)
    }

    /// Returns the matches up to the end of a page, or a full batch.
    async fn next_batch(&self, search: &mut Search, failures: &Failures<'_>) -> Result<Batch> {
        let mut batch = Batch::default();
        let scanned = search.scanned();
        while batch.next.is_none()
            && let Some(step) = search.try_next().await?
        {
            match step {
                FindStep::Progress(position) => batch.next = Some(position),
                FindStep::Failed(error) => {
                    batch.counts.failed += 1;
                    failures.failed(&error);
                }
                FindStep::Match(_, EntryInfo::Dir(_) | EntryInfo::Bare { .. }) => {}
                FindStep::Match(path, EntryInfo::File(file)) => {
                    if file.attrs.extensions.contains::<HeldBySnapshot>() {
                        batch.counts.in_snapshots += 1;
                        continue;
                    }
                    // A search from here would meet this file again, and pass it if it is converted.
                    if batch.files.len() + 1 == BATCH_FILES_MAX {
                        batch.next = Some(FindPosition::of(&path, &self.dir.path));
                    }
                    batch.files.push((path, file));
                }
            }
        }
        batch.counts.scanned = search.scanned() - scanned;
        Ok(batch)
    }

    /// Rewrites the files of a batch. Stops in the middle of a file once a check fails.
    async fn rewrite_batch(&mut self, batch: &mut Batch, rewrite: &TreeRewrite<'_>) -> Result<()> {
        if batch.files.is_empty() {
            return Ok(());
        }
        let mut usable_bytes = self.check().await?;
        let mut visits = Vec::new();
        for (path, file) in std::mem::take(&mut batch.files) {
            let bytes = file.size.saturating_sub(file.hole_bytes());
            if let Some(rest) = usable_bytes.checked_sub(bytes) {
                usable_bytes = rest;
                visits.push(rewrite.visit(path, file).boxed());
            } else {
                let bytes = human_size(bytes);
                let why = format!("its conversion needs more space than is free ({bytes})");
                batch.counts.failed += 1;
                rewrite
                    .progress
                    .failed(&Error::new(Code::NoSpace, why).at(&path));
            }
        }
        let visits = stream::iter(visits)
            .buffer_unordered(BATCH_FILES_MAX)
            .boxed();
        let checks = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                if let Err(error) = self.check().await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            done = visits.try_collect::<()>() => done,
            error = checks => Err(error),
        }
    }

    /// Returns how many bytes may be converted, or why none.
    async fn check(&mut self) -> Result<u64> {
        let client = self.cx.host.client().await?;
        let now = client.env().clock.now();
        if !self.is_own() {
            return Err(Error::unavailable("the run is no longer this node's"));
        }
        if let Some((_, bytes)) = self.checked.filter(|(at, _)| now < *at + CHECK_INTERVAL) {
            return Ok(bytes);
        }
        let report = client.admin().space(Detail::Capacity).await?;
        let bytes = usable_bytes(&report, self.dir.policy.code)?;
        self.checked = Some((now, bytes));
        Ok(bytes)
    }

    /// Returns whether this node still leads the directory's shard, and the policy still holds.
    fn is_own(&self) -> bool {
        let is_same = |it: &ColdDir| it.path == self.dir.path && it.policy == self.dir.policy;
        self.cx.host.cold_dirs().iter().any(is_same)
    }

    fn count(&mut self, counts: ConversionCounts, failure: Option<String>) {
        self.cx.totals.lock().add(counts);
        let record = &mut self.record;
        record.counts.add(counts);
        record.total_files = record.total_files.saturating_add(counts.converted);
        record.total_bytes = record.total_bytes.saturating_add(counts.bytes);
        record.failure = record.failure.take().or(failure);
    }

    /// Stores the record. Returns false if another node or a new policy has replaced the stored one.
    async fn save(&mut self) -> Result<bool> {
        let client = self.cx.host.client().await?;
        self.record.at = client.env().clock.wall();
        let step = AdminStep::RecordConversion {
            policy: self.dir.policy,
            old: self.dir.record.clone().map(Box::new),
            new: Box::new(self.record.clone()),
        };
        let op = Op::Administer {
            path: self.dir.path.clone(),
            step: Box::new(step),
        };
        let report = client.fs().change(op, &OpIds::Automatic).await?;
        let is_stored = report.done.effect != Effect::Unchanged;
        if is_stored {
            self.dir.record = Some(self.record.clone());
        }
        Ok(is_stored)
    }
}

impl Progress for Failures<'_> {
    fn failed(&self, error: &Error) {
        tracing::warn!(%error, "cannot convert a cold file");
        let text = describe(error);
        self.errors.record(&text);
        self.first.lock().get_or_insert(text);
    }
}

/// Returns an error as a record stores it. Any writer chooses its path, and terminals show it.
fn describe(error: &Error) -> String {
    let parts = error.path.as_deref().into_iter().chain([&*error.message]);
    let shorten = |text: &str| {
        let printable = text.chars().filter(|it| !it.is_control());
        String::from_iter(printable.take(ERROR_CHARS_MAX))
    };
    Vec::from_iter(parts.map(shorten)).join(": ")
}
