//! Makes a writable copy of a snapshot under a temporary name, and renames it when it is complete.

use crate::api::options::OpIds;
use crate::client::Snapshots;
use crate::rpc::change::digest_of;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::tree::attrs::AttrMapper;
use crate::tree::compare::attrs_of;
use crate::tree::keep::{Keep, Verb};
use crate::tree::remote::RemoteTree;
use crate::tree::verbs::apply::{ApplyJob, ApplyOptions};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Name, ReadLevel, Replacement};
use futures::future::BoxFuture;

const TOO_LONG: &str =
    "its paths are too long for a temporary name; if the clone fails, remove it and start again";
const RETAINED: &str = "it gets no temporary name, because retained files cannot be renamed";
const HAS_HISTORY: &str =
    "it gets no temporary name, because it continues the history of that name";

impl<'a> Snapshots<'a> {
    /// Copies the snapshot `name` of `dir` as `to`, with what an archive copy keeps. It shares
    /// chunks as a copy does. The copy is built as `.dfs-clone-ID` beside `to`, and stays there if it is
    /// interrupted or an entry fails. The same call then completes it. If that name makes a path
    /// too long, or a default retention or a hidden directory would prevent the rename, the copy is built as `to`.
    ///
    /// # Errors
    /// `exists` if `to` exists; `not_found` if the snapshot or the parent of `to` does not. Failures
    /// of single entries are passed to `progress`, and counted.
    pub fn clone_to(
        self,
        dir: &'a DfsPath,
        name: &'a Name,
        to: &'a DfsPath,
        options: &'a ApplyOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let source = RemoteTree::new(self.client, &dir.snapshot(name)?);
            if options.dry_run {
                return self.clone_tree(source, to, options, progress).await;
            }
            let hold = self.hold(dir, name).await?;
            let report = self.clone_tree(source, to, options, progress).await;
            hold.release().await;
            report
        })
    }

    async fn clone_tree(
        self,
        source: RemoteTree,
        to: &DfsPath,
        options: &ApplyOptions,
        progress: &dyn Progress,
    ) -> Result<TreeReport> {
        let client = self.client;
        let owner = attrs_of(&source.stat_root().await?).uid;
        let parent = self.parent_of_new(to).await?;
        let mapper = AttrMapper::by_name(Keep::all(Verb::Clone), None, client).await?;
        let caller = mapper.caller;
        let id = digest_of(&(&source.root, to, caller));
        let in_place = RemoteTree::new(client, to);
        let job = ApplyJob {
            source: &source,
            target: &in_place,
            base: None,
            mirror: None,
            mapper: &mapper,
            options,
            progress,
        };
        let versioning = client.versioning().state(&parent).await?;
        if versioning.is_some_and(|it| it.default_retention().is_some()) {
            return clone_in_place(job, None, RETAINED).await;
        }
        if versioning.is_some() {
            let hidden = client.objects().scan_subdirs(to, Vec::new()).await;
            if !hidden.is_err_and(|error| error.code == Code::NotFound) {
                return clone_in_place(job, None, HAS_HISTORY).await;
            }
        }
        let Ok(temporary) = parent.join(&Name::parse(&format!(".dfs-clone-{id:016x}"))?) else {
            return clone_in_place(job, None, TOO_LONG).await;
        };
        let target = RemoteTree::new(client, &temporary);
        // The name is predictable, and the owner of the directory could read or alter the copy.
        // Only an administrator gives it away, as the last step, and takes it back to resume.
        let is_expected = |uid| uid == caller || mapper.is_admin && uid == owner;
        if target
            .find_root()
            .await?
            .is_some_and(|found| !is_expected(attrs_of(&found).uid))
        {
            let error = Error::new(Code::Exists, "another user has this temporary name");
            return Err(error
                .at(&temporary)
                .hint("remove it, or choose another target"));
        }
        let staged = ApplyJob {
            target: &target,
            ..job
        };
        let is_longer = temporary.as_str().len() > to.as_str().len();
        let report = match staged.run().await {
            Err(error) if error.code == Code::Usage && is_longer => {
                let started = target.find_root().await?.map(|_| &temporary);
                return clone_in_place(job, started, TOO_LONG).await;
            }
            applied => applied?,
        };
        if options.dry_run {
            return Ok(report);
        }
        if report.failures() > 0 {
            let why = format!("not created, because the copy in {temporary} is incomplete");
            let hint = "run the command again to complete it, or rename or remove it";
            progress.failed(&Error::failed(why).at(to).hint(hint));
        } else {
            client
                .fs()
                .rename(&temporary, to, Replacement::Never, &OpIds::Automatic)
                .await?;
        }
        Ok(report)
    }

    /// Checks that `path` is a free name in a live directory, and returns that directory.
    async fn parent_of_new(self, path: &DfsPath) -> Result<DfsPath> {
        if path.is_snapshot_path() {
            return Err(Reason::SnapshotReadOnly.at(path));
        }
        match (
            self.client.fs().stat(path, ReadLevel::Linearizable).await,
            path.parent(),
        ) {
            (Err(error), Some(parent)) if error.code == Code::NotFound => {
                self.client
                    .fs()
                    .stat(&parent, ReadLevel::Linearizable)
                    .await?;
                Ok(parent)
            }
            (Err(error), _) => Err(error),
            (Ok(_), _) => Err(Error::new(Code::Exists, "it exists")
                .at(path)
                .hint("choose a new name for the clone")),
        }
    }
}

/// Builds a clone under its final name. `started` is the unfinished copy under the temporary one,
/// if any.
async fn clone_in_place(
    job: ApplyJob<'_>,
    started: Option<&DfsPath>,
    why: &str,
) -> Result<TreeReport> {
    let RemoteTree { client, root, .. } = job.target;
    if !job.options.dry_run {
        let ids = OpIds::Automatic;
        if let Some(started) = started {
            client
                .fs()
                .rename(started, root, Replacement::Never, &ids)
                .await?;
        } else {
            client.fs().mkdir(root, 0o700, false, &ids).await?;
        }
        job.progress.note(&format!("{root}: {why}"));
    }
    job.run().await
}
