//! Finds in the live tree what a snapshot lacks of a versioned one: where its directories and files are by
//! now, and the names that had only a delete marker.

use crate::create::entry::digest;
use crate::create::run::BackupRun;
use dfs_client::{DirInfo, Located, ScanEntry, ScanItem, ScanRequest};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{ChunkHash, DfsPath, FileId, FileInfo, FileVersion, Name, ReadLevel};
use std::collections::VecDeque;

/// Versions in one response. Each directory in progress holds one.
const PAGE_VERSIONS: u32 = 1_024;

/// A name that had versions when the snapshot was taken.
pub(super) struct LiveName {
    pub(super) name: Name,
    /// Covers all its versions; `None` if some are newer than the snapshot.
    pub(super) validator: Option<String>,
}

/// A cursor over such names of one live directory, in order.
pub(super) struct LiveNames {
    pub(super) dir: DfsPath,
    /// `None`: it was removed, and its history is at its path.
    id: Option<FileId>,
    /// The next request, and the version before which its first name continues. `None` at the end.
    next: Option<(ScanRequest, Option<FileVersion>)>,
    names: VecDeque<LiveName>,
    /// The name whose versions are being listed.
    open: Option<OpenName>,
}

struct OpenName {
    key: String,
    /// A chain of hashes over its versions so far.
    state: ChunkHash,
    has_earlier: bool,
    has_later: bool,
}

impl LiveNames {
    /// Finds the directory with this id, which is at `path` in the snapshot. `None`: it was removed
    /// with its history. If its parent `is_in_versioned`, a removal has usually only hidden it.
    pub(super) async fn open(
        run: &BackupRun,
        path: &DfsPath,
        id: FileId,
        is_in_versioned: bool,
    ) -> Result<Option<LiveNames>> {
        let mut dir = run.path_then(path)?;
        if !is_at(run, id, &dir).await? {
            match locate(run, id, &dir).await? {
                Some(moved) => dir = moved,
                None if is_in_versioned && has_dir(run, &dir).await? => {
                    return Ok(Some(LiveNames::at(dir, None)));
                }
                None => return Ok(None),
            }
        }
        Ok(Some(LiveNames::at(dir, Some(id))))
    }

    /// Starts at the first name of a directory, which may be hidden.
    pub(super) fn at(dir: DfsPath, id: Option<FileId>) -> LiveNames {
        let request = ScanRequest {
            limit: PAGE_VERSIONS,
            ..ScanRequest::new(&dir, "", "/", "")
        };
        LiveNames {
            dir,
            id,
            next: Some((request, None)),
            names: VecDeque::new(),
            open: None,
        }
    }

    /// Returns the next name, unless it is after `last`. After an error, there is none.
    pub(super) async fn next_up_to(
        &mut self,
        run: &BackupRun,
        last: Option<&Name>,
    ) -> Result<Option<LiveName>> {
        while self.names.is_empty()
            && let Some((request, before)) = self.next.take()
        {
            let objects = run.client.objects();
            let (page, before) = objects.scan_step(request.clone(), true, before).await?;
            for ScanItem { key, entry } in page.items {
                if let ScanEntry::Version { file, .. } = entry {
                    self.add(run, key, &file)?;
                }
            }
            self.next = page
                .next
                .map(|from| (ScanRequest { from, ..request }, before));
            if self.next.is_none() {
                self.close_name()?;
                // Otherwise the scan has listed nothing, or another directory.
                if let Some(id) = self.id
                    && !is_at(run, id, &self.dir).await?
                {
                    return Err(moved_error());
                }
            }
        }
        let is_due = |it: &mut LiveName| last.is_none_or(|last| it.name <= *last);
        Ok(self.names.pop_front_if(is_due))
    }

