//! Evaluates one version, key `d/` or upload, and deletes it if it is due.

use super::history::Candidate;
use super::report::Outcome;
use dfs_client::access::lifecycle::{Due, Lifecycle, Stage, Subject};
use dfs_client::access::{Action, TAGS_XATTR, has_own_permissions};
use dfs_client::types::{Attrs, DfsPath, DirOrigin, FileVersion, Kind, Policy, VersionId, Xattrs};
use dfs_client::{AccessFor, AccessReason, OpIds, Reason, Result, VersionStep};
use dfs_client::{
    Client, Code, Effect, EntryInfo, ExpiryState, LifecycleInfo, MultipartInfo, MultipartRef,
};

/// The rules of a bucket at one time, and the client that applies them.
pub(super) struct Actions {
    /// It has the role `Lifecycle`.
    pub client: Client,
    pub bucket: DfsPath,
    pub rules: Lifecycle,
    pub info: LifecycleInfo,
    pub is_dry: bool,
}

impl Actions {
    pub async fn expire(&self, candidate: Candidate) -> Result<Outcome> {
        let Candidate {
            key,
            file,
            stage,
            since,
            latest,
        } = candidate;
        let subject = Subject {
            key: &key,
            stage,
            since,
            size: file.size,
            tags: None,
        };
        let id = Some(VersionId::ETag(file.etag()));
        let read_xattrs = async { self.client.objects().tags(&self.path_of(&key)?, id).await };
        let Some(due) = self
            .due_with_tags(subject, &file.attrs, read_xattrs)
            .await?
        else {
            return Ok(Outcome::Kept);
        };
        let path = self.path_of(&key)?;
        // The listing has withheld the ETag, without which the delete cannot be conditional.
        if file.version == FileVersion(0) {
            return Err(Reason::NoReadPermission.at(&path));
        }
        let is_locked = file.has_legal_hold()
            || file
                .retention()
                .is_some_and(|it| it.until.wall_time() > self.info.now);
        let noncurrent = ExpiryState::Noncurrent {
            newer: latest,
            newer_noncurrent_min: due.kept_versions,
        };
        let (state, outcome) = match stage {
            Stage::Current => (ExpiryState::Current, Outcome::Expired),
            Stage::LoneMarker => (ExpiryState::LoneMarker, Outcome::ErasedMarker),
            _ if is_locked => return Ok(Outcome::Retained),
            _ if file.kind() == Kind::DeleteMarker => (noncurrent, Outcome::ErasedMarker),
            _ => (noncurrent, Outcome::ErasedVersion),
        };
        if self.is_dry {
            if matches!(stage, Stage::Current) {
                self.ensure_may_delete(&path).await?;
            }
            return Ok(outcome);
        }
        let step = VersionStep::Expire {
            state,
            attr_changes: file.attr_changes,
        };
        match self
            .client
            .versioning()
            .change(&path, id, step, &OpIds::Automatic)
            .await
        {
            Ok(output) if output.effect == Effect::Unchanged => Ok(Outcome::Kept),
            Ok(_) => Ok(outcome),
            Err(error) if error.is_retained() => Ok(Outcome::Retained),
            Err(error) => Err(error.at(&path)),
        }
    }

