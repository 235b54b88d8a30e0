//! Pure: resolves a path to a file, directory or junction, checking the user's permissions on
//! the way, and a directory to its path.

use crate::delegations::has_writer_below;
use crate::read::records::{dir_record, header, owns_name, parent_link, root_inode};
use crate::schema::keys;
use crate::schema::links::without_names;
use crate::schema::records::{DirRecord, Entry, ParentLink, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::steps::Principal;
use crate::state::intents::has_path;
use crate::state::permission::{Permissions, READ, SEARCH};
use crate::state::resolve::{self, strip_shard_prefix};
use crate::state::write_batch::{WriteBatch, has_intents};
use crate::versioning::chain::VersionChain;
use crate::versioning::markers;
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    ChunkHash, ClusterIncarnation, DfsPath, ErasedVersions, FileId, FileInfo, FileVersion,
    Generation, Gid, GroupId, ImportedFrom, Inode, Kind, S3Checksum, Uid,
};
use dfs_proto::{DirInfo, EntryInfo, SubtreeTag};
use dfs_store::KeyspaceRead;

/// The entry that a path resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupResult {
    Dir {
        inode: Inode,
        record: DirRecord,
    },
    File {
        inode: Inode,
        /// Its parent directory.
        parent: Inode,
        /// Number of its superseded versions that are kept.
        old_versions: u32,
        file: FileInfo,
    },
    /// The root of another shard.
    Junction {
        inode: Inode,
        id: FileId,
        shard: GroupId,
    },
}

/// Passes every check.
static UNCHECKED: Principal = Principal::NODE;

/// One state of a shard, as one user may see it. Every read on behalf of a client is a method of
/// this type.
#[derive(Clone, Copy)]
pub struct UserView<'a> {
    pub(super) view: &'a dyn KeyspaceRead,
    pub(super) user: &'a Principal,
}

