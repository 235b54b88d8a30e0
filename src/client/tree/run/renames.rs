//! Applies the renames between the base and the source to the target, before anything is copied.
//!
//! A renamed entry keeps its versions, settings and snapshots, and needs neither room nor the right to
//! read it. Each rename is conditional on the ids that the target had in the base. One that is not
//! possible is left to the walk, which copies the entry and then removes it.

use crate::transfer::report::TreeChange;
use crate::tree::attrs::{OWNER_RIGHTS, SHARED_RIGHTS};
use crate::tree::compare::{attrs_of, is_dir, is_same_version, is_unchanged, may_be_copy};
use crate::tree::remote::RemoteTree;
use crate::tree::run::copier::{Base, Renamed};
use crate::tree::tally::Tally;
use crate::tree::walk::{Rename, RenameMap};
use crate::upload::write::target::in_dir;
use crate::upload::write::writer::Writer;
use dfs_access::{Acls, UnderPolicy};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, FileId, Precondition, Replacement};
use dfs_proto::{AttrChanges, EntryInfo, Op, PosixOptions};
use futures::future::try_join3;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// A rename waits for a later round while another one changes its paths. This bounds the rounds.
const ROUNDS_MAX: usize = 64;

pub(super) struct Renamer<'a> {
    pub(super) source: &'a RemoteTree,
    pub(super) target: &'a RemoteTree,
    pub(super) base: &'a Base,
    pub(super) writer: &'a Writer<'a>,
    pub(super) tally: &'a Tally<'a>,
    pub(super) dry_run: bool,
}

/// A rename whose turn has come.
struct Ready {
    rename: Rename,
    /// Where the entry is now.
    from: DfsPath,
    /// What has its new name is renamed too.
    displaces_renamed: bool,
}

/// The state of the paths that a batch of renames involves, by their present paths.
#[derive(Default)]
struct PathStates(HashMap<DfsPath, PathState>);

struct PathState {
    /// What the source has there.
    wanted: Option<EntryInfo>,
    /// What is there now, as the base has it in the source and in the target.
    original: Option<EntryInfo>,
    copy: Option<EntryInfo>,
}

/// What has been done so far.
#[derive(Default)]
struct Progress {
    map: RenameMap,
    new_dirs: HashMap<DfsPath, FileId>,
}

