//! Pure: finds the file versions that contain chunks, so that a loss is reported by path and
//! version. A reference names only a page, so this scans all file versions. It runs only after a
//! finding.

use dfs_core::error::Result;
use dfs_core::types::{ChunkId, FileInfo, FileVersion, Inode, Name, PageId, PageRef, Pages};
use dfs_proto::{LostFile, VersionState};
use dfs_shard::read::as_of::path_in_snapshot;
use dfs_shard::read::{dir_path, header, is_own, is_removed, page_index};
use dfs_shard::schema::keys;
use dfs_shard::schema::records::{Deleted, DirRecord, Entry, OldVersion, decode};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

type ChunksByPage = BTreeMap<PageId, Vec<ChunkId>>;

/// A file of which some versions contain the chunks.
struct Affected {
    dir: Inode,
    name: Name,
    /// As its own row says. A directory above it may be in the trash too.
    visibility: Visibility,
    file: FileInfo,
    chunks: Vec<(FileVersion, ChunkId)>,
}

/// How an entry appears to users. Later variants override earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Visibility {
    Live,
    InTrash,
    /// A copy that a rename between shards has left. The other shard has the file.
    Hidden,
}

impl Visibility {
    fn of(deleted: &Deleted) -> Visibility {
        if deleted.is_hidden() {
            Visibility::Hidden
        } else if deleted.is_marker() {
            // The marker is the latest version, so those with content count as old ones.
            Visibility::Live
        } else {
            Visibility::InTrash
        }
    }
}

/// Names the current, old and removed file versions that contain each chunk. A chunk that only
/// uploads and released pages refer to is left out. A chunk has an empty set if its files belong to
/// other shards.
pub(super) fn files_of(
    view: &dyn KeyspaceRead,
    chunks: &[ChunkId],
) -> Result<BTreeMap<ChunkId, BTreeSet<LostFile>>> {
    let mut files: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let by_page = chunks_by_page(view, chunks)?;
    if by_page.is_empty() {
        return Ok(files);
    }
    for affected in affected_files(view, &by_page)? {
        let place = place_of(view, &affected)?;
        for (version, chunk) in affected.chunks {
            let named = files.entry(chunk).or_default();
            let state = match place {
                Some((_, Visibility::InTrash)) => VersionState::Removed,
                _ if version == affected.file.version => VersionState::Current,
                _ => VersionState::Old,
            };
            named.extend(place.clone().map(|(path, _)| LostFile {
                state,
                path,
                version,
            }));
        }
    }
    add_saved_files(view, &by_page, &mut files)?;
    Ok(files)
}

/// Adds the versions that snapshots show and the live tree does not, as old ones.
fn add_saved_files(
    view: &dyn KeyspaceRead,
    by_page: &ChunksByPage,
    files: &mut BTreeMap<ChunkId, BTreeSet<LostFile>>,
) -> Result<()> {
    scan_prefix(view, &keys::table(keys::HISTORY), |key, value| {
        // A row without a name saves a directory's record, and an empty one saves no entry.
        let Some(name) = keys::name_of(key).ok().filter(|_| !value.is_empty()) else {
            return Ok(());
        };
        let entry: Entry = decode(value)?;
        let Some(file) = entry.file() else {
            return Ok(());
        };
        let chunks = chunks_in(view, file, by_page)?;
        if !chunks.is_empty()
            && let Some(path) = path_in_snapshot(view, keys::inode_of(key)?, &name, &entry)?
        {
            for (version, chunk) in chunks {
                files.entry(chunk).or_default().insert(LostFile {
                    state: VersionState::Old,
                    path: path.clone(),
                    version,
                });
            }
        }
        Ok(())
    })
}

fn affected_files(view: &dyn KeyspaceRead, by_page: &ChunksByPage) -> Result<Vec<Affected>> {
    let mut old: BTreeMap<Inode, Vec<(FileVersion, ChunkId)>> = BTreeMap::new();
    scan_prefix(view, &keys::table(keys::VERSIONS), |key, value| {
        let chunks = chunks_in(view, &decode::<OldVersion>(value)?.file, by_page)?;
        if !chunks.is_empty() {
            old.entry(keys::inode_of(key)?).or_default().extend(chunks);
        }
        Ok(())
    })?;
    let mut affected = Vec::new();
    let mut visit = |key: &[u8], entry: Entry, visibility| {
        let Entry::File { inode, file, .. } = entry else {
            return Ok(());
        };
        let mut chunks = chunks_in(view, &file, by_page)?;
        chunks.extend(old.remove(&inode).unwrap_or_default());
        if !chunks.is_empty() {
            affected.push(Affected {
                dir: keys::inode_of(key)?,
                name: keys::name_of(key)?,
                visibility,
                file,
                chunks,
            });
        }
        Ok(())
    };
    scan_prefix(view, &keys::table(keys::ENTRIES), |key, value| {
        visit(key, decode(value)?, Visibility::Live)
    })?;
    scan_prefix(view, &keys::table(keys::DELETED), |key, value| {
        let deleted: Deleted = decode(value)?;
        let visibility = Visibility::of(&deleted);
        visit(key, deleted.entry, visibility)
    })?;
    Ok(affected)
}

