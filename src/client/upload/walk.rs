//! Walks a local tree for an upload. Holds the names of the directories on the current path, and
//! the identities of files with several links. Blocking; call it from the blocking pool.

use crate::local::is_part_file;
use crate::transfer::exclude::Excludes;
use crate::transfer::local::{LocalFile, LocalSource, changed_error};
use crate::upload::attrs::mtime_of;
use crate::upload::options::PutOptions;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Device, DfsPath, Kind, Special, Timestamp};
use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// An entry of a local tree, as the walk saw it.
#[derive(Clone, Debug)]
pub struct LocalEntry {
    /// Its local path.
    pub local: PathBuf,
    /// The path that it gets in the cluster.
    pub remote: DfsPath,
    /// If links are followed, that of a link's target.
    pub meta: Metadata,
    /// The walk has already passed another name of the same file.
    pub is_hard_link: bool,
    /// Only the file that `meta` describes may be read, not another that has its path by then.
    pub requires_identity: bool,
}

impl LocalEntry {
    /// Returns the type of the entry.
    pub fn kind(&self) -> Kind {
        match self.meta.file_type() {
            kind if kind.is_file() => Kind::File,
            kind if kind.is_dir() => Kind::Dir,
            kind if kind.is_symlink() => Kind::Symlink,
            kind if kind.is_fifo() => Kind::Fifo,
            kind if kind.is_char_device() => Kind::CharDevice,
            kind if kind.is_block_device() => Kind::BlockDevice,
            _ => Kind::Socket,
        }
    }

    /// Returns the modification time.
    pub fn mtime(&self) -> Timestamp {
        mtime_of(&self.meta)
    }

    /// Opens a regular file. Fails like [`LocalFile::open_walked`]. Blocking.
    pub(super) fn open(&self, follow: bool) -> Result<LocalSource> {
        let opened = LocalFile::open_walked(&self.local, follow)?;
        if let LocalSource::Regular(LocalFile { meta, .. }) | LocalSource::Unsized(_, meta) =
            &opened
            && self.requires_identity
            && (meta.dev(), meta.ino()) != (self.meta.dev(), self.meta.ino())
        {
            return Err(changed_error(&self.local));
        }
        Ok(opened)
    }

    /// Returns what a link or a special file holds; `None` for other kinds. Blocking.
    ///
    /// # Errors
    /// A link cannot be read, or is no longer a link.
    pub fn special(&self) -> Result<Option<Special>> {
        let device = Device {
            major: rustix::fs::major(self.meta.rdev()),
            minor: rustix::fs::minor(self.meta.rdev()),
        };
        Ok(Some(match self.kind() {
            Kind::Symlink => {
                let target = std::fs::read_link(&self.local).map_err(|e| match e.kind() {
                    std::io::ErrorKind::InvalidInput => changed_error(&self.local),
                    _ => Error::io("read the link", &self.local, &e),
                })?;
                Special::Symlink(target.into_os_string().into_vec().into())
            }
            Kind::Fifo => Special::Fifo,
            Kind::Socket => Special::Socket,
            Kind::CharDevice => Special::CharDevice(device),
            Kind::BlockDevice => Special::BlockDevice(device),
            Kind::File | Kind::Dir | Kind::DeleteMarker => return Ok(None),
        }))
    }
}

/// What a [`LocalWalk`] yields.
#[derive(Debug)]
pub enum Walked {
    /// An entry that can be uploaded.
    Entry(LocalEntry),
    /// The part file or state file of an unfinished download, which must be skipped.
    PartFile(PathBuf),
    /// An entry that cannot be read or named, or a directory whose listing is incomplete.
    Failed {
        /// Its path in the cluster; `None` if it cannot have one.
        remote: Option<DfsPath>,
        /// Names the local path.
        error: Error,
    },
}

/// Walks a tree depth first: the root, and then the entries of each directory in the byte order of
/// their names, which is the order of a listing in the cluster.
pub struct LocalWalk {
    entries: walkdir::IntoIter,
    local: PathBuf,
    remote: DfsPath,
    excludes: Excludes,
    /// Device and inode of the files with several links that were seen.
    linked: HashSet<(u64, u64)>,
}

impl LocalWalk {
    /// Creates a walk of `local`, which maps to `remote`. Uses `follow_links` and `excludes` of the
    /// options. The root need not be a directory. Reads nothing yet.
    pub fn new(local: &Path, remote: &DfsPath, options: &PutOptions) -> LocalWalk {
        let walk = WalkDir::new(local)
            .follow_links(options.follow_links)
            .follow_root_links(options.follow_links)
            // Siblings have the same prefix, and comparing bytes is cheaper than parsing paths.
            .sort_by(|a, b| a.path().as_os_str().cmp(b.path().as_os_str()));
        LocalWalk {
            entries: walk.into_iter(),
            local: local.to_owned(),
            remote: remote.clone(),
            excludes: options.excludes.clone(),
            linked: HashSet::new(),
        }
    }

