//! `put -r`, `get -r` and `cp -r`. They do not read their targets, except in a dry run.

use crate::api::options::OpIds;
use crate::client::Files;
use crate::download::GetOptions;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::tree::attrs::AttrMapper;
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::keep::Verb;
use crate::tree::plan::{Comparison, Rules};
use crate::tree::remote::RemoteTree;
use crate::tree::run::{Job, Source};
use crate::tree::walk::{MergeOptions, MergeWalk, Side, Step, Walk};
use crate::upload::options::{Overwrite, PutOptions};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::EntryInfo;
use futures::future::BoxFuture;
use std::path::Path;

impl<'a> Files<'a> {
    /// Uploads the local directory `local` as the remote directory `to`, which is created if it is
    /// missing and merged into otherwise. `local` may also be a single link or file. The upload is
    /// not atomic. An entry that cannot be read or stored is passed to `progress` and counted in the
    /// report.
    ///
    /// Directories that exist keep their attributes, unless `options` allows overwriting. If an
    /// earlier run with the same id has started on `to`, the files that it wrote count as uploaded.
    ///
    /// # Errors
    /// Only failures of the whole tree, for example: the cluster is unavailable or full, or the root
    /// cannot be read or created. `usage` for `Overwrite::IfMatch`.
    pub fn put_tree(
        self,
        local: &'a Path,
        to: &'a DfsPath,
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let side = Side {
                follows_links: options.follow_links,
                ..Side::local(self.client.env(), local)
            };
            let missing = || Error::io("read it", local, &std::io::ErrorKind::NotFound.into());
            let top = side.top().await?.ok_or_else(missing)?;
            let totals = MergeOptions {
                excludes: options.excludes.clone(),
                ..MergeOptions::new(side.clone(), None)
            };
            let totals = progress.shows_total().then(|| {
                let top = Pair::new(DfsPath::root(), Some(top.clone()), None);
                MergeWalk::from_top(totals, top)
            });
            let put = self.write_tree(
                Verb::Put,
                Source::Tree(side, top.into()),
                to,
                options,
                progress,
            );
            Ok(tokio::try_join!(put, announce_totals(totals, progress))?.0)
        })
    }

    /// Copies the directory `from` as `to`, which is created if it is missing and merged into
    /// otherwise. Files keep what [`copy`](Files::copy) keeps. The copy is not a snapshot: each
    /// entry is copied as it is when the copy reaches it. Existing directories, failures of single
    /// entries and operation ids are handled as by [`put_tree`](Files::put_tree).
    ///
    /// # Errors
    /// Only failures of the whole tree. `usage` for a copy into itself, or for `Overwrite::IfMatch`.
    pub fn copy_tree(
        self,
        from: &'a DfsPath,
        to: &'a DfsPath,
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            if to.is_at_or_below(from) {
                return Err(Error::usage("a directory cannot be copied into itself")
                    .at(to)
                    .hint("choose a target outside the source directory"));
            }
            let tree = RemoteTree::new(self.client, from);
            let info = self.client.fs().stat(from, tree.level).await?;
            let top = top_of(from, info, options.dry_run)?;
            let side = Side {
                tolerates_removal: true,
                ..Side::cluster(&tree)
            };
            self.write_tree(
                Verb::Copy,
                Source::Tree(side, top.into()),
                to,
                options,
                progress,
            )
            .await
        })
    }

    /// Starts or resumes the tree at `to`.
    async fn write_tree(
        self,
        verb: Verb,
        source: Source,
        to: &DfsPath,
        options: &PutOptions,
        progress: &dyn Progress,
    ) -> Result<TreeReport> {
        to.ensure_live()?;
        if matches!(options.overwrite, Overwrite::IfMatch(_)) {
            let why = "an ETag names one file, and cannot apply to a tree";
            return Err(Error::usage(why).hint("use --if-match with single files"));
        }
        let mut rules = Rules::new(verb, options.archive, options.jobs);
        rules.replaces = options.overwrite != Overwrite::IfAbsent;
        let mut is_resuming = false;
        if options.dry_run {
            rules.dry_run = true;
            rules.comparison = Comparison::Existence;
        } else {
            let ids = match &options.op {
                OpIds::Automatic => &options.root_op,
                given => given,
            };
            let step = format!("begin {to}");
            let marker = [(step.as_str(), &DfsPath::root())];
            is_resuming = self.earlier_replies(ids, &marker).await?[0].is_some();
            if !is_resuming {
                self.client.ops().begin_tree(ids, &step).await?;
            }
        }
        let mapper = if verb == Verb::Copy && options.archive {
            // Only this one knows the groups that an ordinary user can keep.
            AttrMapper::by_name(rules.keep, None, self.client).await?
        } else {
            AttrMapper::by_number(rules.keep, Some(self.client))
        };
        let target = Side::cluster(&RemoteTree::new(self.client, to));
        let job = Job {
            excludes: options.excludes.clone(),
            ..Job::new(rules, source, target, &mapper, progress)
        };
        job.run_in_cluster(options, is_resuming).await
    }

    /// Downloads the remote directory `path` as the local directory `local`, which is created if
    /// missing. Nothing is written outside it: `local` itself and the names below it are never
    /// followed if they are links.
    ///
    /// Each file is one complete version, but the tree is not one point in time. A local file that
    /// is already a copy of the remote one is kept, so repeating an interrupted download finishes
    /// it. An existing directory with other permissions keeps its attributes, unless `archive` is
    /// set. A failure of a single entry is passed to `progress` and counted in the report.
    ///
    /// # Errors
    /// Only failures of the whole tree, for example: the cluster is unavailable, the root is
    /// missing, or the local disk is full. `usage` if `options` has a version or a range.
    pub async fn get_tree(
        self,
        path: &DfsPath,
        local: &Path,
        options: &GetOptions,
        progress: &dyn Progress,
    ) -> Result<TreeReport> {
        let fs = self.client.fs();
        let root = if options.follow_links {
            fs.follow_links(path, options.level).await?
        } else {
            (path.clone(), fs.stat(path, options.level).await?)
        };
        self.get_found_tree(root, local, options, progress).await
    }

    /// Like [`Files::get_tree`], for a directory that the caller has just looked up. `root` is its
    /// path, after following links if `options` asks for that, and its attributes.
    #[doc(hidden)]
    pub fn get_found_tree(
        self,
        (path, info): (DfsPath, EntryInfo),
        local: &'a Path,
        options: &'a GetOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            if options.version.is_some() || options.range.is_some() {
                return Err(Error::usage(
                    "a version or a range can be requested only for a single file",
                ));
            }
            let top = top_of(&path, info, options.dry_run)?;
            let mut rules = Rules::new(Verb::Get, options.archive, options.jobs);
            rules.replaces = options.force;
            rules.level = options.level;
            if options.dry_run {
                rules.dry_run = true;
                rules.comparison = Comparison::Content;
            }
            let mut tree = RemoteTree::new(self.client, &path);
            tree.level = options.level;
            let side = Side {
                follows_links: options.follow_links,
                ..Side::cluster(&tree)
            };
            let mapper = AttrMapper::by_number(rules.keep, None);
            let target = Side::local(self.client.env(), local);
            let job = Job {
                excludes: options.excludes.clone(),
                ..Job::new(
                    rules,
                    Source::Tree(side, top.into()),
                    target,
                    &mapper,
                    progress,
                )
            };
            job.run_locally(options).await
        })
    }
}

/// Returns the top of a remote source. Only a dry run also takes a single file.
fn top_of(path: &DfsPath, info: EntryInfo, dry_run: bool) -> Result<TreeEntry> {
    match info.kind() {
        kind if kind != Kind::Dir && !dry_run => Err(Reason::NotDir { kind }.at(path)),
        _ => Ok(TreeEntry::in_cluster(path.clone(), info)),
    }
}

/// Announces the totals of a local tree, from a walk that runs ahead of the upload.
async fn announce_totals(walk: Option<MergeWalk>, progress: &dyn Progress) -> Result<()> {
    let Some(mut walk) = walk else {
        return Ok(());
    };
    loop {
        let steps = walk.next_steps(BATCH_ITEMS_MAX).await?;
        if steps.is_empty() {
            return Ok(());
        }
        let mut files = 0;
        let mut bytes = 0;
        for step in steps {
            if let Step::Leaf(pair) = step {
                files += 1;
                bytes = pair.source().size.saturating_add(bytes);
            }
        }
        progress.expect(files, bytes);
    }
}
