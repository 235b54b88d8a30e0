//! Turns the walk of a remote tree into the jobs of a download: creates each directory locally,
//! and groups its other entries into batches.

use crate::download::place::Download;
use crate::fs::walk::{TreeWalk, WalkEntry, WalkOptions, WalkStep};
use crate::local::{Attributes, Dir, Entry};
use dfs_access::Acls;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{Attrs, DfsPath, FileId, Kind, Name, SnapshotId, Xattrs};
use dfs_proto::{EntryInfo, snapshot_of};
use std::sync::Arc;

/// The files of a batch are opened with one request. It is full at this many files or bytes, so
/// that its response stays small and a large file does not keep others open.
const BATCH_FILES_MAX: usize = 64;
const BATCH_BYTES_MAX: u64 = MIB;

/// A local directory. The walk and each of its batches hold a reference, and the last one to release
/// it sets its attributes.
pub(super) struct TreeDir {
    pub(super) dir: Arc<Dir>,
    /// `None`: the directory existed and keeps its own.
    pub(super) attributes: Option<Attributes>,
}

/// One job of a tree download.
pub(super) enum TreeJob {
    /// Files, links and special files of one directory, each with its remote path and local name.
    Batch(Arc<TreeDir>, Vec<(DfsPath, Name)>),
    /// All entries of a directory have been yielded.
    Listed(Arc<TreeDir>),
    /// An entry or a listing has failed. The walk can go on with the next.
    Failed(Error),
}

pub(super) struct GetBatches<'a> {
    download: &'a Download<'a>,
    walk: TreeWalk,
    /// The directories from the root down to the current one.
    stack: Vec<Frame>,
    /// The walk has left the last directory of `stack`.
    has_left: bool,
}

/// An open directory, and the batch that is being filled for it.
struct Frame {
    /// A directory has the same id in all its snapshots.
    id: (FileId, Option<SnapshotId>),
    local: Arc<TreeDir>,
    batch: Vec<(DfsPath, Name)>,
    batch_bytes: u64,
}

impl<'a> GetBatches<'a> {
    /// Starts at the remote directory `path`, and creates it as `target`.
    ///
    /// # Errors
    /// `conflict` if either is not a directory.
    pub(super) async fn start(
        download: &'a Download<'a>,
        path: &DfsPath,
        entry: EntryInfo,
        target: Entry,
    ) -> Result<GetBatches<'a>> {
        let options = WalkOptions {
            attrs: true,
            level: download.options.level,
            excludes: download.options.excludes.clone(),
            ..WalkOptions::default()
        };
        let mut batches = GetBatches {
            download,
            walk: download.client.fs().walk(path, options),
            stack: Vec::new(),
            has_left: false,
        };
        batches.make_dir(path, entry, target).await?;
        Ok(batches)
    }

    /// Returns `None` at the end. A directory exists before anything in it is returned.
    pub(super) async fn next(&mut self) -> Option<TreeJob> {
        loop {
            let frame = self.stack.last_mut()?;
            let is_full = frame.batch.len() >= BATCH_FILES_MAX
                || frame.batch_bytes >= BATCH_BYTES_MAX
                || self.has_left && !frame.batch.is_empty();
            if is_full {
                let files = std::mem::take(&mut frame.batch);
                let bytes = std::mem::take(&mut frame.batch_bytes);
                self.download.progress.expect(files.len() as u64, bytes);
                return Some(TreeJob::Batch(frame.local.clone(), files));
            }
            if std::mem::take(&mut self.has_left) {
                return self.stack.pop().map(|frame| TreeJob::Listed(frame.local));
            }
            match self.walk.next().await {
                Some(WalkStep::Page) => {}
                Some(WalkStep::Entry(entry)) => {
                    if let Err(error) = self.visit(*entry).await {
                        self.walk.prune();
                        return Some(TreeJob::Failed(error));
                    }
                }
                Some(WalkStep::Leave(_)) | None => self.has_left = true,
                Some(WalkStep::Failed(error)) => return Some(TreeJob::Failed(*error)),
            }
        }
    }

    /// Adds an entry of the current directory to its batch, or enters it.
    async fn visit(&mut self, mut entry: WalkEntry) -> Result<()> {
        let options = self.download.options;
        if entry.info.kind() == Kind::DeleteMarker {
            return Ok(());
        }
        if options.follow_links && entry.info.kind() == Kind::Symlink {
            let client = self.download.client;
            let followed = client.fs().follow_from(
                self.walk.dir().clone(),
                entry.name.as_str(),
                options.level,
            );
            (entry.path, entry.info) = followed.await.map_err(|e| e.at(&entry.path))?;
            if self.walk.is_excluded(&entry.name, entry.info.kind()) {
                return Ok(());
            }
        }
        let frame = self.stack.last_mut().expect("the entry has a directory");
        if entry.info.kind() == Kind::Dir {
            self.walk.enter(&entry.name, entry.path.clone());
            let target = frame.local.dir.entry(&entry.name);
            return self.make_dir(&entry.path, entry.info, target).await;
        }
        if let EntryInfo::File(file) = &entry.info
            && file.kind() == Kind::File
        {
            frame.batch_bytes = frame.batch_bytes.saturating_add(file.size);
        }
        frame.batch.push((entry.path, entry.name));
        Ok(())
    }

    /// Creates a directory, or reuses an existing one, and makes it the current one.
    async fn make_dir(&mut self, remote: &DfsPath, entry: EntryInfo, target: Entry) -> Result<()> {
        let client = self.download.client;
        let options = self.download.options;
        let attrs = self.dir_attrs(remote, entry).await?;
        let id = (attrs.id, snapshot_of(&attrs));
        if options.follow_links && self.stack.iter().any(|frame| frame.id == id) {
            let message = format!("a symbolic link leads back to {remote} (a loop)");
            let error = Error::failed(message).at(target.path().display());
            return Err(error.hint("leave it out with --exclude, or get it without -L"));
        }
        let xattrs = if options.archive && attrs.xattrs.is_some() {
            client.fs().xattrs(remote, options.level).await?
        } else {
            Xattrs::default()
        };
        let mode = Acls::of(&attrs).plain_mode(attrs.mode);
        let adopt_any = options.archive;
        let make_dir = move || target.make_dir(mode, adopt_any);
        let made = client.env().run_blocking(make_dir).await?;
        let attributes = self.download.attributes(&attrs, xattrs);
        self.stack.push(Frame {
            id,
            local: Arc::new(TreeDir {
                dir: made.dir,
                attributes: made.is_adopted.then_some(attributes),
            }),
            batch: Vec::new(),
            batch_bytes: 0,
        });
        Ok(())
    }

    async fn dir_attrs(&self, remote: &DfsPath, mut entry: EntryInfo) -> Result<Attrs> {
        // The listing has no attributes if the directory's shard did not respond.
        if entry.attrs().is_none() {
            let client = self.download.client;
            let level = self.download.options.level;
            entry = client.fs().stat(remote, level).await?;
        }
        match entry {
            EntryInfo::Dir(dir) => Ok(dir.attrs),
            other => Err(Reason::NotDir { kind: other.kind() }.at(remote)),
        }
    }
}
