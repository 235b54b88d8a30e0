//! Turns a batch of steps into work. It enters the batch's directories, and removes what is due.

use crate::api::error::left_alone;
use crate::transfer::report::TreeChange;
use crate::tree::directory::{Directory, EndedDirs, Item, OpenDir, Scope, update};
use crate::tree::entry::{Pair, Place};
use crate::tree::keep::Property;
use crate::tree::plan::{Removals, rest_of_tick};
use crate::tree::run::copier::{Copier, Work};
use crate::tree::walk::Step;
use dfs_core::error::{Error, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::Kind;
use dfs_proto::AttrChanges;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

/// The most names that wait to be linked, at about 1 KiB each. Further ones become separate files.
const LINK_WEIGHT_MAX: usize = 1 << 17;
/// The parts of a backup's file that weigh as much as a name.
const PARTS_PER_NAME: usize = 16;

/// What a walk is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Main,
    Removals,
    Retry,
}

/// The position of a walk.
pub(super) struct Planner {
    /// The directories of the outermost steps that are still to come.
    roots: VecDeque<Scope>,
    /// The directories that were entered and not left.
    stack: Vec<Arc<OpenDir>>,
    pass: Pass,
    ended: EndedDirs,
}

impl Planner {
    pub(super) fn new(roots: VecDeque<Scope>, pass: Pass, ended: &EndedDirs) -> Planner {
        Planner {
            roots,
            stack: Vec::new(),
            pass,
            ended: ended.clone(),
        }
    }

    /// Returns the directory of the next entry.
    fn next_scope(&mut self) -> Scope {
        let innermost = self.stack.last().cloned();
        innermost.or_else(|| self.roots.pop_front().flatten())
    }
}

