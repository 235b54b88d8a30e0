//! The arguments of a run, and its set-up.

use crate::download::GetOptions;
use crate::download::place::Download;
use crate::local::Entry;
use crate::transfer::exclude::Excludes;
use crate::transfer::progress::Progress;
use crate::transfer::report::TreeReport;
use crate::transfer::restore::{PartStore, RestoreOptions, RestoreTree};
use crate::tree::attrs::AttrMapper;
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::keep::Verb;
use crate::tree::plan::{Comparison, Removals, Rules};
use crate::tree::remote::RemoteTree;
use crate::tree::run::copier::{Base, Copier, MirrorPass, Renamed};
use crate::tree::run::planner::Pass;
use crate::tree::run::quotas::check_quotas;
use crate::tree::run::renames::Renamer;
use crate::tree::tally::Tally;
use crate::tree::target::{ClusterTarget, ContentSource, ContentTransfer, LocalRestore};
use crate::tree::target::{LocalSource, LocalTarget, Target, TransferBase};
use crate::tree::walk::{
    MergeOptions, MergeWalk, RenameMap, Side, SideRoot, StreamWalk, Walk, find_renames,
};
use crate::upload::options::PutOptions;
use crate::upload::write::writer::Writer;
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::snapshot_of;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The task of making a target like a source.
pub(in crate::tree) struct Job<'a> {
    pub(in crate::tree) rules: Rules,
    pub(in crate::tree) source: Source,
    /// Its top is created if it is missing.
    pub(in crate::tree) target: Side,
    pub(in crate::tree) base: Option<&'a Base>,
    pub(in crate::tree) mirror: Option<&'a MirrorPass>,
    pub(in crate::tree) excludes: Excludes,
    pub(in crate::tree) mapper: &'a AttrMapper,
    pub(in crate::tree) progress: &'a dyn Progress,
}

/// What a [`Job`] copies.
pub(in crate::tree) enum Source {
    /// A tree, and its top.
    Tree(Side, Box<TreeEntry>),
    Backup(Backup),
}

/// The parts of a [`RestoreTree`].
pub(in crate::tree) struct Backup {
    id: [u8; 16],
    store: Arc<dyn PartStore>,
    options: RestoreOptions,
    /// In a mutex, because tasks share the job.
    walk: Mutex<Option<StreamWalk<'static>>>,
}

impl Source {
    pub(in crate::tree) fn backup(tree: RestoreTree<'static>, options: RestoreOptions) -> Source {
        Source::Backup(Backup {
            id: tree.id,
            store: tree.store,
            options,
            walk: Mutex::new(Some(StreamWalk::new(tree.entries))),
        })
    }
}

/// What a run has found out and done before its walk.
#[derive(Default)]
struct Prelude {
    has_damage: bool,
    over_quota: BTreeMap<DfsPath, Error>,
    source_renames: RenameMap,
    renamed: Renamed,
}