impl<'a> UserView<'a> {
    /// Returns the view of a user.
    pub fn new(view: &'a dyn KeyspaceRead, user: &'a Principal) -> UserView<'a> {
        UserView { view, user }
    }

    /// Returns the view of the node itself, from which nothing is hidden.
    pub fn unchecked(view: &'a dyn KeyspaceRead) -> UserView<'a> {
        UserView::new(view, &UNCHECKED)
    }

    /// Resolves a path.
    ///
    /// # Errors
    /// `denied` unless the user may search every ancestor, in whichever shard; `not_found`;
    /// `conflict` if a file is used as a directory; `redirect` below a junction or outside the
    /// shard; `busy` while a component has an intent or the shard is frozen.
    pub fn lookup(&self, path: &DfsPath) -> Result<LookupResult> {
        self.walk(path, |_| {})
    }

    /// Like [`lookup`](Self::lookup), and passes each of the shard's directories on the path to
    /// `visit`, from its root down.
    pub(super) fn walk(
        &self,
        path: &DfsPath,
        mut visit: impl FnMut(Inode),
    ) -> Result<LookupResult> {
        let view = self.view;
        let intents = has_intents(view)?;
        let link = parent_link(view)?;
        let prefix = link.as_ref().map_or(String::new(), ParentLink::prefix);
        if intents && !has_path(view)? || strip_shard_prefix(path.as_str(), &prefix).is_none() {
            return Err(Reason::WrongShard.at(path));
        }
        let user = self.user;
        let denied = |reason: Reason| reason.at(path);
        crate::state::permission::search_above(user, link.as_ref()).map_err(denied)?;
        let mut at = root_inode(view)?;
        visit(at);
        let names = path.names().zip(1_u16..).skip(prefix.matches('/').count());
        let mut names = names.peekable();
        while let Some((name, depth)) = names.next() {
            if !user.admin {
                let dir = dir_permissions(view, at)?;
                user.search(dir, usize::from(depth - 1)).map_err(denied)?;
            }
            if intents && view.get(&keys::intent(at, &name))?.is_some() {
                return Err(Reason::NameLocked.at(path));
            }
            let bytes = view.get(&keys::entry(at, &name))?;
            if bytes.is_none() && !owns_name(view, &header(view)?, at, &name)? {
                return Err(Reason::WrongShard.at(path));
            }
            let is_last = names.peek().is_none();
            match decode(&bytes.ok_or_else(|| Reason::NoSuchEntry.at(path))?)? {
                Entry::Dir { inode, .. } => at = inode,
                Entry::File {
                    inode,
                    old_versions,
                    file,
                } if is_last => {
                    let found = LookupResult::File {
                        inode,
                        parent: at,
                        old_versions,
                        file: without_names(file),
                    };
                    return Ok(found);
                }
                Entry::Junction { inode, id, shard } if is_last => {
                    return Ok(LookupResult::Junction { inode, id, shard });
                }
                Entry::File { file, .. } => {
                    let kind = file.kind();
                    return Err(Reason::AncestorNotDir { depth, kind }.at(path));
                }
                Entry::Junction { .. } => return Err(Reason::WrongShard.at(path)),
            }
            visit(at);
        }
        let record = dir_record(view, at)?;
        Ok(LookupResult::Dir { inode: at, record })
    }

    /// Returns the attributes of the entry at a path, without those that describe content which the
    /// user may not read. Errors as [`lookup`](Self::lookup).
    pub fn stat(&self, path: &DfsPath) -> Result<EntryInfo> {
        let user = self.user;
        match self.lookup(path)? {
            LookupResult::Dir { inode, record } => {
                let header = header(self.view)?;
                let mut dir = dir_info(user, header.group, inode, record);
                // The validator would not cover queued changes.
                if has_writer_below(self.view, &header, path)? {
                    dir.set_subtree_tag(None);
                }
                Ok(EntryInfo::Dir(dir))
            }
            LookupResult::File { file, .. } => Ok(EntryInfo::File(file_info(user, file))),
            LookupResult::Junction { .. } => Err(Reason::WrongShard.at(path)),
        }
    }

    /// Returns a directory that the user may list, and the principal for further checks. Errors as
    /// [`lookup`](Self::lookup), `conflict` for a file.
    pub(super) fn readable_dir(&self, path: &DfsPath) -> Result<(Inode, DirRecord, &'a Principal)> {
        let user = self.user;
        let reason = match self.lookup(path)? {
            LookupResult::Dir { inode, record } if user.may(&record.attrs, READ) => {
                return Ok((inode, record, user));
            }
            LookupResult::Dir { .. } => Reason::NoReadPermission,
            LookupResult::File { file, .. } => Reason::NotDir { kind: file.kind() },
            LookupResult::Junction { .. } => Reason::WrongShard,
        };
        Err(reason.at(path))
    }

    /// Returns the versions of a file or, `with_markers`, also those behind the name's delete marker.
    /// Errors as [`lookup`](Self::lookup), `conflict` for a directory.
    pub(super) fn chain(&self, path: &DfsPath, with_markers: bool) -> Result<VersionChain> {
        let error = match self.lookup(path) {
            Ok(LookupResult::File {
                inode,
                old_versions,
                file,
                ..
            }) => {
                return Ok(VersionChain {
                    inode,
                    old_versions,
                    latest: file,
                });
            }
            Ok(LookupResult::Dir { .. } | LookupResult::Junction { .. }) => Reason::IsDir.at(path),
            Err(error) if error.is(Reason::NoSuchEntry) => error,
            Err(error) => return Err(error),
        };
        if with_markers
            && let Some((parent, name)) = path.parent().zip(path.name())
            && let Ok(LookupResult::Dir { inode, .. }) = self.lookup(&parent)
            && let Some(marker) = markers::find(self.view, inode, &name)?
        {
            return VersionChain::of(marker.row.entry).ok_or(error);
        }
        Err(error)
    }

    /// Returns the version of a chain that a lookup has `found`, if the user may read it.
    pub(super) fn readable_version(
        &self,
        path: &DfsPath,
        chain: &VersionChain,
        found: Option<FileInfo>,
    ) -> Result<FileInfo> {
        let current = chain.latest.version;
        match found {
            Some(file) if VersionAccess::new(*self, chain).may_read(&file)? => Ok(file),
            None if may_read(self.user, &chain.latest) => {
                Err(Reason::NoSuchVersion { current }.at(path))
            }
            _ => Err(Reason::NoReadPermission.at(path)),
        }
    }
}

/// Decides what a user may read of the versions of one name.
pub(super) struct VersionAccess<'a> {
    seen: UserView<'a>,
    chain: &'a VersionChain,
    /// The file of the previous version, and whether the user may read its guard.
    guard: (FileId, bool),
}

impl<'a> VersionAccess<'a> {
    pub fn new(seen: UserView<'a>, chain: &'a VersionChain) -> VersionAccess<'a> {
        let guard = (chain.latest.attrs.id, may_read(seen.user, &chain.latest));
        VersionAccess { seen, chain, guard }
    }

    /// Returns whether both the version and its [guard](VersionChain::guard_of) let the user read. In a
    /// versioned tree an old version's owner always may, because its mode can no longer be changed.
    pub fn may_read(&mut self, file: &FileInfo) -> Result<bool> {
        let UserView { view, user } = self.seen;
        let is_old = file.version != self.chain.latest.version;
        if is_old && self.chain.is_versioned() && user.owns(&file.attrs) {
            return Ok(true);
        }
        if self.guard.0 != file.attrs.id {
            self.guard = (
                file.attrs.id,
                may_read(user, &self.chain.guard_of(view, file)?),
            );
        }
        Ok(self.guard.1 && may_read(user, file))
    }

    /// Returns what a list of versions shows: all but the digests of unreadable content.
    pub fn info(&mut self, mut file: FileInfo) -> Result<FileInfo> {
        if !self.may_read(&file)? {
            file.content_hash = None;
            file.attrs.extensions.take::<S3Checksum>();
            file.attrs.extensions.take::<ImportedFrom>();
        }
        Ok(file)
    }

    /// Like [`info`](Self::info), with what the version's id needs.
    pub fn info_with_id(&mut self, file: FileInfo) -> Result<FileInfo> {
        let mut file = self.info(file)?;
        file.attrs.extensions.take::<ErasedVersions>();
        file.attrs.extensions.set(&self.chain.latest.history());
        Ok(file)
    }
}

