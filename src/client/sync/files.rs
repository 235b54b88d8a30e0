//! Inspects a batch of names in one directory, decides about each, and acts.

use crate::local::names;
use crate::local::{is_part_file, remote_path};
use crate::sync::compare::{Action, Paired, Period, Rules};
use crate::sync::item::{Item, is_dir};
use crate::sync::options::{Direction, SyncOptions};
use crate::sync::report::{SyncChange, left_alone};
use crate::sync::run::{Directory, Run, Scope, Task, Work, occupy};
use crate::transfer::progress::NoProgress;
use crate::transfer::small_files::in_batches;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkHash, Kind};
use dfs_proto::EntryInfo;
use futures::future::join_all;
use std::os::unix::ffi::OsStrExt;
use tokio_util::io::InspectWriter;

/// Requests for extended attributes that one batch has in flight.
const XATTR_READS_MAX: usize = 16;

impl Run<'_> {
    pub(super) async fn compare(
        &self,
        scope: &Scope,
        names: Vec<Paired<EntryInfo>>,
        remote_period: Period,
    ) -> Result<Vec<Task>> {
        let dir = scope.as_ref().expect("names come from a directory");
        let item = |name: Paired<EntryInfo>| (name.is_local, item_in(dir, name));
        let items: Vec<_> = names.into_iter().map(item).collect();
        let options = self.options.clone();
        let direction = self.direction;
        let inspect_all = move || {
            let inspect = |(is_local, mut item): (bool, Item)| {
                if !is_included(&mut item, is_local, direction, &options)? {
                    return Ok(None);
                }
                if options.archive {
                    item.read_local_xattrs()?;
                }
                Ok(Some(item))
            };
            items.into_iter().map(inspect).collect::<Vec<Result<_>>>()
        };
        let mut included = Vec::new();
        for inspected in self.client.env().run_blocking(inspect_all).await {
            match inspected {
                Ok(Some(item)) => included.push(item),
                Ok(None) => occupy(scope),
                Err(error) => self.fail(scope, error)?,
            }
        }
        let elapsed = self.started.elapsed();
        let local_period = Period::until(self.client.env().clock.wall(), elapsed);
        let period = direction.order(local_period, remote_period).1;
        for item in &mut included {
            let written = item.target_time(direction);
            item.is_target_recent = written.is_some_and(|time| period.contains(time));
        }
        let included = self.complete(scope, included).await?;
        self.decide(scope, included).await
    }

    /// Fetches what the listing lacks, and returns the items for which that worked.
    async fn complete(&self, scope: &Scope, mut items: Vec<Item>) -> Result<Vec<Item>> {
        let archive = self.options.archive;
        let is_incomplete = |item: &mut Item| item.is_incomplete(archive);
        let mut incomplete: Vec<Item> = items.extract_if(.., is_incomplete).collect();
        while !incomplete.is_empty() {
            let mut some = incomplete.split_off(incomplete.len().saturating_sub(XATTR_READS_MAX));
            let mut reads = Vec::new();
            for item in &mut some {
                reads.push(item.complete(self.client, archive));
            }
            let results = join_all(reads).await;
            for (item, result) in some.into_iter().zip(results) {
                match result {
                    Ok(()) => items.push(item),
                    Err(error) => self.fail(scope, error)?,
                }
            }
        }
        Ok(items)
    }

    /// Decides about items of which both sides are known, and acts.
    pub(super) async fn decide(&self, scope: &Scope, items: Vec<Item>) -> Result<Vec<Task>> {
        let rules = self.rules_in(scope);
        let decide = |item: Item| {
            let (source, target) = item.states(self.direction);
            (rules.decide(source, target), item)
        };
        self.act(scope, items.into_iter().map(decide).collect())
            .await
    }

    /// Makes the changes that take one request for all items, and returns tasks for the others.
    async fn act(&self, scope: &Scope, actions: Vec<(Action, Item)>) -> Result<Vec<Task>> {
        let [mut copy, mut verify, mut update, mut remove] = [const { Vec::new() }; 4];
        let mut dirs = Vec::new();
        for (action, item) in actions {
            match action {
                Action::Skip => self.tally.report.lock().unchanged += 1,
                Action::Keep => occupy(scope),
                Action::LeaveOut => self.tally.report.lock().not_kept.special_files += 1,
                Action::Refuse => self.fail(scope, self.in_the_way(&item))?,
                Action::Copy | Action::SetAttrs | Action::Remove | Action::Enter
                    if item.is_target_recent =>
                {
                    self.fail(scope, left_alone().at(item.target_name(self.direction)))?;
                }
                Action::Copy => copy.push(item),
                Action::Verify => verify.push(item),
                Action::SetAttrs => update.push(item),
                Action::Remove => remove.push(item),
                Action::Enter => dirs.push(Work::Enter(Box::new(item))),
            }
        }
        self.remove(scope, &remove).await?;
        if self.begin(scope, SyncChange::Update, &update).await {
            for updated in self.target.set_attrs(update).await? {
                match updated {
                    Ok(not_kept) => self.count(SyncChange::Update, not_kept),
                    Err(error) => self.fail(scope, error)?,
                }
            }
        }
        let bytes = |item: &Item| item.bytes(self.direction);
        if !copy.is_empty() {
            let total = copy.iter().map(bytes).fold(0, u64::saturating_add);
            self.tally.progress.expect(copy.len() as u64, total);
        }
        let copies = in_batches(copy, bytes).into_iter().map(Work::Copy);
        let checks = in_batches(verify, bytes).into_iter().map(Work::Verify);
        let all = copies.chain(checks).chain(dirs);
        Ok(all.map(|work| work.within(scope)).collect())
    }

    pub(super) async fn copy(&self, scope: &Scope, items: Vec<Item>) -> Result<()> {
        if self.begin(scope, SyncChange::Copy, &items).await {
            let copied = self.target.copy(items).await?;
            self.tally.report.lock().add_copies(&copied);
        }
        Ok(())
    }

    /// Compares the contents of regular files, and acts.
    pub(super) async fn verify(&self, scope: &Scope, items: Vec<Item>) -> Result<Vec<Task>> {
        let hash_all = move || {
            let hash = |item: Item| (item.entry().hash().ok(), item);
            items.into_iter().map(hash).collect::<Vec<_>>()
        };
        let mut actions = Vec::new();
        for (local, item) in self.client.env().run_blocking(hash_all).await {
            // A copy repairs a target that cannot be read, and reports such a source.
            let is_equal = local.is_some() && local == self.remote_hash(&item).await;
            let action = match item.states(self.direction) {
                (Some(source), Some(target)) if is_equal => {
                    self.rules_in(scope).for_equal_content(source, target)
                }
                _ => Action::Copy,
            };
            actions.push((action, item));
        }
        self.act(scope, actions).await
    }

    /// Returns the hash of the version that was listed, if need be by downloading it. `None` if it
    /// cannot be read.
    async fn remote_hash(&self, item: &Item) -> Option<ChunkHash> {
        let (Some(EntryInfo::File(file)), Ok(path)) = (&item.info, &item.path) else {
            return None;
        };
        if file.hash().is_some() {
            return file.hash();
        }
        let _turn = self.hashing.lock().await;
        let options = self.options.for_get();
        let mut hasher = blake3::Hasher::new();
        let mut sink = InspectWriter::new(tokio::io::sink(), |bytes: &[u8]| {
            hasher.update(bytes);
        });
        let read = self
            .client
            .files()
            .cat(path, &mut sink, &options, &NoProgress);
        let is_listed_version = read.await.ok()?.etag == file.etag();
        is_listed_version.then(|| ChunkHash(*hasher.finalize().as_bytes()))
    }

    fn rules_in(&self, scope: &Scope) -> Rules {
        scope.as_ref().map_or(self.rules, |dir| dir.rules)
    }
}

