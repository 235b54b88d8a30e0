//! Pure: the output that a shard will give an operation, if the cache proves that it will succeed.
//!
//! This repeats only the shard's rules for the common case: users who change their own entries in
//! their own directories. Any other operation is sent at once, so the shard decides on every error.

use super::apply::{OWNER_ALL, owns_with};
use super::tree::{Tree, ancestors};
use bytes::Bytes;
use dfs_access::{AclChange, Acls, PublicObject};
use dfs_core::limits::LINK_TARGET_BYTES_MAX;
use dfs_core::types::{
    Attrs, DfsPath, ETag, ErasedVersions, FileId, FileInfo, FileVersion, Generation, Kind,
    MODE_BITS, Precondition, Quota, Replacement, SET_ID_BITS, Special, Timestamp,
};
use dfs_proto::delegation::DelegationGrant;
use dfs_proto::{
    AttrChanges, Body, Effect, EntryInfo, ModeChange, Op, OpOutput, PosixAttrs, PosixOptions,
    Removal, Write,
};

/// On a directory: new entries get its group, and new directories this bit too.
const SET_GID: u16 = 0o2000;

/// What the output of the next operation depends on.
pub(super) struct Predictor<'a> {
    pub tree: &'a Tree,
    pub grant: &'a DelegationGrant,
    pub time: Timestamp,
    /// The id of the entry that the operation creates, if it creates one.
    pub new_id: FileId,
    /// The result of [`content_after`](super::apply::content_after).
    pub content: Option<&'a Bytes>,
}

