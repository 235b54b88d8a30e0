//! Compares, copies and links the entries that are not directories.

use crate::api::error::left_alone;
use crate::transfer::report::{NotKept, TreeChange};
use crate::transfer::restore::differs_error;
use crate::transfer::small_files::in_batches;
use crate::tree::directory::{Item, OpenDir, update};
use crate::tree::entry::{Pair, TreeEntry};
use crate::tree::keep::{Property, Verb};
use crate::tree::plan::{Action, Comparison, Likeness};
use crate::tree::run::copier::{Copier, Work};
use crate::tree::run::planner::link_weight;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_proto::AttrChanges;
use std::sync::Arc;

impl Copier<'_> {
    /// Returns whether a name is restored with all its versions.
    pub(super) fn has_history(&self, item: &Item) -> bool {
        let entry = item.pair.source().as_restored();
        entry.is_some_and(|it| it.history.is_some()) && self.rules.keep.keeps(Property::History)
    }

    /// Returns whether the total of the tree was announced before the run.
    fn has_total(&self) -> bool {
        matches!(
            self.rules.keep.verb,
            Verb::Put | Verb::Restore | Verb::LocalRestore
        )
    }

    pub(super) fn copies_of(&self, items: Vec<Item>) -> impl Iterator<Item = Work> {
        if !items.is_empty() && !self.has_total() {
            let sizes = items.iter().map(|item| item.pair.source().size);
            let bytes = sizes.fold(0, u64::saturating_add);
            self.tally.progress.expect(items.len() as u64, bytes);
        }
        self.target.in_batches(items).into_iter().map(Work::Copy)
    }

    pub(super) async fn compare(&self, items: Vec<Item>) -> Result<Vec<Work>> {
        let likeness = |item: &Item| self.rules.likeness(item.pair.source(), target_of(item));
        let likenesses = Vec::from_iter(items.iter().map(likeness));
        let similar = items
            .iter()
            .zip(&likenesses)
            .filter(|it| *it.1 != Likeness::Different);
        let mut plans = self
            .plan_attrs(similar.map(|it| &it.0.pair).collect())
            .await?
            .into_iter();
        let mut compared = Vec::with_capacity(items.len());
        for (mut item, likeness) in items.into_iter().zip(likenesses) {
            match (likeness != Likeness::Different)
                .then(|| plans.next())
                .flatten()
            {
                Some(Err(error)) => self.tally.fail_item(&item, error)?,
                plan => {
                    item.attrs = plan.and_then(Result::ok).map(Box::new);
                    compared.push((item, likeness));
                }
            }
        }
        self.act(compared).await
    }

    pub(super) async fn verify(&self, items: Vec<Item>) -> Result<Vec<Work>> {
        let results = self.target.have_content(&items).await?.into_iter();
        let likeness = |is_same| {
            if is_same {
                Likeness::Same
            } else {
                Likeness::Different
            }
        };
        self.act(items.into_iter().zip(results.map(likeness)).collect())
            .await
    }

    /// Makes the changes that take one request for all items, and returns the work for the others.
    async fn act(&self, items: Vec<(Item, Likeness)>) -> Result<Vec<Work>> {
        let are_damaged = self.are_damaged(&items).await?;
        let [mut copy, mut verify, mut update] = [const { Vec::new() }; 3];
        for ((item, likeness), is_damaged) in items.into_iter().zip(are_damaged) {
            let target = target_of(&item);
            // Without either flag, a restore only adds files.
            let may_update = self.rules.replaces || self.rules.keep.archive;
            let lacking = item.attrs.as_ref().map(|it| &it.lacking);
            let lacks_attrs = may_update && lacking.is_some_and(|it| *it != AttrChanges::default())
                || likeness == Likeness::Same && self.target.lacks_public_acl(&item);
            let name = || self.target_side.name(&item.pair.path);
            match self
                .rules
                .decide(likeness, lacks_attrs, target.link.is_some())
            {
                Action::Verify => verify.push(item),
                Action::Refuse if self.rules.comparison == Comparison::Existence => {
                    let error = Error::new(Code::Exists, "the file exists already");
                    let error = error.at(name()).hint("use --overwrite to replace it");
                    self.tally.fail_item(&item, error)?;
                }
                Action::Refuse => self.tally.fail_item(&item, differs_error().at(name()))?,
                Action::Skip if !is_damaged && !item.must_separate => {
                    self.tally.count_existing(&item.pair);
                    let mut report = self.tally.report.lock();
                    report.unchanged += 1;
                    if item.pair.source().as_restored().is_some() {
                        report.not_kept += item.attrs().wanted.not_kept;
                    }
                }
                _ if target.is_recent => self.tally.fail_item(&item, left_alone().at(name()))?,
                Action::SetAttrs if !is_damaged => update.push(item),
                Action::Skip | Action::SetAttrs | Action::Copy => copy.push(item),
            }
        }
        update.retain(|item| self.tally.announce(TreeChange::Update, &item.pair.path));
        if !update.is_empty() {
            for (item, result) in update.iter().zip(self.target.set_attrs(&update).await?) {
                match result {
                    Ok(()) => {
                        self.tally.count(TreeChange::Update);
                        self.tally.count_existing(&item.pair);
                    }
                    Err(error) => self.tally.fail_item(item, error)?,
                }
            }
        }
        let checks = in_batches(verify, |item| item.pair.source().size);
        Ok(self
            .copies_of(copy)
            .chain(checks.into_iter().map(Work::Verify))
            .collect())
    }

    /// Returns whether each target that would be kept has a chunk that is lost or offline.
    async fn are_damaged(&self, items: &[(Item, Likeness)]) -> Result<Vec<bool>> {
        let mut results = vec![false; items.len()];
        let Some(tree) = self.target_side.tree().filter(|_| self.has_damage) else {
            return Ok(results);
        };
        let mut paths = Vec::new();
        let mut checked = Vec::new();
        for ((item, likeness), result) in items.iter().zip(&mut results) {
            let target = target_of(item);
            if *likeness == Likeness::Same && target.file().is_some_and(|it| it.chunks() > 0) {
                paths.extend(target.remote_path().cloned());
                checked.push(result);
            }
        }
        let mut versions = tree.open_all(paths).await?;
        tree.reject_damaged(&mut versions).await?;
        // A file that cannot be checked is written again too, or fails then.
        for (result, version) in checked.into_iter().zip(versions) {
            *result = version.is_err();
        }
        Ok(results)
    }

    pub(super) async fn copy(&self, items: Vec<Item>) -> Result<()> {
        for item in &items {
            self.tally.announce(TreeChange::Copy, &item.pair.path);
            if let Some(id) = item.pair.source().link {
                update(&item.scope, |dir| dir.links.written.extend([id]));
            }
            if self.rules.dry_run {
                let source = item.pair.source();
                self.tally.report.lock().count(source.kind, source.size);
                self.tally.progress.advance(source.size);
            }
        }
        self.touch(items.iter().map(|item| &item.scope).collect())
            .await?;
        if self.rules.dry_run {
            return self.check_readable(&items).await.map(drop);
        }
        self.target.copy(&items).await
    }

    /// Fails the files of a cluster that a copy could not read, as far as it can know without their
    /// content. Returns whether there is none.
    pub(super) async fn check_readable(&self, items: &[Item]) -> Result<bool> {
        let Some(tree) = self.source.and_then(|it| it.tree()) else {
            return Ok(true);
        };
        let paths = items.iter().filter_map(|it| it.pair.source().remote_path());
        let mut versions = tree.open_all(paths.cloned().collect()).await?;
        if tree.client.fs().has_known_damage().await? {
            tree.reject_damaged(&mut versions).await?;
        }
        let are_readable = versions.iter().all(Result::is_ok);
        for (item, version) in items.iter().zip(versions) {
            if let Err(error) = version {
                self.tally.fail_item(item, error)?;
            }
        }
        Ok(are_readable)
    }

    pub(super) async fn restore_histories(&self, items: Vec<Item>) -> Result<()> {
        self.touch(items.iter().map(|item| &item.scope).collect())
            .await?;
        self.target.restore_histories(&items).await
    }

    /// Links further names to the first ones. Those that cannot be linked become separate files.
    pub(super) async fn link(&self, dir: Arc<OpenDir>, mut names: Vec<Pair>) -> Result<Vec<Work>> {
        let rest = names.split_off(names.len().min(BATCH_ITEMS_MAX));
        self.deferred.lock().link_weight -= names.iter().map(link_weight).sum::<usize>();
        let id_of = |pair: &Pair| pair.source().link.expect("it has several names");
        let first_of = |pair| dir.state.lock().links.first_names[&id_of(pair)].clone();
        let firsts = Vec::from_iter(names.iter().map(first_of));
        let paths = firsts
            .iter()
            .zip(&names)
            .flat_map(|(first, it)| [first, &it.path]);
        let mut found = self.find_all(paths.collect()).await?.into_iter();
        let mut links = Vec::new();
        let mut separate = Vec::new();
        for mut pair in names {
            let [first, own] = [(); 2].map(|()| found.next().and_then(Result::ok).flatten());
            let (has_failed, is_written) = {
                let links = &dir.state.lock().links;
                (
                    links.failed.contains(&id_of(&pair)),
                    links.written.contains(&id_of(&pair)),
                )
            };
            let link = |entry: &Option<TreeEntry>| entry.as_ref().and_then(|it| it.link);
            let is_linked = link(&own).is_some() && link(&own) == link(&first);
            if is_linked && !has_failed && !(self.rules.dry_run && is_written) {
                self.tally.count_existing(&pair);
                self.tally.report.lock().unchanged += 1;
                continue;
            }
            let seen = pair.target.take();
            let is_blind = self.rules.comparison == Comparison::None;
            pair.target = if is_blind { own.map(Box::new) } else { seen };
            let is_replaceable =
                |it: &TreeEntry| self.rules.replaces && !it.is_dir() && !it.is_recent;
            let may_link = !has_failed && pair.target.as_deref().is_none_or(is_replaceable);
            let item = Item::new(Some(dir.clone()), pair);
            match first.filter(|it| !it.is_dir()) {
                _ if may_link && self.rules.dry_run => {
                    self.tally.announce(TreeChange::Copy, &item.pair.path);
                }
                Some(first) if may_link => links.push((item, first)),
                _ => separate.push(item),
            }
        }
        self.touch(links.iter().map(|it| &it.0.scope).collect())
            .await?;
        let results = self.target.link(&links).await?;
        for ((item, _), result) in links.into_iter().zip(results) {
            if result.is_err() {
                separate.push(item);
                continue;
            }
            let size = item.pair.source().size;
            self.tally.announce(TreeChange::Copy, &item.pair.path);
            self.tally
                .count_copy(&item, [size, 0, 0], NotKept::default());
            self.tally
                .progress
                .advance(if self.has_total() { size } else { 0 });
        }
        for item in &mut separate {
            item.loses_link = true;
            item.pair
                .target
                .take_if(|_| self.rules.comparison == Comparison::None);
        }
        let mut work = self.work_for(separate);
        work.extend((!rest.is_empty()).then(|| Work::Link(dir, rest)));
        Ok(work)
    }
}

fn target_of(item: &Item) -> &TreeEntry {
    let target = item.pair.target.as_ref();
    target.expect("only an existing entry is compared")
}
