//! One pass of a bucket's rules over its keys and uploads, in steps of bounded memory.

use super::action::Actions;
use super::claim;
use super::history::History;
use super::report::{Observer, Outcome, Report};
use dfs_client::AccessReason;
use dfs_client::access::lifecycle::{Lifecycle, Stage};
use dfs_client::types::{DfsPath, FileVersion};
use dfs_client::{Client, Code, Error, Reason, Result, ScanEntry, ScanPage, ScanRequest};
use dfs_client::{LifecycleInfo, LifecycleRecord, RequestContext, RequestedRole};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, stream};

/// The versions of one step, and so the most that are deleted after the rules were replaced.
const PAGE_ITEMS: u32 = 500;
/// The uploads of one step. Each step lists all uploads, because they have no order.
const UPLOADS_MAX: usize = 2_000;
/// Deletes in flight. They share requests.
const CONCURRENCY: usize = 64;
/// Shards deny every request of a run once its rules are deleted or suspended.
const NO_RULES: Reason = Reason::Access(AccessReason::NoLifecycleRules);

/// A pass over one bucket. It takes the rules and the time from the cluster, and never reads a clock.
pub struct Run {
    /// Reads the rules as the user who has started the run.
    starter: Client,
    actions: Actions,
    /// The prefixes that are not done, last first.
    scans: Vec<PrefixScan>,
    history: History,
    has_uploads: bool,
    report: Report,
    observer: Observer,
}

struct PrefixScan {
    request: ScanRequest,
    needs_history: bool,
    /// The last page has ended with this version of the key at the request's position.
    before: Option<FileVersion>,
}

impl Run {
    /// Reads the rules. The run may delete what both their author and the user of `client` may.
    /// A dry run only counts.
    ///
    /// # Errors
    /// `not_found` without rules; `denied` unless the user owns the bucket or is an administrator;
    /// `conflict` if a clock may be wrong, or the bucket has another owner or name than the rules.
    pub async fn start(client: &Client, bucket: &DfsPath, is_dry: bool) -> Result<Run> {
        let info = client.objects().lifecycle(bucket).await?;
        Run::of(client, bucket, info, is_dry).await
    }

    /// Like [`Run::start`], with rules that were just read.
    pub(super) async fn of(
        client: &Client,
        bucket: &DfsPath,
        info: LifecycleInfo,
        is_dry: bool,
    ) -> Result<Run> {
        let rules = Lifecycle::parse(&info.rules).map_err(|error| error.at(bucket))?;
        let is_versioned = client.versioning().state(bucket).await?.is_some();
        let scans = rules.prefixes().into_iter().rev().map(|prefix| PrefixScan {
            request: ScanRequest {
                limit: PAGE_ITEMS,
                ..ScanRequest::new(bucket, prefix, "", "")
            },
            needs_history: rules.needs_history(prefix, is_versioned),
            before: None,
        });
        Ok(Run {
            starter: client.clone(),
            scans: scans.collect(),
            history: History::default(),
            has_uploads: rules.aborts_uploads(),
            report: Report::default(),
            observer: Observer::default(),
            actions: Actions {
                client: client.with_context(RequestContext {
                    role: RequestedRole::Lifecycle,
                    facts: None,
                }),
                bucket: bucket.clone(),
                rules,
                info,
                is_dry,
            },
        })
    }

