//! A target in a cluster. Its methods are in the files of their steps.

use crate::transfer::restore::PartStore;
use crate::tree::attrs::AttrMapper;
use crate::tree::directory::{Directory, Item, OpenDir, Scope};
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::plan::Rules;
use crate::tree::remote::RemoteTree;
use crate::tree::tally::Tally;
use crate::tree::target::traits::{Target, target_of};
use crate::tree::target::transfer::ContentTransfer;
use crate::tree::walk::Side;
use crate::upload::write::writer::Writer;
use dfs_access::CannedAcl;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DirTag, ETag, FileId, Precondition};
use dfs_proto::{AttrChanges, ModeChange, Op, OpOutput, PosixOptions, Removal};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use std::collections::HashSet;
use std::sync::Arc;

/// Requests of one batch that are sent concurrently, if each entry needs its own.
pub(super) const SINGLE_REQUESTS_MAX: usize = 8;

/// A copy whose public ACL must be set or cleared, its version, and the ACL that this has.
pub(in crate::tree) type AclChange = (Item, ETag, Option<CannedAcl>);

pub(in crate::tree) struct ClusterTarget<'a> {
    pub(in crate::tree) tree: &'a RemoteTree,
    pub(in crate::tree) writer: &'a Writer<'a>,
    pub(in crate::tree) source: ContentSource<'a>,
    pub(in crate::tree) rules: Rules,
    pub(in crate::tree) mapper: &'a AttrMapper,
    pub(in crate::tree) tally: &'a Tally<'a>,
    /// An earlier run with the same operation id has started on this tree.
    pub(in crate::tree) is_resuming: bool,
    /// The cluster knows of chunks that are lost or offline.
    pub(in crate::tree) has_damage: bool,
    /// Receives the tags of the directories that the run has created.
    pub(in crate::tree) new_dirs: Option<&'a parking_lot::Mutex<HashSet<DirTag>>>,
    /// Held while a file is downloaded to be hashed.
    pub(in crate::tree) hashing: tokio::sync::Mutex<()>,
    pub(in crate::tree) acl_changes: parking_lot::Mutex<Vec<AclChange>>,
}

/// Where the content of the files comes from.
pub(in crate::tree) enum ContentSource<'a> {
    Local(&'a Side),
    Backup(Arc<dyn PartStore>),
    /// Copied by reference.
    SameCluster(&'a RemoteTree),
    OtherCluster(ContentTransfer<'a>),
}

impl Target for ClusterTarget<'_> {
    fn enter<'a>(&'a self, dirs: &'a [Arc<OpenDir>]) -> BoxFuture<'a, Result<()>> {
        self.enter_dirs(dirs).boxed()
    }

    fn make_writable<'a>(&'a self, dir: &'a Directory) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(target) = dir.pair.target_dir() else {
                return Ok(());
            };
            let set = self.mapper.missing_rights(target.attrs.mode);
            let may_change = dir.pair.source_dir().is_none() || dir.state.lock().is_adopted;
            if set != 0 && may_change && self.mapper.controls(&target.attrs) {
                let grant = self.chmod(&dir.pair, ModeChange { clear: 0, set })?;
                let send = || self.writer.send_unnamed(vec![grant]).map_ok(drop);
                dir.writable.get_or_try_init(send).await?;
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, dirs: &'a [Directory]) -> BoxFuture<'a, Result<()>> {
        self.finish_dirs(dirs).boxed()
    }

    fn have_content<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<bool>>> {
        self.verify_all(items).boxed()
    }

    fn in_batches(&self, items: Vec<Item>) -> Vec<Vec<Item>> {
        self.batches_of(items)
    }

    fn copy<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.copy_files(items).await?;
            self.send_acls().await
        })
    }

    fn restore_histories<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<()>> {
        self.write_histories(items).boxed()
    }

    fn lacks_public_acl(&self, item: &Item) -> bool {
        self.lacks_acl(item)
    }

    fn set_attrs<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<Result<()>>>> {
        Box::pin(async move {
            let set = |item: &Item| self.set_attrs_op(&item.pair, item.attrs().lacking.clone());
            let ops = items.iter().map(set).collect::<Result<_>>()?;
            let mut results = self.writer.send_unnamed(ops).await?;
            // A user who may write a file may set its time, but not its mode.
            let mut retries = Vec::new();
            let mut ops = Vec::new();
            for (item, result) in items.iter().zip(&mut results) {
                let lacking = &item.attrs().lacking;
                let mode = target_of(&item.pair).attrs.mode;
                let takes_rights = mode & !lacking.mode.apply(mode) != 0;
                let is_denied = result.as_ref().is_err_and(|it| it.code == Code::Denied);
                if is_denied && self.rules.is_sync() && !self.rules.keep.archive && !takes_rights {
                    let only_time = AttrChanges {
                        mtime: item.attrs().wanted.changes.mtime,
                        ..AttrChanges::default()
                    };
                    ops.push(self.set_attrs_op(&item.pair, only_time)?);
                    retries.push(result);
                }
            }
            for (result, retried) in retries
                .into_iter()
                .zip(self.writer.send_unnamed(ops).await?)
            {
                *result = retried;
            }
            for (item, result) in items.iter().zip(&results) {
                if let Ok(done) = result {
                    self.tally.count_not_kept(item.attrs().wanted.not_kept);
                    self.queue_acl(item, done.etag, self.present_acl(item));
                }
            }
            self.send_acls().await?;
            Ok(results.into_iter().map(|it| it.map(drop)).collect())
        })
    }

    fn link<'a>(
        &'a self,
        items: &'a [(Item, TreeEntry)],
    ) -> BoxFuture<'a, Result<Vec<Result<()>>>> {
        let links = items
            .iter()
            .map(|(item, first)| self.link_one(item, first).boxed());
        let links = stream::iter(Vec::from_iter(links)).buffered(SINGLE_REQUESTS_MAX);
        links.try_collect().boxed()
    }

    fn remove<'a>(&'a self, items: &'a [Item]) -> BoxFuture<'a, Result<Vec<Result<()>>>> {
        Box::pin(async move {
            let ops = items.iter().map(|item| self.remove_op(&item.pair));
            let sent = self
                .writer
                .send_unnamed(ops.collect::<Result<_>>()?)
                .await?;
            let unless_gone = |done: Result<OpOutput>| match done {
                Err(error)
                    if error.code == Code::NotFound || error.is(Reason::ExpectedFileGone) =>
                {
                    Ok(())
                }
                done => done.map(drop),
            };
            Ok(sent.into_iter().map(unless_gone).collect())
        })
    }
}

