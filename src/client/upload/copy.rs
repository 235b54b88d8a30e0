//! Copies, concatenates and restores files by reference. Each is a write of the extents that reading
//! the sources has returned. So it works at any size, and wherever the shard boundaries are.

use crate::api::options::OpIds;
use crate::client::{Client, Files};
use crate::transfer::progress::NoProgress;
use crate::transfer::report::PutReport;
use crate::upload::attrs::{CopiedAttrs, accounts_and_own_groups};
use crate::upload::options::{Overwrite, PutOptions};
use crate::upload::pipeline::compose::Composer;
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::replay::Attempt;
use crate::upload::write::target::WriteTarget;
use crate::upload::write::writer::Writer;
use crate::version::OpenVersion;
use dfs_access::Acls;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::CONCAT_SOURCES_MAX;
use dfs_core::types::{Content, DfsPath, FileVersion, Precondition, ReadLevel, VersionHistory};
use dfs_proto::EntryInfo;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use std::collections::VecDeque;

/// A file version to copy; `None` is the current one.
pub(crate) type CopySource = (DfsPath, Option<FileVersion>);

impl<'a> Files<'a> {
    /// Copies a version of `from` (`None`: the current one) to `to`, with its mode and its extended
    /// attributes. With `archive` in `options`, it also keeps its time, owner and set-id bits. A
    /// symbolic link is copied as a link. Only the chunks that survive fewer failures than the policy
    /// at `to` demands are transferred.
    ///
    /// # Errors
    /// `not_found` for a missing source, and `conflict` for a directory; otherwise as for
    /// [`put`](Files::put).
    pub fn copy(
        self,
        from: &'a DfsPath,
        version: Option<FileVersion>,
        to: &'a DfsPath,
        options: &'a PutOptions,
    ) -> BoxFuture<'a, Result<PutReport>> {
        Box::pin(async move {
            let writer = Writer::new(self.client, options, &NoProgress);
            let mut target = writer.replacing(to, CopiedAttrs::default());
            target.from = Some(from.clone());
            let prepare = async {
                let precondition = self.precondition(&target).await?;
                let source = self
                    .open_version(from, version, ReadLevel::Linearizable)
                    .await?;
                writer
                    .prepare_copy(target.clone(), precondition, &source)
                    .await
            };
            writer
                .commit_once(&target, target.digest(&(from, version)), prepare)
                .await
        })
    }

    /// Makes the content of an old version the content of a new one. The file keeps its current
    /// attributes. Restoring the current version changes nothing. A name with a delete marker gets a
    /// new file.
    ///
    /// # Errors
    /// `not_found` if there is no such version; `conflict` if another version is committed
    /// meanwhile; otherwise as for [`put`](Files::put).
    pub fn restore(
        self,
        path: &'a DfsPath,
        version: FileVersion,
        ids: &'a OpIds,
    ) -> BoxFuture<'a, Result<PutReport>> {
        Box::pin(async move {
            let options = PutOptions {
                overwrite: Overwrite::Current,
                op: ids.clone(),
                ..PutOptions::default()
            };
            let writer = Writer::new(self.client, &options, &NoProgress);
            let target = writer.replacing(path, CopiedAttrs::default());
            let prepare = async {
                let precondition = self.precondition(&target).await?;
                let old = self
                    .open_version(path, Some(version), ReadLevel::Linearizable)
                    .await?;
                writer
                    .prepare_restore(target.clone(), precondition, &old)
                    .await
            };
            writer
                .commit_once(&target, target.digest(&version), prepare)
                .await
        })
    }

    /// Writes the contents of 1 to 10,000 regular files, one after the other, as a version of `to`.
    /// That version appears atomically, but the sources are not read at one point in time. `to` may
    /// be one of them. Chunks are shared as by [`copy`](Files::copy).
    ///
    /// # Errors
    /// `not_found` or `conflict` if a source is missing or not a regular file; nothing is changed
    /// then. Otherwise as for [`put`](Files::put).
    pub fn concat(
        self,
        sources: &'a [DfsPath],
        to: &'a DfsPath,
        options: &'a PutOptions,
    ) -> BoxFuture<'a, Result<PutReport>> {
        Box::pin(async move {
            if !(1..=CONCAT_SOURCES_MAX).contains(&sources.len()) {
                let count = sources.len();
                let why = format!("{count} sources (there must be 1 to {CONCAT_SOURCES_MAX})");
                return Err(Error::usage(why)
                    .at(to)
                    .hint("concatenate them in several steps"));
            }
            let writer = Writer::new(self.client, options, &NoProgress);
            let target = writer.replacing(to, writer.fidelity.of_stream());
            let prepare = async {
                let precondition = self.precondition(&target).await?;
                let reserve = |upload| target.reserve(upload, precondition);
                let mut composer = Composer::new(&writer.uploader, to, &reserve);
                match self.add_all(&mut composer, sources).await {
                    Ok(()) => Ok(PendingWrite::new(
                        target.clone(),
                        precondition,
                        composer.finish(None),
                    )),
                    Err(error) => Err(composer.abandon(error).await),
                }
            };
            writer
                .commit_once(&target, target.digest(&sources), prepare)
                .await
        })
    }

    async fn add_all(self, composer: &mut Composer<'_>, sources: &[DfsPath]) -> Result<()> {
        let current: Vec<CopySource> = sources.iter().map(|path| (path.clone(), None)).collect();
        let mut opener = SourceOpener::new(self.client, &current);
        for _ in sources {
            composer.add(&opener.open_next().await??).await?;
        }
        Ok(())
    }
}

