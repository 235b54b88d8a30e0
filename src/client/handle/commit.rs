//! Turns the changes of a handle into a version, and tries again if the file has moved on.

use crate::api::error::{is_transient_or_offline, lacks_permission};
use crate::conn::retry::{Backoff, Retry};
use crate::handle::compaction::{Changes, fragmented, grows_by_a_step, uncoded_tail};
use crate::handle::content::Content;
use crate::handle::file::FileHandle;
use crate::handle::in_flight::{InFlight, Kind, Sent};
use crate::handle::plan::{Plan, Planner, alignment_for};
use crate::handle::rebase::{Follow, Refreshed};
use crate::handle::source::Holder;
use crate::lock::RangeLocks;
use crate::rpc::change::ChangeRequest;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::INLINE_BYTES_MAX;
use dfs_core::types::{DfsPath, ETag, FileInfo, Precondition};
use dfs_proto::{Body, LockToken, Op, PosixOptions, Proof, RequestContext, Target, Write};
use futures::future::BoxFuture;
use std::ops::Range;
use std::time::Duration;

/// Of the versions that one handle commits, one is kept for each such period.
const KEEP_ONE_EVERY: Duration = Duration::from_secs(3_600);
/// The commit of every such version of a file compacts it. Counting versions instead of commits
/// also covers a file that is opened for each append.
const COMPACT_EVERY: u64 = 32;

/// How one attempt differs from the plain one.
#[derive(Clone, Default)]
struct Attempt {
    /// See [`Planner::compacted`].
    compacted: Vec<Range<u64>>,
    /// See [`Planner::edits`].
    as_one_edit: bool,
}

impl FileHandle {
    /// Makes the changes the file's next version, atomically and durably, and returns its ETag. The
    /// handle stays open on that version. Without changes, nothing is sent; changes of attributes
    /// alone make no version.
    ///
    /// # Errors
    /// `conflict` if the file is no longer at the handle's version, `not_found` if its name is
    /// gone, `exists` if a new file's name is taken. With
    /// [`HandleOptions::posix`](crate::HandleOptions::posix), a conflict is
    /// `Reason::VersionMismatch`, and a file that is not at its path `Reason::StalePath`.
    ///
    /// After any error the handle still has all its content, which
    /// [`commit_as`](FileHandle::commit_as) can save. The exception is what was spilled: it is
    /// stored in the file's directory, and is lost once that is purged.
    ///
    /// A commit that may have happened is repeated in the background for up to 20 minutes, even if
    /// its future or the handle is dropped. The handle's next change or commit waits for that. If
    /// the outcome stays unknown, the next commit is a conflict rather than being applied twice.
    pub async fn commit(&mut self) -> Result<ETag> {
        self.commit_with(Vec::new()).await
    }

    /// Like [`commit`](FileHandle::commit), but only while the shard still has the lease of these
    /// advisory locks. A writer that was frozen past its lease thus cannot commit into the
    /// transaction of the next holder. If they hold no range, it is an ordinary commit.
    ///
    /// # Errors
    /// Also `locked` if the lease is lost.
    pub async fn commit_under(&mut self, locks: &RangeLocks) -> Result<ETag> {
        self.commit_with(Vec::from_iter(locks.token())).await
    }

    /// Like [`commit_under`](FileHandle::commit_under), for the tokens of several owners of advisory
    /// locks on the file.
    pub async fn commit_with(&mut self, mut tokens: Vec<LockToken>) -> Result<ETag> {
        self.settle().await?;
        // A token covers only its path, and the locks may not know of a rename yet.
        for token in &mut tokens {
            token.path.clone_from(&self.path);
        }
        if self.is_dirty() {
            let committed = self.commit_changes(&tokens).await;
            committed.map_err(|error| error.at(&self.path))?;
        }
        Ok(self.etag().expect("a file that does not exist is dirty"))
    }