    /// Deletes a key `d/`, and nothing below it.
    pub async fn expire_dir(&self, key: String, attrs: Attrs) -> Result<Outcome> {
        let path = self.path_of(&key)?;
        let subject = Subject {
            key: &key,
            stage: Stage::Current,
            since: attrs.created.wall_time(),
            size: 0,
            tags: None,
        };
        let read_xattrs = self.client.objects().tags(&path, None);
        if self
            .due_with_tags(subject, &attrs, read_xattrs)
            .await?
            .is_none()
        {
            return Ok(Outcome::Kept);
        }
        // Such a key has no version on which the shard could make the delete conditional.
        let fs = self.client.fs();
        let parent = path.parent().ok_or(Reason::IsRoot)?;
        let stats = futures::try_join!(
            fs.stat_without_ranges(&path),
            fs.stat_without_ranges(&parent)
        );
        let (dir, parent) = match stats {
            Ok((EntryInfo::Dir(dir), EntryInfo::Dir(parent))) => (dir, parent),
            Err(error) if error.code != Code::NotFound => return Err(error),
            _ => return Ok(Outcome::Kept),
        };
        let is_key = match dir.origin() {
            Some(DirOrigin::Plain) => dir.stats.visible_entries() == 0,
            origin => origin == Some(DirOrigin::Marker),
        };
        // The shard would keep such a directory too, but a dry run does not ask it.
        let must_stay = dir.own_policy() != Policy::default()
            || dir.quota().is_set()
            || dir.has_documents()
            || has_own_permissions(
                &dir.attrs,
                dir.origin().unwrap_or_default(),
                &(&parent.attrs).into(),
                parent.attrs.extensions.get(),
            );
        if !is_key || must_stay || (dir.attrs.id, dir.attrs.xattrs) != (attrs.id, attrs.xattrs) {
            return Ok(Outcome::Kept);
        }
        if self.is_dry {
            return Ok(Outcome::Expired);
        }
        match self
            .client
            .objects()
            .delete_dir_marker(&self.bucket, &path)
            .await
        {
            Err(error) if error.is(Reason::Access(AccessReason::HasOwnSettings)) => {
                Ok(Outcome::Kept)
            }
            result => result.map(|()| Outcome::Expired),
        }
    }

    pub fn is_upload_due(&self, upload: &MultipartInfo) -> bool {
        self.key_of(upload.path.as_str()).is_some_and(|key| {
            let subject = Subject {
                key,
                stage: Stage::Upload,
                since: upload.created.wall_time(),
                size: 0,
                tags: Some(&[]),
            };
            self.due(subject).is_some()
        })
    }

    pub async fn abort(&self, MultipartInfo { path, id, .. }: MultipartInfo) -> Result<Outcome> {
        match self
            .client
            .objects()
            .abort_multipart(&MultipartRef { path, id })
            .await
        {
            Err(error) if error.is(Reason::NoSuchMultipartUpload) => Ok(Outcome::Kept),
            result => result.map(|()| Outcome::Aborted),
        }
    }

    /// Returns the key of a path below the bucket.
    pub fn key_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.bucket.as_str())?.strip_prefix('/')
    }

    async fn ensure_may_delete(&self, path: &DfsPath) -> Result<()> {
        let fs = self.client.fs();
        let report = fs
            .access(path, &[Action::Delete], AccessFor::Caller)
            .await?;
        report.ensure_allowed(path)
    }

    fn path_of(&self, key: &str) -> Result<DfsPath> {
        DfsPath::parse(&format!("{}/{key}", self.bucket.as_str()))
    }

    fn due(&self, subject: Subject<'_>) -> Option<Due<'_>> {
        self.rules
            .due(&subject, self.info.day_ms)
            .filter(|due| due.at <= self.info.now)
    }

    /// Reads the tags only if they decide.
    async fn due_with_tags(
        &self,
        subject: Subject<'_>,
        attrs: &Attrs,
        read_xattrs: impl Future<Output = Result<Xattrs>>,
    ) -> Result<Option<Due<'_>>> {
        let untagged = self.due(Subject {
            tags: Some(&[]),
            ..subject
        });
        if untagged.is_some() || attrs.xattrs.is_none() || self.due(subject).is_none() {
            return Ok(untagged);
        }
        let xattrs = match read_xattrs.await {
            Err(error) if error.code == Code::NotFound => return Ok(None),
            result => result?,
        };
        Ok(xattrs.0.get(TAGS_XATTR).and_then(|tags| {
            self.due(Subject {
                tags: Some(tags),
                ..subject
            })
        }))
    }
}