    fn add(&mut self, run: &BackupRun, key: String, file: &FileInfo) -> Result<()> {
        if self.open.as_ref().is_some_and(|open| open.key != key) {
            self.close_name()?;
        }
        let open = self.open.get_or_insert(OpenName {
            key,
            state: ChunkHash([0; 32]),
            has_earlier: false,
            has_later: false,
        });
        let state = (open.state, file.etag(), file.attr_changes, file.attrs.ctime);
        open.state = ChunkHash::of(&codec::encode(&state));
        open.has_earlier |= run.precedes_snapshot(file);
        open.has_later |= !run.precedes_snapshot(file);
        Ok(())
    }

    fn close_name(&mut self) -> Result<()> {
        if let Some(open) = self.open.take().filter(|it| it.has_earlier) {
            self.names.push_back(LiveName {
                name: Name::parse(&open.key)?,
                validator: (!open.has_later).then(|| digest(&open.state)),
            });
        }
        Ok(())
    }
}

/// A cursor over the subdirectories of a live directory that may have been hidden at the time of the
/// snapshot, in order: those that are hidden now, or were created since.
#[derive(Default)]
pub(super) struct HiddenDirs {
    /// The directory, and the position of the next request. `None` at the end.
    next: Option<(DfsPath, Vec<u8>)>,
    pub(super) found: VecDeque<(Name, Box<DirInfo>)>,
}

impl HiddenDirs {
    pub(super) fn of(dir: &DfsPath) -> HiddenDirs {
        HiddenDirs {
            next: Some((dir.clone(), Vec::new())),
            found: VecDeque::new(),
        }
    }

    /// Reads until `found` has the next one, if there is any. After an error, there is none.
    pub(super) async fn fill(&mut self, run: &BackupRun) -> Result<()> {
        while self.found.is_empty()
            && let Some((path, from)) = self.next.take()
        {
            let page = run.client.objects().scan_subdirs(&path, from).await?;
            for ScanItem { key, entry } in page.items {
                if let ScanEntry::Subdir { dir, is_hidden } = entry
                    && (is_hidden || !run.is_before_snapshot(dir.attrs.created))
                {
                    self.found.push_back((Name::parse(&key)?, dir));
                }
            }
            self.next = page.next.map(|from| (path, from));
        }
        Ok(())
    }
}

/// Returns whether a path has a directory or a hidden one.
async fn has_dir(run: &BackupRun, path: &DfsPath) -> Result<bool> {
    match run.client.objects().scan_subdirs(path, Vec::new()).await {
        Err(error) if is_gone(&error) || matches!(error.reason, Some(Reason::NotDir { .. })) => {
            Ok(false)
        }
        found => found.map(|_| true),
    }
}

/// Returns the versions of a name, newest first; none if it has none.
pub(super) async fn versions_at(run: &BackupRun, path: &DfsPath) -> Result<Vec<FileInfo>> {
    match run
        .client
        .fs()
        .versions(path, ReadLevel::Linearizable)
        .await
    {
        Err(error) if is_gone(&error) => Ok(Vec::new()),
        found => found,
    }
}

/// Returns where the file or directory with this id is by now; `None`: it was removed.
pub(super) async fn locate(run: &BackupRun, id: FileId, then: &DfsPath) -> Result<Option<DfsPath>> {
    match run.client.fs().locate(id, then).await? {
        Located::At(path) => Ok(Some(path)),
        Located::Removed | Located::AncestorRemoved => Ok(None),
        Located::Unknown => Err(moved_error()),
    }
}

/// Returns whether an error says that a path no longer leads to a file.
pub(super) fn is_gone(error: &Error) -> bool {
    error.code == Code::NotFound
        || matches!(
            error.reason,
            Some(Reason::IsDir | Reason::AncestorNotDir { .. })
        )
}

async fn is_at(run: &BackupRun, id: FileId, path: &DfsPath) -> Result<bool> {
    match run.client.fs().stat(path, ReadLevel::Linearizable).await {
        Err(error) if is_gone(&error) => Ok(false),
        found => Ok(found?.id() == id),
    }
}

fn moved_error() -> Error {
    let why = "it was moved or removed after the snapshot, and its history cannot be found";
    Error::new(Code::Conflict, why).hint("run the backup again, from a new snapshot")
}