/// Returns where a file is or was; `None` if it is hidden or belongs to another shard.
fn place_of(view: &dyn KeyspaceRead, file: &Affected) -> Result<Option<(String, Visibility)>> {
    let root = header(view)?.root;
    if !is_own(view, root, file.dir)? {
        return Ok(None);
    }
    let mut names = vec![file.name.to_string()];
    let mut visibility = file.visibility;
    let mut at = file.dir;
    let mut visited = BTreeSet::new();
    while at != root && visited.insert(at) {
        let record = view.get(&keys::dir(at))?;
        let record = record.map(|it| decode::<DirRecord>(&it)).transpose()?;
        let Some((parent, name)) = record.and_then(|it| Some((it.parent, it.name?))) else {
            break;
        };
        visibility = visibility.max(dir_visibility(view, parent, &name, at)?);
        names.push(name.to_string());
        at = parent;
    }
    if is_removed(view)? {
        visibility = visibility.max(Visibility::InTrash);
    }
    names.reverse();
    let path = match dir_path(view, root) {
        Ok(Some(top)) if at == root => {
            format!("{}/{}", top.as_str().trim_end_matches('/'), names.join("/"))
        }
        // A frozen or removed shard has no paths, but the finding must still be reported.
        _ => format!("inode {}", file.file.attrs.id),
    };
    Ok((visibility != Visibility::Hidden).then_some((path, visibility)))
}

/// Returns how a directory appears in its parent.
fn dir_visibility(
    view: &dyn KeyspaceRead,
    parent: Inode,
    name: &Name,
    dir: Inode,
) -> Result<Visibility> {
    let entry = view.get(&keys::entry(parent, name))?;
    let entry = entry.map(|it| decode::<Entry>(&it)).transpose()?;
    if entry.is_some_and(|entry| entry.inode() == dir) {
        return Ok(Visibility::Live);
    }
    let mut visibility = Visibility::InTrash;
    scan_prefix(view, &keys::deletions_of(parent, name), |_, value| {
        let deleted: Deleted = decode(value)?;
        if deleted.entry.inode() == dir {
            visibility = Visibility::of(&deleted);
        }
        Ok(())
    })?;
    Ok(visibility)
}

fn chunks_by_page(view: &dyn KeyspaceRead, chunks: &[ChunkId]) -> Result<ChunksByPage> {
    let mut pages = ChunksByPage::new();
    for chunk in chunks {
        scan_prefix(view, &keys::references_of(chunk), |key, _| {
            // The key of a reference ends in its page.
            if let Some(page) = key.last_chunk() {
                let page = PageId(u64::from_be_bytes(*page));
                pages.entry(page).or_default().push(*chunk);
            }
            Ok(())
        })?;
    }
    Ok(pages)
}

/// Returns those of the chunks that a version contains, each with the version's number.
fn chunks_in(
    view: &dyn KeyspaceRead,
    file: &FileInfo,
    by_page: &ChunksByPage,
) -> Result<Vec<(FileVersion, ChunkId)>> {
    let pages: Vec<PageRef> = match file.content.pages() {
        None => Vec::new(),
        Some(Pages::One(page)) => vec![*page],
        Some(Pages::Index { id, .. }) => page_index(view, *id)?
            .map(|index| index.pages)
            .unwrap_or_default(),
    };
    let chunks = pages.iter().filter_map(|page| by_page.get(&page.id));
    Ok(chunks.flatten().map(|it| (file.version, *it)).collect())
}

fn scan_prefix(
    view: &dyn KeyspaceRead,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let end = keys::after(prefix);
    view.scan(prefix, end.as_deref(), &mut |key, value| {
        visit(key, value).map(|()| true)
    })
}

/// Names a file version in a finding.
pub(super) fn describe_version(file: &LostFile) -> String {
    let path = &file.path;
    let version = file.version;
    match file.state {
        VersionState::Current => format!("{path}: version {version}"),
        VersionState::Old => format!("{path}: old version {version}"),
        VersionState::Removed => format!("{path}: version {version}, in the trash"),
    }
}