/// Reads the owner and mode of a directory. Each component of every path costs this, so the rest of
/// the [`DirRecord`] is not decoded.
fn dir_permissions(view: &dyn KeyspaceRead, dir: Inode) -> Result<Permissions> {
    type Start<'a> = (Inode, Option<&'a str>, FileId, Uid, Gid, u16);
    let raw = view.get(&keys::dir(dir))?;
    let raw = raw.ok_or_else(|| corrupt_record(format!("directory {dir} has no record")))?;
    let ((.., uid, gid, mode), _) = codec::decode_start::<Start<'_>>(&raw)?;
    Ok(Permissions {
        uid,
        gid,
        mode,
        acl: None,
    })
}

/// Returns whether a version's own mode lets the user read it. That of a symbolic link is ignored,
/// as in Linux.
pub(super) fn may_read(user: &Principal, file: &FileInfo) -> bool {
    user.may(&file.attrs, READ) || file.kind() == Kind::Symlink
}

/// Returns what the user may know about a version. A hash or checksum would let the user test a
/// guess of the content.
pub(super) fn file_info(user: &Principal, mut file: FileInfo) -> FileInfo {
    if !may_read(user, &file) {
        file.content_hash = None;
        file.attrs.extensions.clear_content_fields();
        if !user.may_see_etag(&file.attrs) {
            file.version = FileVersion(0);
            file.attr_changes = 0;
            file.attrs.extensions.take::<Generation>();
        }
    }
    without_names(file)
}

/// Returns the path of a directory. Returns `None` if it belongs to another shard or was removed,
/// alone or with this shard.
///
/// # Errors
/// `busy` while the shard is frozen; `usage` if renames have made the path too long; `corrupt` for
/// a corrupt record.
pub fn dir_path(view: &dyn KeyspaceRead, dir: Inode) -> Result<Option<DfsPath>> {
    let mut batch = WriteBatch::new(view)?;
    if !resolve::is_own(&mut batch, dir)? || !has_path(view)? {
        return Ok(None);
    }
    let prefix = batch.prefix()?;
    let dir = resolve::live_dir(&mut batch, dir)?;
    dir.map(|dir| DfsPath::parse(&format!("{prefix}/{}", dir.path)))
        .transpose()
}

/// Returns what the user may know about a directory whose record is from `shard`.
pub(super) fn dir_info(
    user: &Principal,
    shard: GroupId,
    inode: Inode,
    record: DirRecord,
) -> DirInfo {
    let tag = subtree_tag(shard, inode, &record);
    let policy = record.settings.policy;
    let quota = record.settings.quota;
    let origin = record.origin;
    let has_ranges = record.division().ranges > 0;
    let has_markers = record.version_stats().markers > 0;
    let stats = record.shown_stats();
    let version = record.version;
    let mut dir = DirInfo::new(record.into_shown_attrs(), version, stats);
    if user.may(&dir.attrs, READ | SEARCH) {
        dir.set_subtree_tag(tag);
    } else {
        dir.withhold_stats();
    }
    dir.set_own_policy(policy);
    dir.attrs.extensions.set_or_remove(&quota);
    dir.set_origin(origin);
    dir.set_has_markers(has_markers && dir.is_readable());
    dir.set_without_ranges(has_ranges.then_some(shard));
    dir
}

/// Returns the validator of a subtree; `None` if it has junctions, behind which changes go unseen.
///
/// An inode and the revision of the newest change below it name one state: a split carries both
/// over, a merge or a move to another shard allocates a new inode, and a recovery skips the
/// revisions that it has lost. The subtree checksum would let a user test a guess of private data.
fn subtree_tag(shard: GroupId, inode: Inode, dir: &DirRecord) -> Option<SubtreeTag> {
    if dir.stats.junctions > 0 {
        return None;
    }
    // A recovery can lose a split, after which two shards count revisions for the same inodes.
    let is_recovered = dir.newest.revision.0 >= ClusterIncarnation::COUNTER_GAP;
    // A rename sets the directory's own ctime without raising its revision.
    let state = (
        is_recovered.then_some(shard),
        inode,
        dir.newest.revision,
        dir.attrs.ctime,
        dir.stats.entries,
    );
    let hash = codec::with_encoded(&state, ChunkHash::of).0;
    Some(SubtreeTag(
        *hash.first_chunk().expect("a hash has 32 bytes"),
    ))
}