impl<'a> Job<'a> {
    /// Returns a job without a base that excludes nothing.
    pub(in crate::tree) fn new(
        rules: Rules,
        source: Source,
        target: Side,
        mapper: &'a AttrMapper,
        progress: &'a dyn Progress,
    ) -> Job<'a> {
        Job {
            rules,
            source,
            target,
            base: None,
            mirror: None,
            excludes: Excludes::default(),
            mapper,
            progress,
        }
    }

    /// Runs a job whose target is in a cluster. `is_resuming`: an earlier run with the operation id of
    /// `options` has started on it.
    ///
    /// # Errors
    /// Only failures of the whole job. Those of single entries are passed to `progress`, and counted.
    pub(in crate::tree) fn run_in_cluster(
        self,
        options: &'a PutOptions,
        is_resuming: bool,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let tree = self.target.tree().expect("the target is in a cluster");
            let tally = Tally::new(self.rules, self.progress);
            let writer = Writer::new(&tree.client, options, self.progress);
            let mut prelude = self.prepare(tree, &writer, &tally).await?;
            let source_renames = std::mem::take(&mut prelude.source_renames);
            let source = match (&self.source, self.source_tree()) {
                (Source::Backup(backup), _) => ContentSource::Backup(backup.store.clone()),
                (Source::Tree(side, _), None) => ContentSource::Local(side),
                (_, Some(source)) if self.rules.keep.verb == Verb::Mirror => {
                    // A reference to a lost chunk would not bring it back.
                    let base = self.base.filter(|_| !prelude.has_damage);
                    let base = base.map(|base| TransferBase {
                        source: &base.source,
                        target: &base.target,
                        renames: &source_renames,
                    });
                    ContentSource::OtherCluster(ContentTransfer::new(&writer, source, base))
                }
                (_, Some(source)) => ContentSource::SameCluster(source),
            };
            let target = ClusterTarget {
                tree,
                writer: &writer,
                source,
                rules: self.rules,
                mapper: self.mapper,
                tally: &tally,
                is_resuming,
                has_damage: prelude.has_damage,
                new_dirs: self.mirror.map(|it| &it.new_dirs),
                hashing: tokio::sync::Mutex::default(),
                acl_changes: Mutex::default(),
            };
            self.run(&target, &tally, prelude, &source_renames).await
        })
    }

    /// Runs a job whose target is local. Fails like [`run_in_cluster`](Self::run_in_cluster).
    pub(in crate::tree) fn run_locally(
        self,
        options: &'a GetOptions,
    ) -> BoxFuture<'a, Result<TreeReport>> {
        Box::pin(async move {
            let SideRoot::Local(env, path) = &self.target.root else {
                unreachable!("the target is local");
            };
            let path = (!self.rules.dry_run).then(|| path.clone());
            let root = env
                .run_blocking(move || path.map(|it| Entry::at(&it)).transpose())
                .await?;
            let tally = Tally::new(self.rules, self.progress);
            let source = match (&self.source, self.source_tree()) {
                (Source::Backup(it), _) => {
                    LocalSource::Backup(LocalRestore::new(env, it.id, it.store.clone(), it.options))
                }
                (_, tree) => {
                    let tree = tree.expect("one side is in a cluster");
                    let mut download = Download::new(&tree.client, options, self.progress);
                    download.keeps_copies = self.rules.comparison == Comparison::None;
                    LocalSource::Cluster(tree, download)
                }
            };
            let target = LocalTarget::new(env, root, source, self.rules, &tally);
            self.run(&target, &tally, Prelude::default(), &RenameMap::default())
                .await
        })
    }

    fn source_tree(&self) -> Option<&RemoteTree> {
        self.source_side()?.tree()
    }

    fn source_side(&self) -> Option<&Side> {
        match &self.source {
            Source::Tree(side, _) => Some(side),
            Source::Backup(..) => None,
        }
    }

    /// Asks for known damage, checks the quotas, and applies the renames.
    async fn prepare(
        &self,
        target: &RemoteTree,
        writer: &Writer<'_>,
        tally: &Tally<'_>,
    ) -> Result<Prelude> {
        let mut prelude = Prelude::default();
        if !matches!(
            self.rules.comparison,
            Comparison::None | Comparison::Existence
        ) {
            prelude.has_damage = target.client.fs().has_known_damage().await?;
        }
        let Some(source) = self
            .source_tree()
            .filter(|_| self.rules.removals == Removals::Last)
        else {
            return Ok(prelude);
        };
        // Only a dry run has not created the target.
        if target.find_root().await?.is_some() {
            let user = (!self.mapper.is_admin).then_some(self.mapper.caller);
            prelude.over_quota = check_quotas(source, target, self.base, user).await?;
        }
        let Some(base) = self.base else {
            return Ok(prelude);
        };
        let renames = find_renames(&base.source, source, base.time).await?;
        prelude.source_renames = renames.iter().collect();
        // A dry run that lists the target would not see them.
        if base.has_same_names && (!self.rules.dry_run || self.is_incremental(&prelude)) {
            let dry_run = self.rules.dry_run;
            let renamer = Renamer {
                source,
                target,
                base,
                writer,
                tally,
                dry_run,
            };
            prelude.renamed = renamer.rename_all(renames).await?;
            let map = &prelude.renamed.map;
            (prelude.over_quota).retain(|path, _| map.former_path(path).as_ref() == Some(path));
        }
        Ok(prelude)
    }

    /// A rollback replaces only what it has saved, so it always compares with its base.
    fn is_incremental(&self, prelude: &Prelude) -> bool {
        let is_rollback = self.rules.keep.verb == Verb::Rollback;
        self.base
            .is_some_and(|base| base.is_complete && (is_rollback || !prelude.has_damage))
    }

    async fn run(
        &self,
        target: &dyn Target,
        tally: &Tally<'_>,
        prelude: Prelude,
        source_renames: &RenameMap,
    ) -> Result<TreeReport> {
        let rules = self.rules;
        let is_incremental = self.is_incremental(&prelude);
        let lists_target =
            !is_incremental && (rules.is_sync() || rules.removals != Removals::Never);
        let listed = match self.base.filter(|_| is_incremental) {
            Some(base) => Some(Side::cluster(&base.source)),
            None => lists_target.then(|| self.target.clone()),
        };
        let options = self.source_side().map(|source| MergeOptions {
            renames: if is_incremental {
                prelude.renamed.map.clone()
            } else {
                Default::default()
            },
            excludes: self.excludes.clone(),
            // Each file must be checked for lost chunks.
            skips_unchanged: is_incremental && !prelude.has_damage,
            enters: match rules.removals {
                Removals::Never => |pair| pair.source_dir().is_some(),
                Removals::AtOnce => |_| true,
                Removals::Last => |pair| pair.source.is_some(),
            },
            reports_bad_names: rules.removals != Removals::Never,
            ..MergeOptions::new(source.clone(), listed.clone())
        });
        let walk: Box<dyn Walk> = match &self.source {
            Source::Backup(backup) => Box::new(backup.walk.lock().take().expect("a job runs once")),
            Source::Tree(_, top) => {
                let mut options = options.clone().expect("the source is a tree");
                if let Some(target) = &mut options.target
                    && self.mirror.is_some()
                {
                    // A directory that is moved away while it is listed would keep its entries, and
                    // get a new owner.
                    target.checks_identity = true;
                    target.tolerates_removal = false;
                }
                let present = match &listed {
                    Some(side) => side.top().await?,
                    None => None,
                };
                let top = Pair::new(DfsPath::root(), Some((**top).clone()), present);
                Box::new(MergeWalk::from_top(options, top))
            }
        };
        let copier = Copier {
            rules,
            mapper: self.mapper,
            tally,
            source: self.source_side(),
            target_side: &self.target,
            target,
            base: self.base,
            earlier_sources: self.mirror.map_or(&[], |it| &it.earlier_sources),
            mirror: self.mirror,
            walk: options,
            is_incremental,
            looks_up: rules.comparison != Comparison::None && !lists_target,
            has_damage: prelude.has_damage,
            source_renames,
            renamed: prelude.renamed,
            over_quota: prelude.over_quota,
            source_inherited: OnceCell::new(),
            deferred: Mutex::default(),
        };
        // This saves a round trip. The planner reports a failure.
        let read_ahead = async {
            if let Source::Tree(_, top) = &self.source {
                let _ = copier.inherited_by(top).await;
            }
            Ok(())
        };
        tokio::try_join!(read_ahead, copier.schedule(walk, [None].into(), Pass::Main))?;
        let report = tally.finish()?;
        if let (Some(tree), Source::Tree(_, top)) = (self.source_tree(), &self.source) {
            let fs = tree.client.fs();
            fs.ensure_snapshot_unchanged(&tree.root, snapshot_of(&top.attrs), tree.level)
                .await?;
        }
        Ok(report)
    }
}