    fn relative<'a>(&self, local: &'a Path) -> &'a Path {
        local.strip_prefix(&self.local).unwrap_or(local)
    }

    fn is_excluded(&self, local: &Path, is_dir: bool) -> bool {
        let relative = self.relative(local).to_string_lossy();
        !relative.is_empty() && self.excludes.matches(&relative, is_dir)
    }

    fn remote_path(&self, local: &Path) -> Result<DfsPath> {
        let relative = self.relative(local).to_str();
        let relative = relative.ok_or_else(|| {
            Error::usage("the name is not UTF-8").hint("rename it, or leave it out with --exclude")
        })?;
        DfsPath::parse(&format!("{}/{relative}", self.remote))
    }

    fn visit(&mut self, found: &DirEntry) -> Result<Walked> {
        let local = found.path();
        let remote = self.remote_path(local)?;
        let meta = found.metadata().map_err(walk_error)?;
        if meta.is_dir() != found.file_type().is_dir() {
            return Err(changed_error(local));
        }
        if meta.is_file() && is_part_file(local) {
            return Ok(Walked::PartFile(local.to_owned()));
        }
        let has_links = !meta.is_dir() && meta.nlink() > 1;
        Ok(Walked::Entry(LocalEntry {
            requires_identity: false,
            local: local.to_owned(),
            remote,
            is_hard_link: has_links && !self.linked.insert((meta.dev(), meta.ino())),
            meta,
        }))
    }

    fn failed(&self, local: &Path, mut error: Error) -> Walked {
        error.path = Some(local.display().to_string());
        // An invalid name has no remote path. The entry is reported as failed either way.
        let remote = self.remote_path(local).ok();
        Walked::Failed { remote, error }
    }
}

impl Iterator for LocalWalk {
    type Item = Walked;

    fn next(&mut self) -> Option<Walked> {
        loop {
            let found = match self.entries.next()? {
                Ok(found) => found,
                Err(error) => {
                    // Without a path, anything in the tree may be missing.
                    let local = error.path().unwrap_or(&self.local).to_owned();
                    if self.is_excluded(&local, error.loop_ancestor().is_some()) {
                        continue;
                    }
                    return Some(self.failed(&local, walk_error(error)));
                }
            };
            let is_dir = found.file_type().is_dir();
            let visited = (!self.is_excluded(found.path(), is_dir)).then(|| self.visit(&found));
            if is_dir && !matches!(visited, Some(Ok(_))) {
                self.entries.skip_current_dir();
            }
            if let Some(visited) = visited {
                return Some(visited.unwrap_or_else(|error| self.failed(found.path(), error)));
            }
        }
    }
}

fn walk_error(error: walkdir::Error) -> Error {
    match (error.io_error(), error.loop_ancestor()) {
        (Some(source), _) => Error::io("read it", "", source),
        (None, ancestor) => {
            let ancestor = ancestor.unwrap_or(Path::new("")).display();
            Error::failed(format!("the link forms a loop (it leads to {ancestor})"))
                .hint("leave it out with --exclude, or store links as they are, without -L")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::symlink;

    /// Describes each item as `KIND PATH`.
    fn walk(root: &Path, options: &PutOptions) -> Vec<String> {
        let describe = |item| match item {
            Walked::Entry(entry) if entry.is_hard_link => format!("link {}", entry.remote),
            Walked::Entry(entry) => format!("{:?} {}", entry.kind(), entry.remote),
            Walked::PartFile(path) => panic!("{path:?} is not a part file"),
            Walked::Failed { remote, .. } => format!("failed {:?}", remote.map(String::from)),
        };
        let remote = DfsPath::parse("/r").unwrap();
        let items = LocalWalk::new(root, &remote, options);
        items.map(describe).collect()
    }

    #[test]
    fn yields_entries_in_listing_order_and_skips_below_bad_names() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let bad = root.join(std::ffi::OsStr::from_bytes(b"bad\xff"));
        for made in [root.join("a/b"), root.join("skip/c"), bad.join("below")] {
            std::fs::create_dir_all(made).unwrap();
        }
        std::fs::write(root.join("a-b"), "x").unwrap();
        std::fs::hard_link(root.join("a-b"), root.join("y")).unwrap();
        symlink("a", root.join("z")).unwrap();
        let options = PutOptions {
            excludes: Excludes::parse(&["skip".into()]).unwrap(),
            ..PutOptions::default()
        };
        assert_eq!(
            walk(root, &options).join(", "),
            "Dir /r, Dir /r/a, Dir /r/a/b, File /r/a-b, failed None, link /r/y, Symlink /r/z"
        );
    }

    #[test]
    fn following_links_reports_loops_and_dangling_links() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        std::fs::write(root.join("a"), "x").unwrap();
        for (target, link) in [("a", "b"), (".", "c"), ("d", "d"), ("none", "e")] {
            symlink(target, root.join(link)).unwrap();
        }
        let options = PutOptions {
            follow_links: true,
            ..PutOptions::default()
        };
        let items = walk(root, &options);
        assert_eq!(items[..3], ["Dir /r", "File /r/a", "File /r/b"]);
        let failed = ["c", "d", "e"].map(|name| format!("failed Some(\"/r/{name}\")"));
        assert_eq!(items[3..], failed);
    }

    #[test]
    fn missing_root_is_a_failure() {
        let items = walk(Path::new("/no/such/place"), &PutOptions::default());
        assert_eq!(items, ["failed Some(\"/r\")"]);
    }
}
