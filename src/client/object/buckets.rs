//! Creates, deletes and lists buckets. A change is one operation of one shard, and fails like
//! [`Fs::change`](crate::Fs::change).

use crate::api::options::{ListOptions, OpIds};
use crate::api::report::ChangeReport;
use crate::client::Objects;
use crate::rpc::change::ChangeRequest;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, Name, Policy, Versioning, Xattrs};
use dfs_proto::{AttrChanges, DirInfo, EntryInfo, ObjectOp, ObjectStep, Op, XattrChange};

/// The mode of the directory of all buckets: all users may create one, and remove only their own.
const BUCKET_DIR_MODE: u16 = 0o1777;
/// The mode of a new bucket, which is private.
const BUCKET_MODE: u16 = 0o700;

/// An item of [`Objects::list_buckets`].
pub struct ListedBucket {
    /// Its name.
    pub name: Name,
    /// Its directory.
    pub dir: DirInfo,
    /// The stats of `dir` include its child shards. False if one of them was unavailable.
    pub has_totals: bool,
}

impl Objects<'_> {
    /// Creates the directory of all buckets with its ancestors, unless it exists.
    pub async fn create_bucket_dir(self, dir: &DfsPath) -> Result<()> {
        let made = self
            .client
            .fs()
            .mkdir(dir, BUCKET_DIR_MODE, true, &OpIds::Automatic);
        made.await.map(drop)
    }

    /// Creates a bucket that only the caller can use, and sets its versioning in the same step.
    ///
    /// # Errors
    /// `exists`; [`Reason::NoSuchAncestor`] without the directory of all buckets.
    pub async fn create_bucket(
        self,
        bucket: &DfsPath,
        xattrs: Xattrs,
        versioning: Option<Versioning>,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let mkdir = Op::Mkdir {
            path: bucket.clone(),
            parents: false,
            attrs: AttrChanges {
                xattrs: Some(Box::new(XattrChange::Replace(xattrs))),
                ..AttrChanges::mode(BUCKET_MODE)
            },
            posix: None,
        };
        let fs = self.client.fs();
        if versioning.is_none() {
            return fs.change(mkdir, ids).await;
        }
        let set = Op::SetPolicy {
            path: bucket.clone(),
            set: Box::new(Policy {
                versioning,
                ..Policy::default()
            }),
            reset: false,
        };
        let change = ChangeRequest {
            atomic: true,
            ..ChangeRequest::new(vec![mkdir, set]).under(ids, "")
        };
        let results = fs.send_and_report(change).await;
        let mut results = results.map_err(|error| error.at(bucket))?;
        // Of an aborted batch, this keeps the operation that has caused it.
        results.retain(|result| !matches!(result, Err(error) if error.is(Reason::NotExecuted)));
        let first = results.into_iter().next();
        first.unwrap_or_else(|| Err(Reason::NotExecuted.at(bucket)))
    }

    /// Moves a bucket to the trash, in the same step that finds it without keys.
    ///
    /// # Errors
    /// `not_empty`; `not_found`.
    pub async fn delete_bucket(self, bucket: &DfsPath, ids: &OpIds) -> Result<ChangeReport> {
        let op = ObjectOp::new(bucket, bucket, ObjectStep::DeleteBucket);
        self.client.fs().change(op.into(), ids).await
    }

    /// Returns up to `limit` subdirectories of `directory` that follow the name `after`, have a wanted
    /// name, and that the caller may read. A missing `directory` has none.
    pub async fn list_buckets(
        self,
        directory: &DfsPath,
        after: Option<Name>,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<ListedBucket>> {
        let fs = self.client.fs();
        let options = ListOptions {
            after,
            attrs: true,
            ..ListOptions::default()
        };
        let mut pages = fs.list(directory, options);
        let mut buckets = Vec::new();
        while let Some(page) = unless_missing(pages.next_page().await)?.flatten() {
            for (name, entry) in page.entries {
                let has_totals = matches!(entry, EntryInfo::Dir(_));
                let entry = match entry {
                    _ if !is_wanted(name.as_str()) => None,
                    // A junction: its attributes are in the child shard.
                    EntryInfo::Bare { .. } => {
                        unless_missing(fs.stat_without_ranges(&directory.join(&name)?).await)?
                    }
                    entry => Some(entry),
                };
                if let Some(EntryInfo::Dir(dir)) = entry
                    && dir.is_readable()
                {
                    buckets.push(ListedBucket {
                        name,
                        dir,
                        has_totals,
                    });
                }
                if buckets.len() >= limit {
                    return Ok(buckets);
                }
            }
        }
        Ok(buckets)
    }
}

fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}