impl ClusterTarget<'_> {
    /// Returns the id of the directory that must hold a new entry; `None`: any.
    pub(super) fn dir_id(&self, scope: &Scope) -> Option<FileId> {
        let dir = scope.as_ref().filter(|_| self.rules.checks_dir_ids())?;
        dir.state.lock().id
    }

    /// Returns the operation that changes an existing target.
    pub(super) fn set_attrs_op(&self, pair: &Pair, attrs: AttrChanges) -> Result<Op> {
        Ok(Op::SetAttrs {
            path: self.tree.path(&pair.path)?,
            precondition: as_seen(target_of(pair)),
            attrs,
            posix: None,
        })
    }

    pub(super) fn chmod(&self, pair: &Pair, mode: ModeChange) -> Result<Op> {
        let attrs = AttrChanges {
            mode,
            ..AttrChanges::default()
        };
        self.set_attrs_op(pair, attrs)
    }

    fn remove_op(&self, pair: &Pair) -> Result<Op> {
        let target = target_of(pair);
        Ok(Op::Remove {
            path: self.tree.path(&pair.path)?,
            what: if target.is_dir() {
                Removal::EmptyDir
            } else {
                Removal::File
            },
            precondition: as_seen(target),
            purge: false,
            posix: None,
        })
    }

    /// The outer error ends the run.
    async fn link_one(&self, item: &Item, first: &TreeEntry) -> Result<Result<()>> {
        let link = Op::Link {
            from: first.remote_path().expect("it is in the target").clone(),
            to: self.tree.path(&item.pair.path)?,
            posix: None,
        };
        let link = link.posix(PosixOptions {
            entry: Some(first.attrs.id),
            ..PosixOptions::for_command(self.dir_id(&item.scope))
        });
        let mut ops = Vec::new();
        if item.pair.target.is_some() {
            ops.push(self.remove_op(&item.pair)?);
        }
        ops.push(link);
        self.writer.send_atomic(ops).await
    }
}

/// Returns the condition that an entry is still as the run has seen it.
fn as_seen(entry: &TreeEntry) -> Precondition {
    // The ETag may be withheld, but removing a file needs no permission on it.
    let etag = entry.file().and_then(|file| file.visible_etag());
    etag.map_or(Precondition::Is(entry.attrs.id), Precondition::Matches)
}
