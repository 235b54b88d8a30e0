//! Walks a remote tree depth first, creates its directories locally, and yields its other entries
//! in batches. Holds one page of each listing on the current path, and those that are read ahead.

use crate::download::place::Download;
use crate::fs::tree_lister::{TreeLister, WalkOrder};
use crate::local::{Attributes, Dir, Entry};
use crate::options::ListOptions;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{Attrs, DfsPath, FileId, Kind, Name, Xattrs};
use dfs_proto::EntryInfo;
use std::collections::VecDeque;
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

/// What the walk has found.
pub(super) enum Step {
    /// Files, links and special files of one directory, each with its remote path and local name.
    Batch(Arc<TreeDir>, Vec<(DfsPath, Name)>),
    /// All entries of a directory have been yielded.
    Listed(Arc<TreeDir>),
    /// An entry or a listing has failed. The walk can go on with the next.
    Failed(Error),
}

pub(super) struct Walk<'a> {
    download: &'a Download<'a>,
    lister: TreeLister,
    /// The directories from the root down to the current one.
    stack: Vec<Frame>,
}

/// One directory being walked.
struct Frame {
    remote: DfsPath,
    id: FileId,
    /// The path below the root with a trailing slash, or empty for the root.
    relative: String,
    local: Arc<TreeDir>,
    /// False once the listing has ended or failed.
    has_more: bool,
    /// The last name that was listed.
    after: Option<Name>,
    page: VecDeque<(Name, EntryInfo)>,
    batch: Vec<(DfsPath, Name)>,
    batch_bytes: u64,
}

impl<'a> Walk<'a> {
    /// Starts at the remote directory `path`, and creates it as `target`.
    ///
    /// # Errors
    /// `conflict` if either is not a directory.
    pub(super) async fn start(
        download: &'a Download<'a>,
        (path, entry): (DfsPath, EntryInfo),
        target: Entry,
    ) -> Result<Walk<'a>> {
        let options = ListOptions {
            attrs: true,
            level: download.options.level,
            ..ListOptions::default()
        };
        let (root, excludes) = (path.clone(), download.options.excludes.clone());
        let enters = move |dir: &DfsPath| {
            let relative = dir.as_str().strip_prefix(root.as_str());
            !relative.is_some_and(|it| excludes.matches(it.trim_start_matches('/'), true))
        };
        let mut walk = Walk {
            download,
            lister: (download.client).tree_lister(options, WalkOrder::Name, enters),
            stack: Vec::new(),
        };
        walk.enter(path, entry, target, String::new()).await?;
        Ok(walk)
    }

    /// Returns `None` at the end. A directory exists before anything in it is returned.
    pub(super) async fn next(&mut self) -> Option<Step> {
        loop {
            let frame = self.stack.last_mut()?;
            let is_full = frame.batch.len() >= BATCH_FILES_MAX
                || frame.batch_bytes >= BATCH_BYTES_MAX
                || frame.page.is_empty() && !frame.batch.is_empty();
            if is_full {
                let (files, bytes) = (std::mem::take(&mut frame.batch), &mut frame.batch_bytes);
                (self.download.progress).expect(files.len() as u64, std::mem::take(bytes));
                return Some(Step::Batch(frame.local.clone(), files));
            }
            let visited = match frame.page.pop_front() {
                Some((name, entry)) => self.visit(name, entry).await,
                None if frame.has_more => frame.read_page(&mut self.lister).await,
                None => return self.stack.pop().map(|frame| Step::Listed(frame.local)),
            };
            if let Err(error) = visited {
                return Some(Step::Failed(error));
            }
        }
    }

    /// Adds an entry of the current directory to its batch, or enters it.
    async fn visit(&mut self, name: Name, mut entry: EntryInfo) -> Result<()> {
        let (client, options) = (self.download.client, self.download.options);
        let frame = self.stack.last_mut().expect("the entry has a directory");
        let relative = format!("{}{name}", frame.relative);
        let is_excluded = |kind| options.excludes.matches(&relative, kind == Kind::Dir);
        if is_excluded(entry.kind()) || entry.kind() == Kind::DeleteMarker {
            return Ok(());
        }
        let mut remote = frame.remote.join(&name)?;
        if options.follow_links && entry.kind() == Kind::Symlink {
            let followed = client.follow_from(frame.remote.clone(), name.as_str(), options.level);
            (remote, entry) = followed.await.map_err(|e| e.at(&remote))?;
        }
        match &entry {
            _ if is_excluded(entry.kind()) => return Ok(()),
            EntryInfo::File(file) if file.kind() == Kind::File => {
                frame.batch_bytes = frame.batch_bytes.saturating_add(file.size);
            }
            _ if entry.kind() == Kind::Dir => {
                let target = frame.local.dir.entry(&name);
                return self.enter(remote, entry, target, relative + "/").await;
            }
            _ => {}
        }
        frame.batch.push((remote, name));
        Ok(())
    }

    /// Creates a directory, or reuses an existing one, and makes it the current one.
    async fn enter(
        &mut self,
        remote: DfsPath,
        entry: EntryInfo,
        target: Entry,
        relative: String,
    ) -> Result<()> {
        let (client, options) = (self.download.client, self.download.options);
        let attrs = self.dir_attrs(&remote, entry).await?;
        if options.follow_links && self.stack.iter().any(|frame| frame.id == attrs.id) {
            let message = format!("a symbolic link leads back to {remote} (a loop)");
            let error = Error::failed(message).at(target.path().display());
            return Err(error.hint("leave it out with --exclude, or get it without -L"));
        }
        let xattrs = match options.archive && attrs.xattrs.is_some() {
            true => client.xattrs(&remote, options.level).await?,
            false => Xattrs::default(),
        };
        let (mode, adopt_any) = (attrs.mode, options.archive);
        let make_dir = move || target.make_dir(mode, adopt_any);
        let made = client.core.env.run_blocking(make_dir).await?;
        let attributes = self.download.attributes(&attrs, xattrs);
        self.stack.push(Frame {
            has_more: true,
            after: None,
            remote,
            id: attrs.id,
            relative,
            local: Arc::new(TreeDir {
                dir: made.dir,
                attributes: made.is_adopted.then_some(attributes),
            }),
            page: VecDeque::new(),
            batch: Vec::new(),
            batch_bytes: 0,
        });
        Ok(())
    }

    async fn dir_attrs(&self, remote: &DfsPath, mut entry: EntryInfo) -> Result<Attrs> {
        // The listing has no attributes if the directory's shard did not respond.
        if entry.attrs().is_none() {
            let (client, level) = (self.download.client, self.download.options.level);
            entry = client.stat(remote, level).await?;
        }
        match entry {
            EntryInfo::Dir(dir) => Ok(dir.attrs),
            other => Err(Reason::NotDir { kind: other.kind() }.at(remote)),
        }
    }
}

impl Frame {
    async fn read_page(&mut self, lister: &mut TreeLister) -> Result<()> {
        self.has_more = false;
        let page = lister.page(&self.remote, self.after.as_ref()).await?;
        (self.has_more, self.after) = (page.more, page.last_name().cloned());
        self.page = page.entries.into();
        Ok(())
    }
}
