//! Chunk file recovery at open: reconciles the chunk directories with the index. Only files that
//! are missing from the index are opened. A file was synced before it got its final name, but its
//! directory entry may not have been.

use crate::chunks::core::Core;
use crate::chunks::corruption::open_error;
use crate::chunks::hash::{FIRST_HASH, next_page};
use crate::chunks::index::rows::Location;
use crate::chunks::layout::{Encoding, parse_file_name};
use crate::chunks::recovery::findings::Recovered;
use crate::chunks::recovery::index::{PAGE, flush_index_if_needed};
use crate::retry::{is_corruption, open_with_retries};
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::OpenMode;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};

/// Creates the directories and removes the temporary files of an earlier process.
pub(super) async fn prepare(core: &Core) -> Result<()> {
    let disk = &core.env.disk;
    let large = core.large.dir();
    let packs = core.packs.dir();
    let temporary = core.large.temporary_dir();
    for dir in [large, &temporary, packs] {
        let made = disk.create_dir(dir).await;
        made.map_err(|e| core.guard.failed_write("create directory", dir, &e))?;
    }
    // An earlier process may have created entries without syncing them.
    for dir in [large, packs] {
        core.large.sync_dir(dir).await?;
    }
    for name in names(core, &temporary).await? {
        let path = temporary.join(&name);
        let Err(e) = disk.remove(&path).await else {
            continue;
        };
        if !core.large.has_corrupt_inode(&path).await {
            let verb = "remove unfinished chunk";
            return Err(core.guard.failed_write(verb, &path, &e));
        }
        let error = open_error("remove", &path, &e);
        tracing::error!(%error, "cannot delete the temporary file of an unfinished chunk");
        core.large.skip_temporary_name(&name);
    }
    Ok(())
}

/// Indexes unknown chunk files, and drops the index rows of missing ones.
pub(super) async fn reconcile_files(core: &Core, out: &mut Recovered) -> Result<()> {
    let dirs: BTreeSet<PathBuf> = names(core, core.large.dir()).await?.into_iter().collect();
    let mut rows = IndexCursor {
        page: VecDeque::new(),
        next: Some(FIRST_HASH),
    };
    for prefix in 0..=u8::MAX {
        let dir = core.large.prefix_dir(prefix);
        let mut known = rows.files_of(core, prefix).await?;
        let exists = dir
            .file_name()
            .is_some_and(|name| dirs.contains(Path::new(name)));
        let names = if exists {
            names(core, &dir).await?
        } else {
            Vec::new()
        };
        let mut unknown = Vec::new();
        for name in names {
            let text = name.to_str().map(|rest| format!("{prefix:02x}{rest}"));
            let Some(id) = text.as_deref().and_then(parse_file_name) else {
                let path = dir.join(name);
                out.report_corruption(format!("{}: not a file of this store", path.display()));
                continue;
            };
            if known.remove(&id).is_none() {
                unknown.push(id);
            }
        }
        if !unknown.is_empty() {
            // Make the entries durable before the chunks are reported as present.
            core.large.sync_dir(&dir).await?;
        }
        for id in unknown {
            index_file(core, id, out).await?;
        }
        // These were removed just before the process exited, or lost; only their references can
        // tell which.
        for (id, location) in known {
            core.index.set_file(id, Some(location), None);
        }
        flush_index_if_needed(core).await?;
    }
    Ok(())
}

/// Returns the file names in a directory; none if it does not exist.
async fn names(core: &Core, dir: &Path) -> Result<Vec<PathBuf>> {
    match core.env.disk.list(dir).await {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(Error::io("list directory", dir, &e)),
        Ok(names) => Ok(names
            .iter()
            .filter_map(|name| name.file_name().map(PathBuf::from))
            .collect()),
    }
}

/// Reads the index once from end to end, prefix by prefix.
struct IndexCursor {
    page: VecDeque<(FragmentId, Location)>,
    /// Start of the next page; `None` at the end of the index.
    next: Option<ChunkHash>,
}

impl IndexCursor {
    /// Returns the indexed chunk files with a prefix. Prefixes must be requested in ascending
    /// order.
    async fn files_of(
        &mut self,
        core: &Core,
        prefix: u8,
    ) -> Result<BTreeMap<FragmentId, Location>> {
        let mut files = BTreeMap::new();
        loop {
            while let Some((id, location)) = self.page.pop_front() {
                if id.chunk.hash.0[0] > prefix {
                    self.page.push_front((id, location));
                    return Ok(files);
                }
                if matches!(location, Location::File { .. }) {
                    files.insert(id, location);
                }
            }
            let Some(from) = self.next else {
                return Ok(files);
            };
            let page = core.index.list(from, None, PAGE).await?;
            self.next = next_page(&page, PAGE);
            self.page = page.into();
        }
    }
}

async fn index_file(core: &Core, id: FragmentId, out: &mut Recovered) -> Result<()> {
    let path = core.large.path(id);
    let failed_files = out.corruption.len();
    let opened = open_with_retries(&*core.env.disk, &path, OpenMode::Read, failed_files).await;
    let file = match opened {
        Ok(file) => file,
        Err(e) if is_corruption(&e) => {
            out.report_corruption(open_error("open chunk", &path, &e).to_string());
            if core.index.get(id).await?.is_none() {
                core.quarantine.add(id);
            }
            return Ok(());
        }
        Err(e) => return Err(Error::io("open chunk", &path, &e)),
    };
    let footer = core.large.footer_of(id, file.as_ref()).await;
    let before = core.index.get(id).await?;
    let encoding = match footer {
        Some(footer) => footer.encoding,
        None if before.is_some() => {
            let path = path.display();
            out.report_corruption(format!("{path}: a corrupt copy of a packed chunk; ignored"));
            return Ok(());
        }
        // The data may be intact and may be the last copy. Index it: it is verified on read, and
        // rewritten.
        None => match core.large.infer_len(file.as_ref()).await {
            Some(len) => {
                let path = path.display();
                out.report_crash_leftover(format!("{path} at its end: the footer is corrupt"));
                // Its chunk's length is unknown, so it is indexed only to be replaced or collected.
                if id.chunk.redundancy.is_erasure_coded() {
                    core.quarantine.add(id);
                }
                Encoding::plain(u32::try_from(len).unwrap_or(u32::MAX))
            }
            None => {
                let path = path.display();
                out.report_corruption(format!("{path}: too short for a chunk file; ignored"));
                return Ok(());
            }
        },
    };
    core.index_file(id, before, encoding).await;
    Ok(())
}
