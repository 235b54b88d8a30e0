//! Versioning and Object Lock: the setting of a tree, and the changes of single versions.

use crate::api::options::OpIds;
use crate::api::report::ChangeReport;
use crate::client::Versions;
use dfs_access::{Action, UnderPolicy};
use dfs_core::error::{Error, Reason, Result, VersioningReason};
use dfs_core::limits::RETENTION_MS_MAX;
use dfs_core::types::{
    DfsPath, FileInfo, FileVersion, Policy, Precondition, ReadLevel, RetentionMode, RouteKey,
    Timestamp, VersionId, Versioning,
};
use dfs_proto::call::client as call;
use dfs_proto::{AccessFor, Effect, NewRetention, ObjectOp, ObjectStep, Op, OpOutput, VersionStep};
use serde::Serialize;

/// When a retention ends, as the user has stated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum RetentionEnd {
    /// This many milliseconds from now.
    AfterMs(u64),
    /// At this time.
    At(Timestamp),
}

impl RetentionEnd {
    /// Returns the retention that starts `now`.
    ///
    /// # Errors
    /// `usage` unless it ends in the future, within 100 years.
    pub fn starting(self, mode: RetentionMode, now: Timestamp) -> Result<NewRetention> {
        let until = match self {
            RetentionEnd::AfterMs(ms) => now.plus_ms(ms),
            RetentionEnd::At(until) => until,
        };
        let new = NewRetention::new(mode, until, now);
        if !(1..=RETENTION_MS_MAX).contains(&new.duration_ms) {
            return Err(Reason::from(VersioningReason::InvalidRetention).into());
        }
        Ok(new)
    }
}

impl Versions<'_> {
    /// Returns the state that is in effect in a directory; `None`: it is not versioned. Fails like
    /// [`Fs::stat`](crate::Fs::stat).
    pub async fn state(self, dir: &DfsPath) -> Result<Option<Versioning>> {
        let policies = self
            .client
            .fs()
            .policies(dir, ReadLevel::Linearizable)
            .await?;
        Ok(Policy::inherited(policies.into_iter().map(|(_, own)| own)).versioning)
    }

    /// Sets the state of a directory and everything below it. With Object Lock, `Enabled` changes
    /// nothing.
    ///
    /// # Errors
    /// `denied` unless the user owns the directory and, for `Locked`, is in the group `object-lock`.
    /// `conflict` if an ancestor's setting or Object Lock forbids it.
    pub async fn set(self, dir: &DfsPath, state: Versioning, ids: &OpIds) -> Result<ChangeReport> {
        let set = Policy {
            versioning: Some(state),
            ..Policy::default()
        };
        self.client.fs().set_policy(dir, set, false, ids).await
    }

    /// Like [`stat`](Self::stat), but fails with `denied` where that would leave out a retention or a legal
    /// hold that the user may not read.
    pub async fn stat_with_locks(
        self,
        path: &DfsPath,
        id: Option<VersionId>,
        level: ReadLevel,
    ) -> Result<FileInfo> {
        let file = self.stat(path, id, level).await?;
        if file.attrs.extensions.contains::<UnderPolicy>() {
            let actions = [Action::ReadRetention, Action::ReadLegalHold];
            let report = self
                .client
                .fs()
                .access(path, &actions, AccessFor::Caller)
                .await?;
            report.ensure_allowed(path)?;
        }
        Ok(file)
    }

    /// Returns one version or delete marker of a name; `None`: the latest.
    ///
    /// # Errors
    /// As [`Fs::versions`](crate::Fs::versions); [`Reason::NoSuchVersion`]; `usage` below `.snap`.
    pub async fn stat(
        self,
        path: &DfsPath,
        version: Option<VersionId>,
        level: ReadLevel,
    ) -> Result<FileInfo> {
        let request = |path| call::StatVersion { path, version };
        self.client
            .fs()
            .read_at(path, RouteKey::entry(path), level, request)
            .await
    }

    /// Changes one version or delete marker; `None`: the latest. Concurrent calls with automatic ids
    /// share a request. Fails like [`Fs::change`](crate::Fs::change).
    pub async fn change(
        self,
        path: &DfsPath,
        version: Option<VersionId>,
        step: VersionStep,
        ids: &OpIds,
    ) -> Result<OpOutput> {
        if *ids != OpIds::Automatic {
            return Ok(Box::pin(self.send(path, version, step, None, ids))
                .await?
                .done);
        }
        self.rpc
            .change_shared(version_op(path, version, step))
            .await
    }

    /// Erases one version or delete marker for good. `precondition` is checked against that version.
    ///
    /// # Errors
    /// `not_found` if there is none; one that [is retained](Error::is_retained) if it is locked.
    /// Otherwise as [`Fs::change`](crate::Fs::change).
    pub async fn erase(
        self,
        path: &DfsPath,
        version: FileVersion,
        precondition: Precondition,
        bypass_governance: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let step = VersionStep::Erase {
            precondition,
            bypass_governance,
        };
        let report = self
            .send(path, Some(VersionId::Number(version)), step, None, ids)
            .await?;
        if report.done.effect == Effect::Unchanged {
            let error = Error::not_found(format!("there is no version {version}")).at(path);
            return Err(error.hint("`dfs versions` shows those that are kept"));
        }
        Ok(report)
    }

    /// Sets, extends or, with `None`, removes the retention of a version. A call that is repeated
    /// under its id gets the first result.
    ///
    /// # Errors
    /// As [`RetentionEnd::starting`]; one that [is retained](Error::is_retained) if it would weaken
    /// an active retention. Otherwise as [`Fs::change`](crate::Fs::change).
    pub async fn set_retention(
        self,
        path: &DfsPath,
        version: Option<VersionId>,
        wanted: Option<(RetentionMode, RetentionEnd)>,
        bypass_governance: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let now = self.client.env().clock.wall().into();
        let retention = wanted.map(|(mode, end)| end.starting(mode, now));
        let step = VersionStep::SetRetention {
            retention: retention.transpose().map_err(|error| error.at(path))?,
            bypass_governance,
        };
        self.send(path, version, step, wanted.map(|(_, end)| end), ids)
            .await
    }

    /// Sets or releases the legal hold of a version. Fails like [`Fs::change`](crate::Fs::change).
    pub async fn set_legal_hold(
        self,
        path: &DfsPath,
        version: Option<VersionId>,
        is_held: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        self.send(path, version, VersionStep::SetLegalHold(is_held), None, ids)
            .await
    }

    /// Sends a step in its own request. `end` says how its retention was stated; `None`: as a date.
    async fn send(
        self,
        path: &DfsPath,
        version: Option<VersionId>,
        step: VersionStep,
        end: Option<RetentionEnd>,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        // The digest leaves out what was derived from the clock, because the next run has another.
        let mut stated = step.clone();
        if let VersionStep::SetRetention {
            retention: Some(new),
            ..
        } = &mut stated
        {
            match end {
                Some(RetentionEnd::AfterMs(_)) => new.until = Timestamp::default(),
                Some(RetentionEnd::At(_)) | None => new.duration_ms = 0,
            }
        }
        let command = version_op(path, version, stated);
        let ops = vec![version_op(path, version, step)];
        let results = self.client.fs().change_many_for(&command, ops, ids).await;
        results?.remove(0)
    }
}

fn version_op(path: &DfsPath, version: Option<VersionId>, step: VersionStep) -> Op {
    ObjectOp::new(&DfsPath::root(), path, ObjectStep::Version(version, step)).into()
}
