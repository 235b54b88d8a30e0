//! Pure: finds the files that contain chunks, so that `dfs fsck` can say which file is affected. A
//! reference names only a page, so this scans all file versions. It runs only after a finding.

use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, FileId, FileInfo, PageId, PageRef, Pages};
use dfs_shard::read::{dir_path, header, is_own, page_index};
use dfs_shard::schema::keys;
use dfs_shard::schema::records::{Deleted, Entry, OldVersion, decode};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// Names the files whose current, old or removed versions contain each chunk: by path or, for a
/// removed file, by inode. A chunk that only uploads and released pages refer to is left out. A chunk
/// has an empty set if its files belong to other shards in the same keyspace.
pub(super) fn files_of(
    view: &dyn KeyspaceRead,
    chunks: &[ChunkHash],
) -> Result<BTreeMap<ChunkHash, BTreeSet<String>>> {
    let by_page = chunks_by_page(view, chunks)?;
    let mut files: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for table in [keys::ENTRIES, keys::VERSIONS, keys::DELETED] {
        let start = keys::table(table);
        view.scan(&start, keys::after(&start).as_deref(), &mut |_, value| {
            if let Some(file) = version_in(table, value)? {
                let pages = pages_of(view, &file)?;
                for chunk in pages
                    .iter()
                    .filter_map(|page| by_page.get(&page.id))
                    .flatten()
                {
                    files.entry(*chunk).or_default().insert(file.attrs.id);
                }
            }
            Ok(true)
        })?;
    }
    let names = names_of(view, &files.values().flatten().copied().collect())?;
    let named = |(chunk, ids): (_, BTreeSet<FileId>)| {
        let own = ids.iter().filter_map(|id| names.get(id).cloned());
        (chunk, own.collect())
    };
    Ok(files.into_iter().map(named).collect())
}

/// Names those of these files that belong to this shard.
fn names_of(view: &dyn KeyspaceRead, ids: &BTreeSet<FileId>) -> Result<BTreeMap<FileId, String>> {
    let (root, mut names) = (header(view)?.root, BTreeMap::new());
    for table in [keys::DELETED, keys::ENTRIES] {
        let (start, mut rows) = (keys::table(table), Vec::new());
        view.scan(&start, keys::after(&start).as_deref(), &mut |key, value| {
            let id = version_in(table, value)?.map(|file| file.attrs.id);
            if let Some(id) = id.filter(|id| ids.contains(id)) {
                rows.push((id, keys::inode_of(key)?, keys::name_of(key)?));
            }
            Ok(true)
        })?;
        for (id, dir, name) in rows {
            if !is_own(view, root, dir)? {
                continue;
            }
            match dir_path(view, dir) {
                Ok(Some(dir)) if table == keys::ENTRIES => {
                    names.insert(id, format!("{}/{name}", dir.as_str().trim_end_matches('/')));
                }
                // A frozen shard has no paths, but the finding must still be reported. A rename
                // between shards leaves hidden copies, which must not replace the file's path.
                _ => drop(names.entry(id).or_insert_with(|| format!("inode {id}"))),
            }
        }
    }
    Ok(names)
}

fn chunks_by_page(
    view: &dyn KeyspaceRead,
    chunks: &[ChunkHash],
) -> Result<BTreeMap<PageId, Vec<ChunkHash>>> {
    let mut pages: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for chunk in chunks {
        let start = keys::references_of(chunk);
        view.scan(&start, keys::after(&start).as_deref(), &mut |key, _| {
            // The key of a reference ends in its page.
            if let Some(page) = key.last_chunk() {
                pages
                    .entry(PageId(u64::from_be_bytes(*page)))
                    .or_default()
                    .push(*chunk);
            }
            Ok(true)
        })?;
    }
    Ok(pages)
}

fn version_in(table: u8, value: &[u8]) -> Result<Option<FileInfo>> {
    Ok(match table {
        keys::ENTRIES => decode::<Entry>(value)?.file().cloned(),
        keys::DELETED => decode::<Deleted>(value)?.entry.file().cloned(),
        _ => Some(decode::<OldVersion>(value)?.file),
    })
}

fn pages_of(view: &dyn KeyspaceRead, file: &FileInfo) -> Result<Vec<PageRef>> {
    Ok(match file.content.pages() {
        None => Vec::new(),
        Some(Pages::One(page)) => vec![*page],
        Some(Pages::Index { id, .. }) => page_index(view, *id)?
            .map(|index| index.pages)
            .unwrap_or_default(),
    })
}