/// Opens sources in order. It holds only one response at a time, because each source brings its
/// inline content and extended attributes.
pub(crate) struct SourceOpener<'a> {
    client: &'a Client,
    unopened: &'a [CopySource],
    opened: VecDeque<Result<OpenVersion>>,
    level: ReadLevel,
}

impl<'a> SourceOpener<'a> {
    pub(crate) fn new(client: &'a Client, sources: &'a [CopySource]) -> Self {
        SourceOpener {
            client,
            unopened: sources,
            opened: VecDeque::new(),
            level: ReadLevel::Linearizable,
        }
    }

    pub(crate) fn at_level(self, level: ReadLevel) -> Self {
        SourceOpener { level, ..self }
    }

    /// Returns the next source; call it once for each. The outer error is that of a whole request.
    pub(crate) async fn open_next(&mut self) -> Result<Result<OpenVersion>> {
        if self.opened.is_empty() {
            let opening = self.client.files().open_some(self.unopened, self.level);
            self.opened = opening.await?.into();
            self.unopened = &self.unopened[self.opened.len()..];
        }
        Ok(self
            .opened
            .pop_front()
            .expect("a response has at least one source"))
    }
}

impl Writer<'_> {
    /// Returns the write of a copy of `source`, with its attributes.
    pub(crate) async fn prepare_copy(
        &self,
        mut target: WriteTarget,
        precondition: Precondition,
        source: &OpenVersion,
    ) -> Result<PendingWrite> {
        target.attrs = self.attrs_of_copy(source).await?;
        target.from = Some(source.path.clone());
        self.prepare_content(target, precondition, source).await
    }

    /// Returns the attributes of `source` that the caller gives to a new file.
    pub(crate) async fn attrs_of_copy(&self, source: &OpenVersion) -> Result<CopiedAttrs> {
        source.ensure_has_tags()?;
        let attrs = &source.file.attrs;
        let mut fidelity = self.fidelity;
        if fidelity.may_lose_group(attrs.gid) {
            let ask = || {
                accounts_and_own_groups(self.client)
                    .map_ok(|it| it.1)
                    .boxed()
            };
            let own_groups = self.own_groups.get_or_try_init(ask).await?;
            fidelity = fidelity.for_group(attrs.gid, own_groups);
        }
        let mut copied = fidelity.of_remote(attrs, source.file.kind(), source.xattrs.clone());
        fidelity.protect_group(&mut copied.changes, Some(attrs.gid), None);
        Ok(copied)
    }

    /// Returns the write that makes the content of `old` current again.
    pub(crate) async fn prepare_restore(
        &self,
        mut target: WriteTarget,
        precondition: Precondition,
        old: &OpenVersion,
    ) -> Result<PendingWrite> {
        // Another file may have had the name between the two reads, and be gone by the commit. In a
        // versioned tree, all files that have had the name share one history.
        let current = old.file.etag();
        let is_same_file =
            matches!(precondition, Precondition::Matches(etag) if etag.id == current.id);
        if !is_same_file && !old.file.attrs.extensions.contains::<VersionHistory>() {
            return Err(Reason::Replaced { current }.at(&target.path));
        }
        if precondition == Precondition::Absent {
            target.attrs = Box::pin(self.attrs_after_marker(old)).await?;
        }
        target.skip_if_equal = precondition == Precondition::Matches(old.file.etag());
        self.prepare_content(target, precondition, old).await
    }

    /// Returns the attributes with which `old` comes back to a removed name. The delete marker has the
    /// file's last owner and mode, which may be stricter than those of `old`.
    async fn attrs_after_marker(&self, old: &OpenVersion) -> Result<CopiedAttrs> {
        let versioning = self.client.versioning();
        let mut last = versioning
            .stat(&old.path, None, ReadLevel::Linearizable)
            .await?
            .attrs;
        let old_acls = Acls::of(&old.file.attrs);
        if old_acls == Acls::of(&last) {
            last.mode &= old.file.attrs.mode;
        } else {
            // No ACL says what both permit, so the file comes back without one.
            last.mode =
                Acls::of(&last).plain_mode(last.mode) & old_acls.plain_mode(old.file.attrs.mode);
            Acls::default().store_in(&mut last);
        }
        let xattrs = old.xattrs.clone();
        let mut attrs = self.fidelity.of_remote(&last, old.file.kind(), xattrs);
        attrs.changes.set_acls(Acls::of(&last));
        if self.client.rpc.with_hello(|hello| hello.admin) {
            attrs.changes.uid = Some(last.uid);
            attrs.changes.gid = Some(last.gid);
            attrs.not_kept.owners = 0;
        }
        Ok(attrs)
    }

    /// Returns the write of the content of `source`, with the attributes of `target`.
    pub(crate) async fn prepare_content(
        &self,
        target: WriteTarget,
        precondition: Precondition,
        source: &OpenVersion,
    ) -> Result<PendingWrite> {
        let digest = target.digest(&source.path);
        let mut write = match &source.file.content {
            Content::Special(what) => PendingWrite::special(target, precondition, what.clone()),
            _ => {
                let reserve = |upload| target.reserve(upload, precondition);
                let mut composer = Composer::new(&self.uploader, &target.path, &reserve);
                if let Err(error) = composer.add(source).await {
                    return Err(composer.abandon(error).await);
                }
                let content = composer.finish(source.file.hash());
                PendingWrite::new(target, precondition, content)
            }
        };
        write.digest = digest;
        Ok(write)
    }

    /// Prepares and commits a write with this digest, at most once under the command's id.
    async fn commit_once(
        &self,
        target: &WriteTarget,
        digest: u64,
        prepare: impl Future<Output = Result<PendingWrite>>,
    ) -> Result<PutReport> {
        let write = async {
            let mut write = prepare.await?;
            write.digest = digest;
            self.commit(write).await
        };
        let done = match self.attempt(target, Box::pin(write)).await {
            Ok(Attempt::Done(report)) => Ok(report),
            Ok(Attempt::Repeated(reply)) => match self.replay(target, reply, digest, None) {
                Ok(report) => Ok(Box::pin(self.with_stored_hash(report)).await),
                Err(error) => Err(error),
            },
            Err(error) => Err(error),
        };
        done.map_err(|mut error| {
            if let Some(from) = target.from.as_ref().filter(|_| error.is_unreadable_chunk()) {
                error.path = Some(from.to_string());
            }
            error.at(&target.path)
        })
    }

    /// Adds the hash, which a stored reply lacks, if the written version is still the current one.
    /// The write has succeeded, so a failed read only leaves the hash unknown.
    async fn with_stored_hash(&self, mut report: PutReport) -> PutReport {
        let found = self.client.fs().stat(&report.path, ReadLevel::Linearizable);
        if let Ok(EntryInfo::File(file)) = found.await
            && file.etag() == report.etag
        {
            report.hash = file.hash();
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;

    #[tokio::test(start_paused = true)]
    async fn a_repeated_copy_reports_the_hash_of_its_own_version_or_none() {
        let client = TestCluster::one().client(None).await;
        let [from, to] = ["/from", "/to"].map(|path| DfsPath::parse(path).unwrap());
        let replace = PutOptions {
            overwrite: Overwrite::Current,
            ..PutOptions::default()
        };
        let once = PutOptions {
            op: OpIds::Given("copy".into()),
            ..PutOptions::default()
        };
        let source = client
            .files()
            .put_bytes("text".into(), &from, &replace)
            .await;
        let hash = source.unwrap().hash.unwrap();
        for _ in 0..2 {
            let copied = client.files().copy(&from, None, &to, &once).await.unwrap();
            assert_eq!(copied.hash, Some(hash));
        }
        let replaced = client.files().put_bytes("other".into(), &to, &replace);
        replaced.await.unwrap();
        let copied = client.files().copy(&from, None, &to, &once).await.unwrap();
        assert_eq!(copied.hash, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restore_never_takes_a_version_of_another_file() {
        let client = TestCluster::one().client(None).await;
        let options = PutOptions::default();
        let [own, other] = ["/own", "/other"].map(|path| DfsPath::parse(path).unwrap());
        let put = |path| client.files().put_bytes("text".into(), path, &options);
        let etag = put(&own).await.unwrap().etag;
        put(&other).await.unwrap();
        let old = client
            .files()
            .open_version(&other, None, ReadLevel::Linearizable);
        let old = old.await.unwrap();
        let writer = Writer::new(&client, &options, &NoProgress);
        for precondition in [Precondition::Matches(etag), Precondition::Absent] {
            let target = writer.replacing(&own, CopiedAttrs::default());
            let prepared = writer.prepare_restore(target, precondition, &old).await;
            let current = old.file.etag();
            assert!(prepared.is_err_and(|error| error.is(Reason::Replaced { current })));
        }
    }
}