impl Copier<'_> {
    pub(super) async fn plan(
        &self,
        planner: &mut Planner,
        mut steps: Vec<Step>,
    ) -> Result<Vec<Work>> {
        self.tally.list_planned();
        let roots = planner.roots.iter().take(steps.len()).flatten();
        let open = planner.stack.iter().chain(roots);
        let existing = open.filter(|dir| dir.pair.target_dir().is_some());
        let existing = HashSet::from_iter(existing.map(|dir| dir.pair.path.clone()));
        let errors = self.look_up(&mut steps, existing).await?;
        if planner.pass != Pass::Main {
            self.look_up_in_base(&mut steps).await?;
        }
        let mut dirs = Vec::new();
        let mut leaves = Vec::new();
        for (step, error) in steps.into_iter().zip(errors) {
            match step {
                Step::Enter(pair) => {
                    let dir = Directory::new(planner.next_scope(), pair).open(&planner.ended);
                    self.admit_dir(&dir, error)?;
                    dirs.push(dir.clone());
                    planner.stack.push(dir);
                }
                Step::Leave => drop(planner.stack.pop()),
                Step::Leaf(pair) => leaves.push((Item::new(planner.next_scope(), pair), error)),
                Step::Unlisted(pair, error) => {
                    leaves.push((Item::new(planner.next_scope(), pair), Some(*error)));
                }
                Step::Failed(error) => {
                    let scope = planner.stack.last().cloned();
                    if let Some(dir) = &scope {
                        self.tally.note_missing(&dir.pair.path);
                    }
                    if !scope.as_ref().is_some_and(|dir| dir.is_skipped()) {
                        self.tally.fail(&scope, *error)?;
                    }
                }
                Step::Ignored(note) => {
                    note.inspect(|note| self.tally.progress.note(note));
                    update(&planner.stack.last().cloned(), |dir| dir.is_occupied = true);
                }
            }
        }
        self.enter(dirs).await?;
        let mut files = Vec::new();
        let mut removals = Vec::new();
        for (item, error) in leaves {
            match error {
                _ if item.is_skipped() || self.tally.is_stopped() => {}
                Some(error) => self.tally.fail_item(&item, error)?,
                None if item.pair.source.is_some() => files.extend(self.admit_file(item)?),
                None => removals.extend(self.admit_removal(item, planner.pass)?),
            }
        }
        self.remove(&removals).await?;
        self.await_end_of_tick(&files).await;
        Ok(self.work_for(files))
    }

    /// Waits until any write to these local files changes their listed times. Otherwise a write just after
    /// a sync has read a file could keep its size and time, and every later sync would skip it.
    async fn await_end_of_tick(&self, files: &[Item]) {
        if !self.rules.is_sync() || self.rules.dry_run {
            return;
        }
        let now = self.target_side.env().clock.wall();
        let rest = files
            .iter()
            .filter_map(|item| item.pair.source().as_local())
            .map(|file| rest_of_tick(file.stat.mtime, file.time_step_ns, now))
            .max();
        if let Some(rest) = rest.filter(|it| !it.is_zero()) {
            tokio::time::sleep(rest).await;
        }
    }

    /// Checks what a copy needs of any entry of the source.
    fn check_source(&self, pair: &Pair) -> Result<()> {
        if let Some(tree) = self.target_side.tree() {
            tree.ensure_fits(&pair.path)?;
        }
        let checked = self.mapper.check_owner(&pair.source().attrs);
        checked.map_err(|error| error.at(self.target_side.name(&pair.path)))
    }

    /// Fails or skips a directory in which nothing can be done.
    fn admit_dir(&self, dir: &Directory, error: Option<Error>) -> Result<()> {
        let pair = &dir.pair;
        let skip = || {
            dir.state.lock().is_skipped = true;
            update(&dir.parent, |parent| parent.is_occupied = true);
        };
        let is_replaced = pair.target.is_some() && pair.target_dir().is_none();
        let error = match &pair.source {
            _ if dir.is_skipped() => None,
            _ if error.is_some() => error,
            _ if pair.target.as_ref().is_some_and(|it| it.is_recent) => {
                Some(left_alone().at(self.target_side.name(&pair.path)))
            }
            None => {
                self.must_stay(&dir.parent, pair).then(skip);
                None
            }
            Some(source) if !self.mapper.keeps(source.kind) => {
                self.tally.leave_out(&source.name(), source.kind);
                skip();
                None
            }
            Some(source)
                if source.is_dir() && is_replaced && self.rules.removals == Removals::Never =>
            {
                Some(self.in_the_way(pair))
            }
            Some(_) => (self.check_source(pair).err()).or(self.over_quota.get(&pair.path).cloned()),
        };
        match error {
            // It will not fit after the removals either.
            Some(error) if error.exceeds_quota() => {
                dir.state.lock().is_skipped = true;
                self.tally.note_missing(&pair.path);
                self.tally.fail(&dir.parent, error)
            }
            Some(error) => self.tally.fail_dir(dir, error),
            None => Ok(()),
        }
    }

    /// Creates, opens or updates directories.
    async fn enter(&self, mut dirs: Vec<Arc<OpenDir>>) -> Result<()> {
        dirs.retain(|dir| !dir.is_skipped());
        // A directory makes way only for a file that can be copied.
        for dir in dirs
            .iter()
            .filter(|dir| dir.pair.source.as_ref().is_some_and(|it| !it.is_dir()))
        {
            let is_readable = self.check_readable(&[dir.to_item()]).await?;
            dir.state.lock().is_skipped |= !is_readable;
        }
        self.inspect_dirs(&dirs).await?;
        // A directory needs the id of its parent, and must not be written to before that has its
        // attributes. A file in its place can be removed only from an open directory.
        let replaces_file = |pair: &Pair| {
            pair.source_dir().is_some() && pair.target.is_some() && pair.target_dir().is_none()
        };
        let has_order = self.rules.checks_dir_ids() && self.target_side.tree().is_some()
            || dirs.iter().any(|dir| replaces_file(&dir.pair));
        let mut rounds = BTreeMap::<_, Vec<_>>::new();
        for dir in dirs {
            let depth = (has_order && !self.rules.dry_run).then(|| dir.pair.path.depth());
            rounds.entry(depth).or_default().push(dir);
        }
        for mut round in rounds.into_values() {
            round.retain(|dir| !dir.is_skipped() && !self.tally.is_stopped());
            let blocked = Vec::from_iter(round.iter().filter(|dir| replaces_file(&dir.pair)));
            let files = Vec::from_iter(blocked.iter().map(|dir| dir.to_item()));
            for (dir, is_gone) in blocked.into_iter().zip(self.remove(&files).await?) {
                if !is_gone {
                    dir.state.lock().is_skipped = true;
                    self.tally.note_missing(&dir.pair.path);
                }
            }
            round.retain(|dir| !dir.is_skipped());
            self.enter_round(&round).await?;
        }
        Ok(())
    }

    async fn enter_round(&self, dirs: &[Arc<OpenDir>]) -> Result<()> {
        let changes = Vec::from_iter(dirs.iter().map(|dir| self.change_of(dir)));
        let mut parents = Vec::new();
        for (dir, change) in dirs.iter().zip(&changes) {
            if let Some(change) = change {
                self.tally.announce(*change, &dir.pair.path);
            }
            parents.extend((*change == Some(TreeChange::Mkdir)).then_some(&dir.parent));
        }
        self.touch(parents).await?;
        if !self.rules.dry_run && !dirs.is_empty() {
            self.target.enter(dirs).await?;
        }
        for (dir, change) in dirs.iter().zip(changes) {
            if dir.pair.source_dir().is_none() || dir.is_skipped() {
                continue;
            }
            self.tally.report.lock().count(Kind::Dir, 0);
            if change == Some(TreeChange::Update) && !self.rules.dry_run {
                self.tally.count(TreeChange::Update);
            }
            // A local target counts this when it sets the attributes.
            if change.is_some() && self.target_side.tree().is_some() {
                self.tally
                    .count_not_kept(dir.state.lock().attrs.wanted.not_kept);
            }
        }
        Ok(())
    }

    /// Returns what happens to a directory itself.
    fn change_of(&self, dir: &Directory) -> Option<TreeChange> {
        dir.pair.source_dir()?;
        let Some(target) = dir.pair.target_dir() else {
            return Some(TreeChange::Mkdir);
        };
        let state = dir.state.lock();
        let mut lacking = state.attrs.lacking.clone();
        // Only for a sync is a time a change of its own. Elsewhere it follows the entries.
        lacking.mtime.take_if(|_| !self.rules.is_sync());
        let differs = lacking != AttrChanges::default() || !state.settings.is_empty();
        let is_counted = self.renamed.new_dirs.contains(&target.attrs.id);
        (differs && state.is_adopted && !is_counted).then_some(TreeChange::Update)
    }

    /// Returns a file of the source if it is to be compared or copied now.
    pub(super) fn admit_file(&self, mut item: Item) -> Result<Option<Item>> {
        let source = item.pair.source();
        if item.scope.is_none() {
            let name = || self.target_side.name(&item.pair.path);
            self.tally.file_name.get_or_init(name);
        }
        if self.has_history(&item) {
            return Ok(Some(item));
        }
        if !self.mapper.keeps(source.kind) {
            match source.kind {
                Kind::DeleteMarker => self.tally.report.lock().not_kept.histories += 1,
                kind => self
                    .tally
                    .leave_out(&self.target_side.name(&item.pair.path), kind),
            }
            update(&item.scope, |dir| dir.is_occupied = true);
            return Ok(None);
        }
        if source.as_restored().is_some_and(|it| it.history.is_some()) {
            self.tally.report.lock().not_kept.histories += 1;
        }
        let checked = match item.pair.target_dir() {
            Some(_) => Err(self.in_the_way(&item.pair)),
            None => self.check_source(&item.pair),
        };
        if let Err(error) = checked {
            return self.tally.fail_item(&item, error).map(|()| None);
        }
        let Some(dir) = item.scope.clone() else {
            return Ok(Some(item));
        };
        let keeps_links = self.rules.keep.keeps(Property::HardLinks);
        if let Some(id) = source.link {
            let links = &mut dir.state.lock().links;
            let first = links
                .first_names
                .entry(id)
                .or_insert(item.pair.path.clone());
            let is_further = *first != item.pair.path;
            let mut deferred = self.deferred.lock();
            let weight = link_weight(&item.pair);
            if is_further && keeps_links && deferred.link_weight + weight <= LINK_WEIGHT_MAX {
                deferred.link_weight += weight;
                // The walk must go on while it waits.
                if let Some(Place::Backup(_, permit)) =
                    item.pair.source.as_mut().map(|it| &mut it.place)
                {
                    *permit = None;
                }
                links.further_names.push(item.pair);
                return Ok(None);
            }
            let is_local = source.as_local().is_some();
            item.loses_link = is_local && !deferred.seen_links.insert(id) || is_further;
            let client = self.target_side.tree().map(|tree| &tree.client);
            let is_large = client.is_some_and(|it| source.size > it.embedded_bytes_max());
            if item.loses_link && is_local && is_large && item.pair.target.is_none() {
                deferred.large_links.push(item);
                return Ok(None);
            }
        }
        if let Some(id) = item.pair.target.as_ref().and_then(|it| it.link) {
            item.must_separate = keeps_links && !dir.state.lock().links.claimed.insert(id);
        }
        Ok(Some(item))
    }

    /// Divides files of the source into units of work.
    pub(super) fn work_for(&self, files: Vec<Item>) -> Vec<Work> {
        let (histories, files): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|it| self.has_history(it));
        let (existing, new): (Vec<_>, _) =
            files.into_iter().partition(|it| it.pair.target.is_some());
        let mut work = Vec::from_iter(in_groups(existing, BATCH_ITEMS_MAX).map(Work::Compare));
        work.extend(
            self.target
                .in_batches(histories)
                .into_iter()
                .map(Work::History),
        );
        work.extend(self.copies_of(new));
        work
    }
}

/// Returns what a name that waits to be linked counts towards [`LINK_WEIGHT_MAX`].
pub(super) fn link_weight(pair: &Pair) -> usize {
    1 + pair
        .source()
        .as_restored()
        .map_or(0, |it| it.weight() / PARTS_PER_NAME)
}

fn in_groups<T>(items: Vec<T>, len: usize) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    let next = move || Some(Vec::from_iter(items.by_ref().take(len)));
    std::iter::from_fn(next).take_while(|group| !group.is_empty())
}
