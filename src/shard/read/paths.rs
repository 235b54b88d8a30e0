//! Pure: resolves a path to a file, directory or mount point, and a directory to its path.

use crate::read::records::{dir_record, header, prefix};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, decode};
use crate::state::intents::has_path;
use crate::state::resolve::{self, strip_shard_prefix};
use crate::state::write_batch::{WriteBatch, has_intents};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, FileId, FileInfo, GroupId, Inode};
use dfs_proto::{DirInfo, EntryInfo};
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
    Mount {
        inode: Inode,
        id: FileId,
        shard: GroupId,
    },
}

/// Resolves a path.
///
/// # Errors
/// `not_found`; `conflict` if a file is used as a directory; `redirect` below a mount point or
/// outside the shard; `busy` while a component has an intent or the shard is frozen.
pub fn lookup(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<LookupResult> {
    walk(view, path, |_| {})
}

/// Like [`lookup`], and passes each of the shard's directories on the path to `visit`, from its
/// root down.
pub(super) fn walk(
    view: &dyn KeyspaceRead,
    path: &DfsPath,
    mut visit: impl FnMut(Inode),
) -> Result<LookupResult> {
    let intents = has_intents(view)?;
    let prefix = prefix(view)?;
    if intents && !has_path(view)? || strip_shard_prefix(path.as_str(), &prefix).is_none() {
        return Err(Reason::WrongShard.at(path));
    }
    let mut at = header(view)?.root;
    visit(at);
    let names = path.names().zip(1..).skip(prefix.matches('/').count());
    let mut names = names.peekable();
    while let Some((name, depth)) = names.next() {
        if intents && view.get(&keys::intent(at, &name))?.is_some() {
            return Err(Reason::NameLocked.at(path));
        }
        let bytes = view.get(&keys::entry(at, &name))?;
        let is_last = names.peek().is_none();
        match decode(&bytes.ok_or_else(|| Reason::NoSuchEntry.at(path))?)? {
            Entry::Dir { inode, .. } => at = inode,
            Entry::File {
                inode,
                old_versions,
                file,
            } if is_last => {
                return Ok(LookupResult::File {
                    inode,
                    parent: at,
                    old_versions,
                    file,
                });
            }
            Entry::Mount { inode, id, shard } if is_last => {
                return Ok(LookupResult::Mount { inode, id, shard });
            }
            Entry::File { file, .. } => {
                let kind = file.kind();
                return Err(Reason::AncestorNotDir { depth, kind }.at(path));
            }
            Entry::Mount { .. } => return Err(Reason::WrongShard.at(path)),
        }
        visit(at);
    }
    let record = dir_record(view, at)?;
    Ok(LookupResult::Dir { inode: at, record })
}

/// Returns the attributes of the entry at a path. Errors as [`lookup`].
pub fn stat(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<EntryInfo> {
    match lookup(view, path)? {
        LookupResult::Dir { record, .. } => Ok(dir_info(record)),
        LookupResult::File { file, .. } => Ok(EntryInfo::File(file)),
        LookupResult::Mount { .. } => Err(Reason::WrongShard.at(path)),
    }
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

pub(super) fn dir_info(record: DirRecord) -> EntryInfo {
    EntryInfo::Dir(DirInfo {
        attrs: record.attrs,
        version: record.version,
        stats: record.stats,
    })
}

/// Returns a directory's inode and record. Errors as [`lookup`], `conflict` for a file.
pub(super) fn dir_at(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<(Inode, DirRecord)> {
    match lookup(view, path)? {
        LookupResult::Dir { inode, record } => Ok((inode, record)),
        LookupResult::File { file, .. } => Err(Reason::NotDir { kind: file.kind() }.at(path)),
        LookupResult::Mount { .. } => Err(Reason::WrongShard.at(path)),
    }
}

/// Returns a file's inode and current version. Errors as [`lookup`], `conflict` for a directory.
pub(super) fn file_at(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<(Inode, FileInfo)> {
    match lookup(view, path)? {
        LookupResult::File { inode, file, .. } => Ok((inode, file)),
        LookupResult::Dir { .. } | LookupResult::Mount { .. } => Err(Reason::IsDir.at(path)),
    }
}