    /// Takes the next step. Returns false if there is none. The failure of a single delete is only
    /// added to the report.
    ///
    /// # Errors
    /// `conflict` if the rules have changed or a clock may be wrong; `unavailable`. The run ends then.
    pub fn step(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let result = self.take_step().await;
            if result.as_ref().is_err_and(|error| error.is(NO_RULES)) {
                // This names the cause.
                self.refresh().await?;
            }
            result.map(|()| self.has_uploads || !self.scans.is_empty())
        })
    }

    async fn take_step(&mut self) -> Result<()> {
        if self.has_uploads {
            self.abort_uploads().await?;
        } else if let Some(mut scan) = self.scans.pop() {
            let (page, before) = self.read_page(&scan).await?;
            let has_more = scan.advance(&page, before);
            self.scans.extend(has_more.then_some(scan));
            self.expire_page(page, before.is_some()).await?;
        }
        Ok(())
    }

    /// Returns what the steps so far have done.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Passes a line to `print` for everything that is due, such as `erase logs/a (version 2)`.
    pub fn describe_to(&mut self, print: fn(&str)) {
        self.observer = Observer(Some(print));
    }

    /// Call this after the last step. If an administrator's run had no error, it clears the failure that
    /// `dfs status` shows for the bucket.
    ///
    /// # Errors
    /// `unavailable`.
    pub async fn clear_failure(&self) -> Result<()> {
        let Actions {
            bucket,
            info,
            is_dry,
            ..
        } = &self.actions;
        let is_proof = !is_dry && self.report.failed == 0 && self.starter.who_am_i().admin;
        if is_proof && info.record.as_ref().is_some_and(|it| it.failure.is_some()) {
            let idle = LifecycleRecord {
                at: info.now,
                ..LifecycleRecord::default()
            };
            claim::save(&self.starter, bucket, info.record.clone(), idle).await?;
        }
        Ok(())
    }

    /// Returns the position before which all keys are done.
    pub(super) fn position(&self) -> &[u8] {
        self.scans.last().map_or(&[], |scan| &scan.request.from)
    }

    /// Skips the keys that an earlier run of the same rules has done.
    pub(super) fn skip_to(&mut self, position: &[u8]) {
        self.scans.retain_mut(|PrefixScan { request, .. }| {
            request.from = position.max(&request.from).to_vec();
            request.from.starts_with(request.prefix.as_bytes())
        });
    }

    /// Checks, between a listing and its deletes, that the bucket and its rules are still the same.
    async fn refresh(&mut self) -> Result<()> {
        let Actions { bucket, info, .. } = &mut self.actions;
        match self.starter.objects().lifecycle(bucket).await {
            Ok(new) if (new.bucket, &new.rules) == (info.bucket, &info.rules) => *info = new,
            Err(error) if error.code != Code::NotFound => return Err(error),
            _ => {
                let why = "the lifecycle rules have changed during the run";
                return Err(Error::new(Code::Conflict, why)
                    .at(bucket)
                    .hint("run them again"));
            }
        }
        Ok(())
    }

    /// Reads the next page. A directory that cannot be read fails any page that reaches it, so the
    /// pages shrink until it comes first. Then it is reported and skipped.
    async fn read_page(&mut self, scan: &PrefixScan) -> Result<(ScanPage, Option<FileVersion>)> {
        let objects = self.actions.client.objects();
        let mut request = scan.request.clone();
        loop {
            let error = match objects
                .scan_step(request.clone(), scan.needs_history, scan.before)
                .await
            {
                Err(error) if error.is(NO_RULES) => return Err(error),
                Err(error) if dfs_client::lacks_permission(&error) => error,
                result => return result,
            };
            request.limit /= 2;
            if request.limit == 0 {
                let path = error
                    .path
                    .as_deref()
                    .filter(|_| error.is(Reason::NoReadPermission));
                // `0` is the byte after `/`.
                let next = path
                    .and_then(|path| self.actions.key_of(path))
                    .map(|key| format!("{key}0").into_bytes());
                self.report.add(Err(error));
                return Ok((
                    ScanPage {
                        items: Vec::new(),
                        next,
                    },
                    None,
                ));
            }
        }
    }

    async fn expire_page(&mut self, page: ScanPage, is_key_open: bool) -> Result<()> {
        self.refresh().await?;
        let actions = &self.actions;
        let mut candidates = Vec::new();
        let mut dirs = Vec::new();
        for item in page.items {
            match item.entry {
                ScanEntry::Object { file, .. } => {
                    candidates.extend(self.history.push(item.key, file, true))
                }
                ScanEntry::Version { file, is_latest } => {
                    candidates.extend(self.history.push(item.key, file, is_latest))
                }
                ScanEntry::Marker(attrs) => {
                    let observe = self.observer.of(&|| item.key.clone());
                    dirs.push(
                        actions
                            .expire_dir(item.key, attrs)
                            .inspect_ok(observe)
                            .boxed(),
                    );
                }
                ScanEntry::CommonPrefix | ScanEntry::Subdir { .. } => {}
            }
        }
        if !is_key_open {
            candidates.extend(self.history.finish());
        }
        // Old versions go first: their deletes name the latest, which a suspended bucket replaces.
        let (old, latest): (Vec<_>, Vec<_>) = candidates
            .into_iter()
            .partition(|it| matches!(it.stage, Stage::Noncurrent(_)));
        for candidates in [old, latest] {
            let work = Vec::from_iter(candidates.into_iter().map(|it| {
                let observe = self
                    .observer
                    .of(&|| format!("{} (version {})", it.key, it.file.version));
                actions.expire(it).inspect_ok(observe).boxed()
            }));
            complete(work, &mut self.report).await?;
        }
        complete(dirs, &mut self.report).await
    }

    async fn abort_uploads(&mut self) -> Result<()> {
        let actions = &self.actions;
        let mut due = Vec::new();
        let visit = |upload| {
            if !actions.is_upload_due(&upload) {
                return;
            }
            let key = actions.key_of(upload.path.as_str()).unwrap_or_default();
            let observe = self.observer.of(&|| key.to_owned());
            if actions.is_dry {
                observe(&Outcome::Aborted);
                self.report.add(Ok(Outcome::Aborted));
            } else if due.len() < UPLOADS_MAX {
                due.push((upload, observe));
            }
        };
        actions
            .client
            .objects()
            .visit_multipart_uploads(&actions.bucket, visit)
            .await?;
        self.refresh().await?;
        let is_full = due.len() == UPLOADS_MAX;
        let aborted = self.report.aborted_uploads;
        let work = Vec::from_iter(
            due.into_iter()
                .map(|(it, observe)| self.actions.abort(it).inspect_ok(observe).boxed()),
        );
        complete(work, &mut self.report).await?;
        self.has_uploads = is_full && self.report.aborted_uploads > aborted;
        Ok(())
    }
}

impl PrefixScan {
    /// Moves behind a page. Returns whether more keys may follow.
    fn advance(&mut self, page: &ScanPage, before: Option<FileVersion>) -> bool {
        self.before = before;
        let Some(next) = &page.next else {
            return false;
        };
        let is_progress = *next > self.request.from || self.before.is_some();
        self.request.from.clone_from(next);
        is_progress && next.starts_with(self.request.prefix.as_bytes())
    }
}

/// Runs deletes concurrently. Stops if the cluster is unavailable, or each would wait for its timeout.
async fn complete(work: Vec<BoxFuture<'_, Result<Outcome>>>, report: &mut Report) -> Result<()> {
    let mut outcomes = stream::iter(work).buffer_unordered(CONCURRENCY).boxed();
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Err(error) if error.code == Code::Unavailable || error.is(NO_RULES) => {
                return Err(error);
            }
            outcome => report.add(outcome),
        }
    }
    Ok(())
}