impl Predictor<'_> {
    /// Returns `None` unless the operation is certain to succeed.
    pub fn predict(&self, op: &Op) -> Option<OpOutput> {
        let options = op.posix_options().filter(|_| op.has_posix_form())?;
        let path = op.path()?;
        let entry = self.entry(path, options.entry)?;
        match op {
            Op::Mkdir { attrs: changes, .. } if entry.is_none() => {
                let parent = self.parent(path, options.dir)?;
                let mut attrs = self.changed(self.new_attrs(parent, 0o755), Kind::Dir, changes)?;
                attrs.mode = changes.mode_of_new(Kind::Dir, attrs.mode, &Acls::of(parent));
                attrs.mode |= parent.mode & SET_GID;
                Some(output(dir_etag(self.new_id), Effect::Attrs(attrs)))
            }
            Op::Write(write) => match entry {
                None => self.create(self.parent(path, options.dir)?, write),
                Some(EntryInfo::File(file)) if options.dir.is_none() => {
                    self.write(file, write, options)
                }
                Some(_) => None,
            },
            Op::SetAttrs {
                precondition,
                attrs: changes,
                ..
            } => {
                let entry = entry?;
                require(*precondition == Precondition::Is(entry.id()) && options.dir.is_none())?;
                require(*changes != AttrChanges::default())?;
                let attrs = match entry {
                    EntryInfo::File(file) => {
                        PosixAttrs::new(&file.attrs, file.size, file.generation())
                    }
                    dir => PosixAttrs::new(dir.attrs()?, 0, Generation::default()),
                };
                let attrs = self.changed(attrs, entry.kind(), changes)?;
                Some(output(etag_of(entry), Effect::Attrs(attrs)))
            }
            Op::Remove {
                what,
                precondition: Precondition::Any,
                purge: false,
                ..
            } => {
                self.parent(path, options.dir)?;
                require(match entry?.kind() {
                    Kind::Dir => {
                        *what == Removal::EmptyDir
                            && !self.grant.has_admin_dirs
                            && self.tree.list(path, None, 1)?.0.is_empty()
                    }
                    _ => *what == Removal::File,
                })?;
                Some(output(etag_of(entry?), Effect::ChangedAt(self.time)))
            }
            Op::Rename {
                from, to, replace, ..
            } => {
                self.check_rename(entry?, from, to, *replace, options)?;
                Some(output(etag_of(entry?), Effect::ChangedAt(self.time)))
            }
            _ => None,
        }
    }

    fn create(&self, parent: &Attrs, write: &Write) -> Option<OpOutput> {
        require(write.precondition == Precondition::Absent)?;
        let (kind, size, mode) = match &write.body {
            Body::Replace { checksum: None, .. } => (Kind::File, self.content?.len(), 0o644),
            Body::Special(Special::Symlink(target)) => {
                require(
                    (1..=LINK_TARGET_BYTES_MAX).contains(&target.len()) && !target.contains(&0),
                )?;
                (Kind::Symlink, target.len(), 0o777)
            }
            _ => return None,
        };
        let (etag, generation) = self.new_version(self.new_id, FileVersion(1));
        let attrs = PosixAttrs {
            size: size as u64,
            generation,
            ..self.new_attrs(parent, mode)
        };
        let mut attrs = self.changed(attrs, kind, &write.attrs)?;
        attrs.mode = write.attrs.mode_of_new(kind, attrs.mode, &Acls::of(parent));
        Some(output(etag, Effect::Attrs(attrs)))
    }

    fn write(&self, file: &FileInfo, write: &Write, options: &PosixOptions) -> Option<OpOutput> {
        let appends = matches!(write.body, Body::Edit(_));
        require(match write.precondition {
            Precondition::Matches(etag) => etag == file.etag(),
            Precondition::Is(id) => appends && id == file.attrs.id,
            _ => false,
        })?;
        let version = file.version.next();
        let ErasedVersions(gaps) = file.attrs.extensions.get().unwrap_or_default();
        require(file.kind() == Kind::File && gaps.iter().all(|(start, _)| *start != version.0))?;
        let (etag, mut generation) = self.new_version(file.attrs.id, version);
        if appends || options.keeps_generation {
            generation = file.generation();
        }
        let mut attrs = PosixAttrs::new(&file.attrs, self.content?.len() as u64, generation);
        attrs.mtime = self.time;
        attrs.mode &= !SET_ID_BITS;
        Some(output(
            etag,
            Effect::Attrs(self.changed(attrs, Kind::File, &write.attrs)?),
        ))
    }

    fn check_rename(
        &self,
        moved: &EntryInfo,
        from: &DfsPath,
        to: &DfsPath,
        replace: Replacement,
        options: &PosixOptions,
    ) -> Option<()> {
        self.parent(from, options.dir)?;
        self.parent(to, options.to_dir)?;
        require(!to.is_at_or_below(from))?;
        // The entry may be larger than the margin of a quota that it enters.
        for entered in ancestors(to).take_while(|dir| !from.is_at_or_below(dir)) {
            require(
                !self
                    .tree
                    .dir(&entered)?
                    .attrs
                    .extensions
                    .contains::<Quota>(),
            )?;
        }
        // Only the shard knows whether a public ACL would gain an effect.
        require(!moved.attrs()?.extensions.contains::<PublicObject>())?;
        if let EntryInfo::Dir(dir) = moved {
            require(!self.grant.has_admin_dirs)?;
            // Only the shard knows whether the paths below it, also in the trash, may get longer.
            require(to.depth() <= from.depth() && to.as_str().len() <= from.as_str().len())?;
            require(owns_with(self.grant, &dir.attrs, OWNER_ALL))?;
        }
        require(match (self.entry(to, options.to_entry)?, replace) {
            (None, Replacement::Posix | Replacement::Never) => true,
            (Some(EntryInfo::File(_)), Replacement::Posix) => moved.kind() != Kind::Dir,
            _ => false,
        })
    }

    /// Returns what a path refers to, if that is the expected entry and is the user's own.
    fn entry(&self, path: &DfsPath, expected: Option<FileId>) -> Option<Option<&EntryInfo>> {
        require(!path.exceeds_live_limits())?;
        let entry = self.tree.get(path)?;
        require(expected.is_none() || expected == entry.map(EntryInfo::id))?;
        if let Some(entry) = entry {
            require(owns_with(self.grant, entry.attrs()?, 0))?;
        }
        Some(entry)
    }

    /// Returns the directory of a name, if it is the expected one and the user may change its entries.
    fn parent(&self, path: &DfsPath, expected: Option<FileId>) -> Option<&Attrs> {
        let attrs = &self.tree.dir(&path.parent()?)?.attrs;
        require(
            expected.is_none_or(|id| id == attrs.id) && owns_with(self.grant, attrs, OWNER_ALL),
        )?;
        Some(attrs)
    }

    fn new_version(&self, id: FileId, version: FileVersion) -> (ETag, Generation) {
        let incarnation = self.grant.incarnation;
        (
            ETag {
                id,
                version,
                incarnation,
            },
            Generation {
                version,
                incarnation,
            },
        )
    }

    fn new_attrs(&self, parent: &Attrs, mode: u16) -> PosixAttrs {
        let inherits_group = parent.mode & SET_GID != 0;
        PosixAttrs {
            ctime: self.time,
            mtime: self.time,
            uid: self.grant.uid,
            gid: if inherits_group {
                parent.gid
            } else {
                self.grant.gid
            },
            mode,
            size: 0,
            generation: Generation::default(),
        }
    }

    fn changed(
        &self,
        mut attrs: PosixAttrs,
        kind: Kind,
        changes: &AttrChanges,
    ) -> Option<PosixAttrs> {
        require(
            changes.xattrs.is_none()
                && changes.source.is_none()
                && (changes.mode.clear | changes.mode.set) & !MODE_BITS == 0,
        )?;
        if let Some(acls) = &changes.acls {
            // Only an edit depends on the present ACLs.
            let is_edit = |change: &AclChange| matches!(change, AclChange::Edit(_));
            require(!is_edit(&acls.access) && !is_edit(&acls.default))?;
            acls.apply(kind, Acls::default(), attrs.mode).ok()?;
        }
        if (changes.uid.is_some() || changes.gid.is_some()) && kind != Kind::Dir {
            attrs.mode &= !SET_ID_BITS;
        }
        let new = PosixAttrs {
            ctime: self.time,
            mtime: changes.mtime.unwrap_or(attrs.mtime),
            uid: changes.uid.unwrap_or(attrs.uid),
            gid: changes.gid.unwrap_or(attrs.gid),
            mode: changes.mode.apply(attrs.mode),
            ..attrs
        };
        let gives_away = new.uid != attrs.uid || ![attrs.gid, self.grant.gid].contains(&new.gid);
        let sets_ids = changes.mode != ModeChange::default() && new.mode & SET_ID_BITS != 0;
        require(self.grant.is_admin || !gives_away && !sets_ids)?;
        Some(new)
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn output(etag: ETag, effect: Effect) -> OpOutput {
    OpOutput { etag, effect }
}

fn etag_of(entry: &EntryInfo) -> ETag {
    match entry {
        EntryInfo::File(file) => file.etag(),
        dir => dir_etag(dir.id()),
    }
}

fn dir_etag(id: FileId) -> ETag {
    ETag {
        id,
        ..OpOutput::UNCHANGED.etag
    }
}