    /// Saves the handle's entire content as a new file with the staged attributes, and continues on
    /// that file. Only dirty bytes are transferred.
    ///
    /// # Errors
    /// `exists` if the name is taken. After any error the handle is as it was.
    pub async fn commit_as(&mut self, path: &DfsPath) -> Result<ETag> {
        let was_elsewhere = *self.path != *path;
        self.settle().await?;
        // An earlier call may have succeeded in the background.
        if !was_elsewhere || *self.path != *path {
            let saved = self.commit_copy(path).await;
            saved.map_err(|error| error.at(path))?;
        }
        Ok(self.etag().expect("the copy exists"))
    }

    /// Keeps the version that the handle has last committed in the file's history. With
    /// [`HandleOptions::posix`](crate::HandleOptions::posix), the next commit would discard it.
    pub fn keep_last_commit(&mut self) {
        self.own = None;
    }

    fn commit_copy<'a>(&'a mut self, path: &'a DfsPath) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.finish_spills().await?;
            let place = self.place.at(path);
            let planner = Planner {
                place: &place,
                ..self.planner(&[])
            };
            let plan = planner.whole().await?;
            self.start_write(plan, Kind::Copy(place), &[]);
            self.await_outcome().await?;
            self.read_from_version().await;
            Ok(())
        })
    }

    fn commit_changes<'a>(&'a mut self, tokens: &'a [LockToken]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.finish_spills().await?;
            let is_due = self.is_compaction_due();
            let mut attempt = Attempt::default();
            if is_due {
                attempt.compacted = Box::pin(self.find_fragments()).await?;
            }
            match Box::pin(self.find_uncoded_tail()).await {
                Err(error) if is_transient_or_offline(&error) => return Err(error),
                tail => attempt.compacted.extend(tail.unwrap_or_default()),
            }
            let moves = match Box::pin(self.find_moves()).await {
                Err(error) if is_transient_or_offline(&error) => return Err(error),
                // The commit needs none of this, or meets the same error itself.
                moves => moves.unwrap_or_default(),
            };
            let mut has_moves = !moves.is_empty();
            attempt.compacted.extend(moves);
            let base_holes = self.info.as_ref().map_or(0, FileInfo::hole_bytes);
            let counts_holes = self.content.may_have_more_holes(base_holes);
            let known_holes = self.hole_bytes();
            let mut retry = Retry::within(self.place.client.rpc.timeout());
            while let Err(error) = self.attempt(&attempt, tokens).await {
                let is_outdated = matches!(
                    error.reason,
                    Some(Reason::VersionMismatch { .. } | Reason::VersionExpired)
                );
                let is_too_costly =
                    error.is(Reason::TooManyExtents) || error.is(Reason::OverBudget);
                // The owners of the moved bytes may be the only nodes that are down.
                let had_moves = std::mem::take(&mut has_moves);
                if error.may_have_happened || is_transient_or_offline(&error) && !had_moves {
                    return Err(error);
                } else if !attempt.compacted.is_empty() {
                    attempt.compacted.clear();
                } else if is_too_costly && !attempt.as_one_edit {
                    attempt.as_one_edit = true;
                } else if is_outdated && self.options.posix {
                    Box::pin(self.rebase_after(error, &mut retry)).await?;
                } else {
                    return Err(error);
                }
            }
            // An append behind another client's version loses the count.
            let counts_holes = counts_holes || self.hole_bytes() < known_holes;
            if is_due || counts_holes || !self.options.posix || !self.content.has_small_base() {
                Box::pin(self.read_from_version()).await;
            }
            Ok(())
        })
    }

    /// Waits for the buffers that are being spilled, so that their bytes are not sent twice.
    async fn finish_spills(&mut self) -> Result<()> {
        self.filling.end();
        let buffers = self.content.dirty_buffers();
        let spills: Vec<_> = buffers.iter().filter_map(|it| it.spilling()).collect();
        for spilling in spills {
            match spilling.wait().await {
                Err(error) if is_transient_or_offline(&error) => return Err(error),
                // After any other error the bytes are still in memory, and the commit sends them.
                _ => {}
            }
        }
        Ok(())
    }

    fn is_compaction_due(&self) -> bool {
        let is_next = |base: ETag| base.version.next().0.is_multiple_of(COMPACT_EVERY);
        self.options.posix && self.content.is_changed() && self.etag().is_some_and(is_next)
    }

    /// Returns the bytes to compact. Only a lost cluster is an error: the commit needs none of this.
    async fn find_fragments(&mut self) -> Result<Vec<Range<u64>>> {
        // Otherwise appenders that take turns would never have the newest version.
        let refreshed = self.refresh(Follow::SameGeneration).await;
        let found = match (refreshed, &self.version) {
            (Ok(Refreshed::Kept), _) | (Ok(_), None) => Ok(Vec::new()),
            (Ok(_), Some(base)) => fragmented(&self.content, base).await,
            (Err(error), _) => Err(error),
        };
        match found {
            Err(error) if !is_transient_or_offline(&error) => {
                tracing::debug!(%error, "cannot compact a file");
                Ok(Vec::new())
            }
            found => found,
        }
    }

    /// Returns the bytes to store again with the appended ones, so that both are erasure coded.
    async fn find_uncoded_tail(&self) -> Result<Option<Range<u64>>> {
        let is_due = self.options.posix && grows_by_a_step(&self.content);
        let Some(base) = self.version.as_ref().filter(|_| is_due) else {
            return Ok(None);
        };
        let dir = self.place.path().parent().unwrap_or_else(DfsPath::root);
        let policies = &self.place.spools.uploader.policies;
        let settings = policies.settings_in(&self.place.client, &dir).await?;
        if !settings
            .redundancy_of(settings.chunk_bytes as u32)
            .is_erasure_coded()
        {
            return Ok(None);
        }
        uncoded_tail(&self.content, base, &settings).await
    }

    /// Returns the bytes to move out of mostly dead chunks. From now on the handle reads its base from
    /// one version, so that it fetches no extent twice and pins no discarded version.
    async fn find_moves(&mut self) -> Result<Vec<Range<u64>>> {
        let edits_base = self.options.posix && self.content.edits_base() && !self.is_at_hand();
        let Some(base) = self.version.clone().filter(|_| edits_base) else {
            return Ok(Vec::new());
        };
        let reader = base.reader().await?;
        base.inherit_extents();
        let base_size = self.content.base_size();
        self.content.replace_base(Content::of(&base, base_size));
        let mut replaced = self.planner(&[]).changed_ranges(&base).await?;
        if let Some(last) = replaced.last_mut()
            && self.content.kept() < base_size
        {
            last.end = last.end.max(base_size);
        }
        let changes = Changes {
            content: &self.content,
            base: &reader.version,
            replaced,
        };
        self.candidates.find_moves(&changes).await
    }

    /// Returns whether the file is small, and the handle has written all of it. Edits of such a file
    /// would need a Resolve, and lose its hash.
    fn is_at_hand(&self) -> bool {
        self.size() <= INLINE_BYTES_MAX && self.content.base_versions().is_empty()
    }

    /// Moves the changes onto the newest version, after `error` has shown that there is one.
    async fn rebase_after(&mut self, error: Error, retry: &mut Retry) -> Result<()> {
        let rng = self.place.client.env().rng.clone();
        let contended = Error::unavailable("other writers keep changing the file");
        let contended = contended.hint("let the writers take turns with a lock");
        retry.pause(&*rng, contended, Backoff::Immediate).await?;
        match self.refresh(Follow::SameGeneration).await {
            Ok(Refreshed::Moved) => Ok(()),
            Err(cause) if !lacks_permission(&cause) => Err(cause),
            _ => Err(error),
        }
    }

    /// Sends one request, and records it if it succeeds.
    async fn attempt(&mut self, attempt: &Attempt, tokens: &[LockToken]) -> Result<()> {
        match self.etag().filter(|_| !self.content.is_changed()) {
            // A rebase may have found that the file has the new size already.
            Some(_) if !self.is_dirty() => {}
            Some(base) => {
                let op = Op::SetAttrs {
                    path: self.place.path(),
                    precondition: Precondition::Is(base.id),
                    attrs: self.attrs.clone(),
                    posix: None,
                };
                let options = PosixOptions::default();
                self.start(op, options, Vec::new(), Vec::new(), Kind::Attrs, tokens);
            }
            None => {
                let (mut plan, kind) = self.plan(attempt).await?;
                let _memory = plan.memory.take();
                let edits = self.version.clone().zip(plan.edited.take());
                self.start_write(plan, kind, tokens);
                self.await_outcome().await?;
                if let (Some(version), Some((base, edited))) = (&self.version, edits) {
                    version.set_predecessor(&base, edited);
                }
                return Ok(());
            }
        }
        self.await_outcome().await
    }

    async fn plan(&self, attempt: &Attempt) -> Result<(Plan, Kind)> {
        let content = &self.content;
        let planner = self.planner(&attempt.compacted);
        let posix = self.options.posix;
        let Some(base) = self.version.as_ref().filter(|_| !content.is_replaced()) else {
            return Ok((planner.whole().await?, Kind::Content));
        };
        // An append that may have happened must not be sent again without a condition.
        if posix && content.is_only_appended() && attempt.compacted.is_empty() && !self.is_in_doubt
        {
            return Ok((planner.append().await?, Kind::Append));
        }
        // The cluster may store an inline base as a chunk, which an edit could cut anywhere: a queued
        // write is resolved as it was embedded.
        let plan = if posix && (content.kept() == 0 || self.is_at_hand() || base.is_inline()) {
            planner.whole().await?
        } else {
            planner.edits(base, attempt.as_one_edit).await?
        };
        Ok((plan, Kind::Content))
    }

    fn planner<'a>(&'a self, compacted: &'a [Range<u64>]) -> Planner<'a> {
        Planner {
            content: &self.content,
            place: &self.place,
            budget: &self.options.dirty,
            compacted,
            align_bytes: alignment_for(self.version.as_deref()),
        }
    }

    fn start_write(&mut self, plan: Plan, kind: Kind, tokens: &[LockToken]) {
        let (place, precondition) = match (&kind, self.etag()) {
            (Kind::Copy(place), _) => (place, Precondition::Absent),
            (_, None) => (&self.place, Precondition::Absent),
            (Kind::Append, Some(base)) => (&self.place, Precondition::Is(base.id)),
            (_, Some(base)) => (&self.place, Precondition::Matches(base)),
        };
        let creates = precondition == Precondition::Absent;
        let now = place.client.env().clock.now();
        let is_recent =
            |(_, kept_at): &(ETag, Duration)| now.saturating_sub(*kept_at) < KEEP_ONE_EVERY;
        let own = self.own.filter(|own| !creates && is_recent(own));
        let is_whole = matches!(plan.body, Body::Replace { .. });
        let options = PosixOptions {
            dir: self.parent.filter(|_| creates),
            keeps_generation: is_whole && !creates && !self.content.is_replaced(),
            discards: own.map(|(etag, _)| etag),
            ..PosixOptions::default()
        };
        let op = Op::Write(Box::new(Write {
            target: Target::Path(place.path()),
            precondition,
            attrs: self.attrs.clone(),
            body: plan.body,
            skip_if_equal: false,
            posix: None,
        }));
        self.start(op, options, plan.proofs, plan.holders, kind, tokens);
    }

    fn start(
        &mut self,
        op: Op,
        options: PosixOptions,
        proofs: Vec<Proof>,
        holders: Vec<Holder>,
        kind: Kind,
        tokens: &[LockToken],
    ) {
        let sent = Sent {
            kind,
            attrs: self.attrs.clone(),
            discards: options.discards.is_some(),
        };
        let op = if self.options.posix {
            op.posix(options)
        } else {
            op
        };
        let change = ChangeRequest {
            proofs,
            ack: self.options.ack,
            ..ChangeRequest::new(vec![op])
        };
        let client = &self.place.client;
        let tokens = client.lock_tokens().iter().chain(tokens).cloned();
        let mut client = client.with_lock_tokens(tokens);
        if let Some(role) = self.role {
            client.rpc.set_context(RequestContext { role, facts: None });
        }
        self.in_flight = Some(InFlight::start(client, change, holders, sent));
    }
}