impl Renamer<'_> {
    pub(super) async fn rename_all(&self, mut pending: Vec<Rename>) -> Result<Renamed> {
        pending.sort_by_cached_key(|it| (it.to.depth(), it.to.clone()));
        let mut done = Progress::default();
        for _ in 0..ROUNDS_MAX {
            let ready = take_ready(&mut pending, &done.map);
            if ready.is_empty() {
                break;
            }
            for batch in ready.chunks(BATCH_ITEMS_MAX) {
                self.rename_batch(batch, &mut done).await?;
            }
        }
        Ok(Renamed {
            map: done.map.into(),
            new_dirs: done.new_dirs.into_values().collect(),
        })
    }

    async fn rename_batch(&self, batch: &[Ready], done: &mut Progress) -> Result<()> {
        let states = self.read_states(batch, &done.map).await?;
        let mut batch = Vec::from_iter(batch.iter().filter(|it| states.permits(it)));
        self.make_parents(&batch, &states, done).await?;
        let dir_id = |dir: DfsPath| done.new_dirs.get(&dir).copied().or(states.dir_id(&dir));
        batch.retain(|it| it.rename.to.parent().and_then(dir_id).is_some());
        for ready in &batch {
            self.tally
                .announce_rename(&ready.rename.from, &ready.rename.to);
        }
        // What it holds by now may have been private only because of its old directory. The walk
        // opens it again when that is undone.
        let mut closed = Vec::new();
        let mut ops = Vec::new();
        for ready in batch.iter().filter(|it| states.must_close(it, self.base)) {
            let mut attrs = AttrChanges::default();
            attrs.mode.clear = SHARED_RIGHTS;
            closed.push(&ready.from);
            ops.push(Op::SetAttrs {
                path: self.target.path(&ready.from)?,
                precondition: states
                    .id(&ready.from)
                    .map_or(Precondition::Absent, Precondition::Is),
                attrs,
                posix: None,
            });
        }
        for (path, is_closed) in closed.into_iter().zip(self.send(ops).await?) {
            if is_closed.is_none() {
                batch.retain(|it| it.from != *path);
            }
        }
        let mut ops = Vec::new();
        for Ready { rename, from, .. } in &batch {
            let occupant = states.id(&rename.to);
            let op = Op::Rename {
                from: self.target.path(from)?,
                to: self.target.path(&rename.to)?,
                replace: occupant.map_or(Replacement::Never, |_| Replacement::Exchange),
                posix: None,
            };
            ops.push(op.posix(PosixOptions {
                entry: states.id(from),
                to_dir: rename.to.parent().and_then(dir_id),
                to_entry: occupant,
                ..PosixOptions::for_command(None)
            }));
        }
        for (Ready { rename, from, .. }, result) in batch.into_iter().zip(self.send(ops).await?) {
            if result.is_some() {
                let mut moves = vec![(rename.from.clone(), rename.to.clone())];
                let occupant = states.id(&rename.to).and(done.map.former_path(&rename.to));
                moves.extend(occupant.map(|former| (former, from.clone())));
                done.map.apply(&moves);
                self.tally.report.lock().renamed += u64::from(!self.dry_run);
            }
        }
        Ok(())
    }

    async fn read_states(&self, batch: &[Ready], done: &RenameMap) -> Result<PathStates> {
        let mut paths = BTreeSet::new();
        for ready in batch {
            paths.extend(ancestors(&ready.rename.to).chain([ready.from.clone()]));
        }
        let paths = Vec::from_iter(paths);
        let formers = Vec::from_iter(paths.iter().map(|it| done.former_path(it)));
        let existing = Vec::from_iter(formers.iter().flatten().cloned());
        let (wanted, originals, copies) = try_join3(
            self.source.find_all(&paths),
            self.base.source.find_all(&existing),
            self.base.target.find_all(&existing),
        )
        .await?;
        let mut present = originals.into_iter().zip(copies);
        let mut states = PathStates::default();
        for ((path, former), wanted) in paths.into_iter().zip(formers).zip(wanted) {
            let present = former.and_then(|_| present.next());
            // Without its state, no rename may involve the path.
            if let (Ok(wanted), (Ok(original), Ok(copy))) =
                (wanted, present.unwrap_or((Ok(None), Ok(None))))
            {
                states.0.insert(
                    path,
                    PathState {
                        wanted,
                        original,
                        copy,
                    },
                );
            }
        }
        Ok(states)
    }

    /// Creates the missing directories above the new names. They are private until the walk has been there.
    async fn make_parents(
        &self,
        batch: &[&Ready],
        states: &PathStates,
        done: &mut Progress,
    ) -> Result<()> {
        let mut levels = BTreeMap::<_, BTreeSet<_>>::new();
        for dir in batch.iter().flat_map(|it| ancestors(&it.rename.to).skip(1)) {
            if states.id(&dir).is_none() && !done.new_dirs.contains_key(&dir) {
                levels.entry(dir.depth()).or_default().insert(dir);
            }
        }
        for level in levels.into_values() {
            let mut dirs = Vec::new();
            let mut ops = Vec::new();
            for dir in level {
                let id_of = |it: DfsPath| done.new_dirs.get(&it).copied().or(states.dir_id(&it));
                if let Some(parent) = dir.parent().and_then(id_of) {
                    let mkdir = Op::Mkdir {
                        path: self.target.path(&dir)?,
                        parents: false,
                        attrs: AttrChanges::mode(OWNER_RIGHTS),
                        posix: None,
                    };
                    ops.push(in_dir(mkdir, Some(parent)));
                    dirs.push(dir);
                }
            }
            for (dir, id) in dirs.into_iter().zip(self.send(ops).await?) {
                // In a dry run, the walk finds it missing.
                if id.is_some() && !self.dry_run {
                    self.tally.announce(TreeChange::Mkdir, &dir);
                    self.tally.count(TreeChange::Mkdir);
                }
                done.new_dirs.extend(id.map(|id| (dir, id)));
            }
        }
        Ok(())
    }

    /// Returns the id of each operation's entry; `None` if it was rejected. A dry run rejects none.
    async fn send(&self, ops: Vec<Op>) -> Result<Vec<Option<FileId>>> {
        if self.dry_run {
            return Ok(vec![Some(FileId(0)); ops.len()]);
        }
        let mut ids = Vec::with_capacity(ops.len());
        for result in self.writer.send_unnamed(ops).await? {
            ids.push(match result {
                Ok(done) => Some(done.etag.id),
                Err(error) if error.may_have_happened => return Err(error),
                Err(error) => {
                    self.tally
                        .progress
                        .note(&format!("{error}; it is copied instead"));
                    None
                }
            });
        }
        Ok(ids)
    }
}

impl PathStates {
    /// Returns the id of what the target has at a path.
    fn id(&self, path: &DfsPath) -> Option<FileId> {
        self.0.get(path)?.copy.as_ref().map(EntryInfo::id)
    }

    fn dir_id(&self, path: &DfsPath) -> Option<FileId> {
        self.0
            .get(path)?
            .copy
            .as_ref()
            .filter(|it| is_dir(it))
            .map(EntryInfo::id)
    }

