//! Reads what the walk does not show: the entries of a target that is not listed, extended attributes
//! and settings.

use crate::api::error::left_alone;
use crate::local::SELINUX_LABEL;
use crate::transfer::restore::RestoreContent;
use crate::tree::attrs::{OWNER_RIGHTS, SHARED_RIGHTS};
use crate::tree::compare::{is_same_version, may_be_copy};
use crate::tree::directory::{Directory, OpenDir};
use crate::tree::entry::{AttrPlan, Pair, TreeEntry};
use crate::tree::keep::{Property, Verb};
use crate::tree::plan::{Comparison, Removals, has_same_time};
use crate::tree::remote::{CONCURRENT_READS_MAX, RemoteTree};
use crate::tree::run::copier::Copier;
use crate::tree::settings::{self, DirSettings, SettingKind, SettingRule, SettingsCaller};
use crate::tree::walk::{Side, Step};
use crate::upload::attrs::{CopiedAttrs, local_xattrs};
use dfs_access::Acls;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Kind, SET_ID_BITS, Xattrs};
use dfs_proto::{AttrChanges, ModeChange};
use futures::future::try_join3;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// What blocking calls have read of a pair: the attributes for the copy of a local source, and the
/// extended attributes of a local target.
type LocalAttrs = (Option<Result<CopiedAttrs>>, Xattrs);