fn item_in(dir: &Directory, Paired { name, remote, .. }: Paired<EntryInfo>) -> Item {
    let relative = match dir.item.relative.as_str() {
        "." => names::escape(&name).into_owned(),
        parent => format!("{parent}/{}", names::escape(&name)),
    };
    let path = dir.item.path.as_ref().map_err(Error::clone);
    let path = path.and_then(|dir| remote_path(dir, &name));
    let entry = dir.local.as_ref().map(|local| local.child(name));
    Item::new(relative, entry, path, remote)
}

/// Inspects the local side, if the listing had it. Returns false for what must be neither copied
/// nor removed: what is excluded on either side, and the part files of downloads. Blocking.
fn is_included(
    item: &mut Item,
    is_local: bool,
    direction: Direction,
    options: &SyncOptions,
) -> Result<bool> {
    let excludes = &options.excludes;
    if excludes.matches(&item.relative, false) {
        return Ok(false);
    }
    if is_local {
        item.inspect()?;
    }
    let is_remote_dir = item.info.as_ref().map(EntryInfo::kind) == Some(Kind::Dir);
    if (is_remote_dir || is_dir(item.local.as_ref())) && excludes.matches(&item.relative, true) {
        return Ok(false);
    }
    if !is_local {
        return Ok(true);
    }
    let local = || item.entry().path();
    let is_hidden = item.entry().name().as_bytes().starts_with(b".");
    match (direction, &item.local, &item.path) {
        _ if is_hidden && is_part_file(&local()) => Ok(false),
        (Direction::Push, None, _) => {
            Err(Error::not_found("it vanished during the sync").at(local().display()))
        }
        (Direction::Push, _, Err(error)) => Err(Error {
            path: Some(local().display().to_string()),
            ..error.clone()
        }),
        // The cluster cannot hold it, so this may be the only copy.
        (Direction::Pull, Some(_), Err(error)) if options.delete => {
            let why = format!(
                "not deleted, because the source cannot have it ({})",
                error.message
            );
            let error = Error::failed(why).at(local().display());
            Err(error.hint("remove it yourself, or leave it out with --exclude"))
        }
        _ => Ok(true),
    }
}