    /// Returns whether a rename is possible, and lets no user read what that user may not.
    fn permits(
        &self,
        Ready {
            rename,
            from,
            displaces_renamed,
        }: &Ready,
    ) -> bool {
        let is_known = ancestors(&rename.to).all(|it| self.0.contains_key(&it));
        let (true, Some(mover)) = (is_known, self.0.get(from)) else {
            return false;
        };
        let place = &self.0[&rename.to];
        let (Some(old), Some(new), Some(copy)) = (&mover.original, &place.wanted, &mover.copy)
        else {
            return false;
        };
        // An earlier run may have failed to bring the target's entries up to date.
        let is_stale = |original: &EntryInfo, copy: &EntryInfo| {
            let has_content = match (original, copy) {
                (EntryInfo::File(original), EntryInfo::File(copy)) => may_be_copy(original, copy),
                _ => is_dir(original) == is_dir(copy),
            };
            !has_content || attrs_of(copy).mode & !attrs_of(original).mode & SHARED_RIGHTS != 0
        };
        // A bucket policy may give other rights to the new name, whatever the modes.
        let parent = rename.to.parent().and_then(|it| self.0[&it].copy.as_ref());
        let is_under_policy = |it: &EntryInfo| attrs_of(it).extensions.contains::<UnderPolicy>();
        let has_policy = is_under_policy(copy)
            && parent.is_none_or(|it| is_under_policy(it) || has_documents(it));
        let is_as_wanted = match (old, new) {
            (EntryInfo::File(old), EntryInfo::File(new)) => is_same_version(old, new),
            _ => is_unchanged(old, new),
        };
        if is_stale(old, copy) || has_policy && !is_as_wanted {
            return false;
        }
        if from.parent() == rename.to.parent() {
            // A file that is to be replaced gets a new version instead, and so keeps its history.
            return *displaces_renamed
                || place
                    .copy
                    .as_ref()
                    .is_none_or(|it| is_dir(it) || is_dir(old));
        }
        let is_as_closed = |path: DfsPath| match &self.0[&path] {
            PathState {
                original: Some(old),
                wanted: Some(new),
                copy: Some(copy),
            } => is_dir(old) && is_as_closed(old, new) && !is_stale(old, copy),
            state => state.copy.is_none(),
        };
        place.copy.is_none()
            && (is_dir(old) || is_as_wanted && self::is_as_closed(old, new))
            && ancestors(&rename.to).skip(1).all(is_as_closed)
    }

    /// Returns whether a directory goes to another one, and may differ from its source.
    fn must_close(&self, Ready { rename, from, .. }: &Ready, base: &Base) -> bool {
        let both = self.0[from]
            .original
            .as_ref()
            .zip(self.0[&rename.to].wanted.as_ref());
        from.parent() != rename.to.parent()
            && both.is_some_and(|(old, new)| {
                is_dir(old) && !(base.is_complete && is_unchanged(old, new))
            })
    }
}

/// Returns whether an entry gives no user more rights in its old state than in its new one.
fn is_as_closed(old: &EntryInfo, new: &EntryInfo) -> bool {
    let [old_attrs, new_attrs] = [old, new].map(attrs_of);
    let subjects = |it: &dfs_core::types::Attrs| (it.uid, it.gid, Acls::of(it));
    subjects(old_attrs) == subjects(new_attrs)
        && old_attrs.mode & !new_attrs.mode & SHARED_RIGHTS == 0
        && has_documents(old) == has_documents(new)
}

fn has_documents(entry: &EntryInfo) -> bool {
    matches!(entry, EntryInfo::Dir(dir) if dir.has_documents())
}

/// Returns a path and all above it.
fn ancestors(path: &DfsPath) -> impl Iterator<Item = DfsPath> + use<> {
    std::iter::successors(Some(path.clone()), DfsPath::parent)
}

/// Takes the renames that can be made now, in any order. Drops those that an ancestor's has made.
fn take_ready(pending: &mut Vec<Rename>, done: &RenameMap) -> Vec<Ready> {
    let with_path = |rename: Rename| {
        let from = done.present_path(&rename.from)?;
        (from != rename.to).then_some((rename, from))
    };
    let all = Vec::from_iter(pending.drain(..).filter_map(with_path));
    let sources = HashSet::<_>::from_iter(all.iter().map(|it| it.1.clone()));
    let targets = HashSet::<_>::from_iter(all.iter().map(|it| it.0.to.clone()));
    // The paths that the chosen renames change, and the directories above those.
    let mut changed = HashSet::new();
    let mut above = HashSet::new();
    let mut ready = Vec::new();
    for (rename, from) in all {
        let displaces_renamed = sources.contains(&rename.to);
        let mut parents = ancestors(&rename.to).skip(1);
        let is_busy =
            |path| above.contains(path) || ancestors(path).any(|it| changed.contains(&it));
        let must_wait = parents.any(|it| sources.contains(&it) || targets.contains(&it))
            || displaces_renamed && from.parent() != rename.to.parent()
            || is_busy(&from)
            || is_busy(&rename.to);
        if must_wait {
            pending.push(rename);
            continue;
        }
        for path in [&from, &rename.to] {
            changed.insert(path.clone());
            above.extend(ancestors(path).skip(1));
        }
        ready.push(Ready {
            rename,
            from,
            displaces_renamed,
        });
    }
    ready
}