impl Copier<'_> {
    /// Gives the pairs of a batch their targets, unless the walk has. `existing` has those of the
    /// directories above the batch that the target has. Returns an error or `None` for each step.
    pub(super) async fn look_up(
        &self,
        steps: &mut [Step],
        mut existing: HashSet<DfsPath>,
    ) -> Result<Vec<Option<Error>>> {
        let mut errors = vec![None; steps.len()];
        if !self.looks_up {
            return Ok(errors);
        }
        // Directories go first, top down, because nothing is looked up below a link or a missing one.
        let mut rounds = BTreeMap::<usize, Vec<(&mut Pair, &mut Option<Error>)>>::new();
        for (step, error) in steps.iter_mut().zip(&mut errors) {
            let (round, pair) = match step {
                Step::Enter(pair) => (pair.path.depth(), pair),
                Step::Leaf(pair) => (usize::MAX, pair),
                _ => continue,
            };
            pair.base = pair.target.take();
            rounds.entry(round).or_default().push((pair, error));
        }
        for mut round in rounds.into_values() {
            round.retain(|(pair, _)| {
                pair.base.is_some() || pair.path.parent().is_none_or(|it| existing.contains(&it))
            });
            let mut found = self
                .find_all(round.iter().map(|it| &it.0.path).collect())
                .await?;
            self.reject_swapped_dirs(round.iter().map(|it| &it.0.path).collect(), &mut found)
                .await?;
            for ((pair, error), found) in round.into_iter().zip(found) {
                match found {
                    Ok(target) => pair.target = target.map(Box::new),
                    Err(cause) => *error = Some(cause),
                }
                if self.is_incremental && self.has_changed(pair) {
                    *error = Some(left_alone().at(self.target_side.name(&pair.path)));
                }
                if pair.target_dir().is_some() {
                    existing.insert(pair.path.clone());
                }
            }
        }
        Ok(errors)
    }

    /// Returns what the target has at these paths. A dry run sees what it would have after its renames.
    pub(super) async fn find_all(
        &self,
        paths: Vec<&DfsPath>,
    ) -> Result<Vec<Result<Option<TreeEntry>>>> {
        let actual = |path: &DfsPath| {
            if self.rules.dry_run {
                self.renamed.map.former_path(path)
            } else {
                Some(path.clone())
            }
        };
        let paths = Vec::from_iter(paths.into_iter().map(actual));
        let found = self
            .target_side
            .look_up(paths.iter().flatten().cloned().collect());
        let mut found = found.await?.into_iter();
        let next = |path: Option<DfsPath>| path.and_then(|_| found.next()).unwrap_or(Ok(None));
        Ok(paths.into_iter().map(next).collect())
    }

    /// Returns whether another writer has changed an entry of the target since the base.
    fn has_changed(&self, pair: &Pair) -> bool {
        let Some(target) = &pair.target else {
            return false;
        };
        let base = pair.base.as_deref();
        match (self.rules.keep.verb, target.file()) {
            // An interrupted run may have written it.
            (Verb::Mirror, Some(copy)) => {
                let mut originals = [base, pair.source.as_deref()].into_iter().flatten();
                !originals.any(|it| it.file().is_some_and(|it| may_be_copy(it, copy)))
            }
            (Verb::Mirror, None) => false,
            (_, Some(file)) => !base
                .and_then(TreeEntry::file)
                .is_some_and(|it| is_same_version(it, file)),
            (_, None) => {
                let id = target.attrs.id;
                base.is_none_or(|it| it.attrs.id != id) && !self.renamed.new_dirs.contains(&id)
            }
        }
    }

    /// Returns the attributes for the copy of each source, and those that its target lacks.
    pub(super) async fn plan_attrs(&self, pairs: Vec<&Pair>) -> Result<Vec<Result<AttrPlan>>> {
        let (sources, targets, locals) = try_join3(
            self.remote_xattrs(
                self.source,
                pairs.iter().map(|it| it.source.as_deref()).collect(),
            ),
            self.remote_xattrs(
                Some(self.target_side),
                pairs.iter().map(|it| it.target.as_deref()).collect(),
            ),
            self.local_attrs(&pairs).map(Ok),
        )
        .await?;
        // In a download, the local user's group stands for this one.
        let reader = self.source.and_then(Side::tree);
        let readers_group = reader
            .filter(|_| self.target_side.tree().is_none())
            .map(|tree| tree.client.rpc.with_hello(|hello| hello.group.0));
        let mut plans = Vec::with_capacity(pairs.len());
        for (pair, ((xattrs, present), (wanted, local))) in pairs
            .into_iter()
            .zip(sources.into_iter().zip(targets).zip(locals))
        {
            let source = pair.source();
            let plan = xattrs.and_then(|xattrs| {
                let xattrs = source.as_restored().map_or(xattrs, |it| it.xattrs.clone());
                let of_remote = || Ok(self.mapper.wanted_for(source, xattrs.clone()));
                let mut wanted = wanted.unwrap_or_else(of_remote)?;
                let existing = pair.target.as_ref().filter(|it| it.kind == source.kind);
                let existing = existing.map(|it| &it.attrs);
                if source.as_local().is_none() && Some(source.attrs.gid) != readers_group {
                    self.mapper
                        .protect_group(&mut wanted.changes, &source.attrs, existing);
                }
                // What cannot be read of a target counts as different.
                let present = Xattrs(
                    present
                        .unwrap_or_default()
                        .0
                        .into_iter()
                        .chain(local.0)
                        .collect(),
                );
                let lacking = |target| self.lacking(source, target, &wanted, &xattrs, present);
                Ok(AttrPlan {
                    lacking: pair.target.as_deref().map(lacking).unwrap_or_default(),
                    wanted,
                    xattrs,
                })
            });
            plans.push(plan);
        }
        Ok(plans)
    }

    async fn remote_xattrs(
        &self,
        side: Option<&Side>,
        entries: Vec<Option<&TreeEntry>>,
    ) -> Result<Vec<Result<Xattrs>>> {
        let tree = side.and_then(Side::tree);
        let Some(tree) = tree.filter(|_| self.rules.keep.keeps(Property::Xattrs)) else {
            return Ok(vec![Ok(Xattrs::default()); entries.len()]);
        };
        let entries = entries
            .into_iter()
            .map(|it| it?.remote_path().zip(it?.info()));
        tree.xattrs_of(entries.collect()).await
    }

    async fn local_attrs(&self, pairs: &[&Pair]) -> Vec<LocalAttrs> {
        let keeps_xattrs = self.rules.keep.keeps(Property::Xattrs);
        let places = |pair: &&Pair| {
            let source = pair.source();
            let is_needed = keeps_xattrs || !Acls::of(&source.attrs).is_empty();
            let target = pair.target.as_ref().filter(|_| is_needed);
            (
                source.as_local().cloned(),
                target
                    .and_then(|it| it.as_local())
                    .map(|it| it.path.clone()),
            )
        };
        let places = Vec::from_iter(pairs.iter().map(places));
        let fidelity = self.mapper.fidelity;
        let has_reads = places.iter().any(|it| it.0.is_some() || it.1.is_some());
        let read_all = move || {
            let all = places.into_iter().map(|(source, target)| {
                let wanted = source.map(|it| fidelity.of_local(&it.path, &it.stat));
                (
                    wanted,
                    target
                        .and_then(|it| local_xattrs(&it).ok())
                        .unwrap_or_default(),
                )
            });
            all.collect()
        };
        if !has_reads {
            return read_all();
        }
        self.target_side.env().run_blocking(read_all).await
    }

    /// Compares only what the target can get, so that a second run finds nothing to do. `present` has
    /// the target's extended attributes.
    fn lacking(
        &self,
        source: &TreeEntry,
        target: &TreeEntry,
        wanted: &CopiedAttrs,
        source_xattrs: &Xattrs,
        mut present: Xattrs,
    ) -> AttrChanges {
        let mut attrs = target.attrs.clone();
        let adds_s3_attrs = target.file().is_some_and(|it| wanted.adds_s3_attrs_to(it));
        let mut wanted = wanted.changes.clone();
        if target.as_local().is_some() {
            Acls::take_from(&mut present)
                .unwrap_or_default()
                .store_in(&mut attrs);
            if !source_xattrs.0.contains_key(SELINUX_LABEL) {
                present.0.remove(SELINUX_LABEL);
            }
        }
        wanted.mtime.take_if(|_| has_same_time(source, target));
        // The target may have the ACL from an earlier copy that kept it.
        let is_same = |one: u16, other: u16| (one ^ other) & !SET_ID_BITS == 0;
        let has_same_acl = !self.rules.keep.keeps(Property::Xattrs)
            && is_same(source.attrs.mode, attrs.mode)
            && is_same(wanted.mode.set, Acls::of(&attrs).plain_mode(attrs.mode));
        if has_same_acl || source.kind == Kind::Symlink {
            wanted.mode = ModeChange::default();
        }
        let mut lacking = self.mapper.lacking(&wanted, &attrs, present);
        // This completes a restore that was made without `-a`.
        let is_restore = source.as_restored().is_some();
        lacking.source = wanted.source.filter(|_| is_restore && adds_s3_attrs);
        lacking
    }

    /// Plans the attributes and the settings of the directories of the source.
    pub(super) async fn inspect_dirs(&self, dirs: &[Arc<OpenDir>]) -> Result<()> {
        let dirs = Vec::from_iter(dirs.iter().filter(|dir| dir.pair.source_dir().is_some()));
        let plans = self
            .plan_attrs(dirs.iter().map(|dir| &dir.pair).collect())
            .await?;
        let mut settings = Vec::new();
        for (dir, plan) in dirs.into_iter().zip(plans) {
            let plan = match (plan, dir.pair.source().as_local()) {
                (Ok(plan), _) => plan,
                // Without its extended attributes, the directory can still hold its entries.
                (Err(error), Some(local)) if dir.pair.target.is_none() => {
                    self.tally.report_failure(error)?;
                    AttrPlan {
                        wanted: self
                            .mapper
                            .fidelity
                            .without_xattrs(&local.path, &local.stat),
                        ..AttrPlan::default()
                    }
                }
                (Err(error), _) => {
                    self.tally.fail_dir(dir, error)?;
                    continue;
                }
            };
            let is_adopted = self.adopts(&dir.pair);
            let mut state = dir.state.lock();
            state.is_touched |=
                dir.pair.target_dir().is_none() || plan.lacking != AttrChanges::default();
            state.is_adopted = is_adopted;
            state.attrs = plan;
            if dir.pair.target_dir().is_none() {
                self.mapper
                    .block_inheritance(&mut state.attrs.wanted.changes, &dir.parent);
            }
            settings.push(
                async move {
                    match self.plan_settings(dir).await {
                        Ok(()) => Ok(()),
                        Err(error) => self.tally.fail_dir(dir, error),
                    }
                }
                .boxed(),
            );
        }
        let planned = stream::iter(settings).buffered(CONCURRENT_READS_MAX);
        planned.boxed().try_collect().await
    }

    /// Returns whether a directory gets the attributes of its source, and counts one that does not.
    fn adopts(&self, pair: &Pair) -> bool {
        let Some(target) = pair.target_dir() else {
            return true;
        };
        if self.rules.comparison == Comparison::Existence {
            return false;
        }
        let is_own = self.mapper.controls(&target.attrs);
        if self.rules.is_sync() {
            // A shared directory keeps the attributes that its owner has chosen.
            return is_own || self.rules.keep.archive || target.as_local().is_some();
        }
        // A directory with another mode is not from an earlier run.
        let source = &pair.source().attrs;
        let modes = [source.mode, Acls::of(source).plain_mode(source.mode)];
        let has_mode = |mode| (mode ^ target.attrs.mode) & !(OWNER_RIGHTS | SET_ID_BITS) == 0;
        let is_adopted = self.rules.removals != Removals::Never
            || self.rules.keep.archive && (is_own || target.as_local().is_none())
            || is_own && modes.into_iter().any(has_mode);
        self.tally.report.lock().not_kept.dir_attrs += u64::from(!is_adopted);
        is_adopted
    }

    async fn plan_settings(&self, dir: &Directory) -> Result<()> {
        let pair = &dir.pair;
        let source = self.source.and_then(Side::tree);
        let target = self.target_side.tree();
        let mut wanted = match pair.source().as_restored().map(|it| &it.content) {
            Some(RestoreContent::Dir(settings, _)) => (**settings).clone(),
            _ => settings_of(source, pair.source_dir()).await?,
        };
        let mut present = settings_of(target, pair.target_dir()).await?;
        let verb = self.rules.keep.verb;
        // A rollback is meant to undo a later policy.
        wanted.has_later_deny &= verb != Verb::Rollback;
        if pair.path.is_root() {
            if source.is_some() {
                wanted.inherited = self.inherited_by(pair.source()).await?.clone();
            }
            if let Some(target) = target.filter(|_| wanted.inherited != Default::default()) {
                present.inherited = target.client.fs().inherited_settings(&target.root).await?;
            }
        }
        if wanted == present && wanted.documents.is_empty() {
            return Ok(());
        }
        // The policy of a cluster's `/` holds that cluster's defaults.
        let has_defaults = verb == Verb::Mirror
            && [source, target]
                .into_iter()
                .flatten()
                .any(|it| it.has_cluster_defaults(&pair.path));
        let rule = |kind| match self.rules.keep.setting(kind) {
            _ if has_defaults && is_storage(kind) => SettingRule::Leave,
            rule => rule,
        };
        let base = self.base_settings(pair, &present).await?;
        let caller = SettingsCaller {
            is_admin: self.mapper.is_admin,
        };
        let mut plan = settings::plan(&rule, &wanted, &present, base.as_ref(), &caller);
        // A plain copy takes its storage policy from where it goes.
        let is_reported =
            |kind| !is_storage(kind) || verb == Verb::Restore || rule(kind) != SettingRule::Leave;
        plan.left_out.retain(|it| is_reported(it.0));
        let name = match verb {
            // Its target still has a temporary name.
            Verb::Clone => pair.source().name(),
            _ => self.target_side.name(&pair.path),
        };
        self.tally
            .warn_of_settings(&name, plan.left_out.iter().copied());
        let is_closed = plan.drops_restriction;
        if is_closed {
            self.ensure_closable(dir).await?;
        }
        {
            let mut state = dir.state.lock();
            state.is_touched |= !plan.is_empty() || is_closed;
            state.settings = plan;
            if is_closed {
                state.is_closed = true;
                state.attrs.wanted.changes.mode.set &= !SHARED_RIGHTS;
                let mode = state.attrs.wanted.changes.mode;
                let is_open = pair
                    .target_dir()
                    .is_some_and(|it| it.attrs.mode & SHARED_RIGHTS != 0);
                state.attrs.lacking.mode = if is_open { mode } else { ModeChange::default() };
            }
        }
        if is_closed {
            self.tally.report_closed(&name)?;
        }
        Ok(())
    }

    /// Fails if the target of a directory is open to other users, and is to keep its mode.
    async fn ensure_closable(&self, dir: &Directory) -> Result<()> {
        let pair = &dir.pair;
        let kept = match pair.target_dir() {
            Some(_) if dir.state.lock().is_adopted => None,
            Some(target) => Some(target.clone()),
            None => self.find_all(vec![&pair.path]).await?.remove(0)?,
        };
        if kept.is_some_and(|it| it.is_dir() && it.attrs.mode & SHARED_RIGHTS != 0) {
            let why = "other users have access to it, and it lacks a restriction of its source";
            let error = Error::failed(why).at(self.target_side.name(&pair.path));
            return Err(error.hint("give it the mode 700, or copy to a new directory"));
        }
        Ok(())
    }

    /// Returns the settings that a mirror has given a directory. It must leave the target's own.
    async fn base_settings(
        &self,
        pair: &Pair,
        present: &DirSettings,
    ) -> Result<Option<DirSettings>> {
        if self.rules.keep.verb != Verb::Mirror || self.rules.resets_settings {
            return Ok(None);
        }
        let mut all = DirSettings::default();
        if *present == all {
            return Ok(Some(all));
        }
        let base = self.base.map(|it| (&it.source, self.source_renames));
        let earlier = self.earlier_sources.iter();
        let earlier = Vec::from_iter(earlier.map(|it| (&it.tree, &it.renames)));
        for (tree, renames) in base.into_iter().chain(earlier) {
            let found = Side::cluster(tree)
                .look_up(Vec::from_iter(renames.former_path(&pair.path)))
                .await?;
            let entry = found.into_iter().next().transpose()?.flatten();
            all.add_missing(settings_of(Some(tree), entry.as_ref()).await?);
        }
        Ok(Some(all))
    }
}

/// Returns the settings of a directory of a cluster, and otherwise none.
async fn settings_of(tree: Option<&RemoteTree>, entry: Option<&TreeEntry>) -> Result<DirSettings> {
    let Some(tree) = tree else {
        return Ok(DirSettings::default());
    };
    let entry = entry.and_then(|it| it.remote_path().zip(it.info()));
    tree.settings_of(entry).await
}

fn is_storage(kind: SettingKind) -> bool {
    use SettingKind::{Compression, Redundancy, StoragePolicy};
    matches!(kind, StoragePolicy | Redundancy | Compression)
}
