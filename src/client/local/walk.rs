//! Walks a local tree for an upload. Holds the descriptor and the names of each directory on the
//! current path, and the identities of files with several links.

use crate::local::listing::{LocalStat, sorted_names};
use crate::local::names;
use crate::local::resume::is_part_file;
use crate::transfer::exclude::Excludes;
use crate::transfer::local::{LocalFile, LocalSource, changed_error};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{DfsPath, Kind};
use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

/// An entry to upload. It is opened by its path, because the entries that wait for their upload may
/// be in more directories than a process can keep open.
#[derive(Clone, Debug)]
pub(crate) struct LocalEntry {
    pub(crate) local: PathBuf,
    /// The path that it gets in the cluster.
    pub(crate) remote: DfsPath,
    /// If links are followed, that of a link's target.
    pub(crate) stat: LocalStat,
    /// The walk has already passed another name of the same file.
    pub(crate) is_hard_link: bool,
    /// Only the file that `stat` describes may be read, not another that has its path by then.
    pub(crate) requires_identity: bool,
}

impl LocalEntry {
    /// Opens a regular file. Fails like [`LocalFile::open_walked`].
    pub(crate) fn open(&self, follow: bool) -> Result<LocalSource> {
        let opened = LocalFile::open_walked(&self.local, follow)?;
        if let LocalSource::Regular(LocalFile { meta, .. }) | LocalSource::Unsized(_, meta) =
            &opened
            && self.requires_identity
            && !self.stat.is_same_file(meta)
        {
            return Err(changed_error(&self.local));
        }
        Ok(opened)
    }
}

/// What a [`LocalWalk`] yields.
#[derive(Debug)]
pub(crate) enum Walked {
    Entry(LocalEntry),
    /// The part file or state file of an unfinished download, which must be skipped.
    PartFile(PathBuf),
    /// An entry that cannot be read or named, or a directory that cannot be listed. The error names
    /// the local path.
    Failed {
        is_root: bool,
        error: Error,
    },
}

/// Walks a tree depth first: the root, and then the entries of each directory in name order.
pub(crate) struct LocalWalk {
    root: PathBuf,
    /// The root's path in the cluster; `None` once the root was visited.
    remote_root: Option<DfsPath>,
    excludes: Excludes,
    follow_links: bool,
    /// The directories from the root down to the current one.
    stack: Vec<ListedDir>,
    /// The failure to list the directory that was yielded last.
    listing_failure: Option<Walked>,
    /// Device and inode of the files with several links that were seen.
    linked: HashSet<(u64, u64)>,
}

struct ListedDir {
    entry: LocalEntry,
    handle: fs::Dir,
    /// The names that are still to be visited.
    names: std::vec::IntoIter<OsString>,
}

impl LocalWalk {
    /// Creates a walk of `local`, which maps to `remote` and need not be a directory. Reads nothing
    /// yet.
    pub(crate) fn new(
        local: &Path,
        remote: &DfsPath,
        excludes: &Excludes,
        follow_links: bool,
    ) -> LocalWalk {
        LocalWalk {
            root: local.to_owned(),
            remote_root: Some(remote.clone()),
            excludes: excludes.clone(),
            follow_links,
            stack: Vec::new(),
            listing_failure: None,
            linked: HashSet::new(),
        }
    }

    /// Visits the entry `name` of the current directory; `None` for an excluded directory.
    fn visit(&mut self, name: &OsStr, local: PathBuf, remote: Result<DfsPath>) -> Option<Walked> {
        let stat = self.stat(name);
        let is_dir = stat.as_ref().is_ok_and(|stat| stat.kind == Kind::Dir);
        if is_dir && self.is_excluded(&local, true) {
            return None;
        }
        let remote = match remote {
            Ok(remote) => remote,
            Err(error) => return Some(self.failed(&local, error)),
        };
        let stat = match stat
            .map_err(read_error)
            .and_then(|stat| self.reject_loop(stat))
        {
            Ok(stat) => stat,
            Err(error) => return Some(self.failed(&local, error)),
        };
        if stat.kind == Kind::File && is_part_file(&local) {
            return Some(Walked::PartFile(local));
        }
        let entry = LocalEntry {
            local,
            remote,
            is_hard_link: stat.has_other_names && !self.linked.insert(stat.identity),
            requires_identity: false,
            stat,
        };
        if is_dir && let Err(errno) = self.enter(name, entry.clone()) {
            self.listing_failure = Some(self.failed(&entry.local, read_error(errno)));
        }
        Some(Walked::Entry(entry))
    }

    /// Returns the current directory. The path of the root is relative to the working directory.
    fn dir(&self) -> Result<BorrowedFd<'_>, Errno> {
        self.stack.last().map_or(Ok(fs::CWD), |dir| dir.handle.fd())
    }

    fn stat(&self, name: &OsStr) -> Result<LocalStat, Errno> {
        let mut flags = AtFlags::empty();
        flags.set(AtFlags::SYMLINK_NOFOLLOW, !self.follow_links);
        let dir = self.dir()?;
        LocalStat::new(&fs::statat(dir, name, flags)?, dir, name)
    }

    /// Lists a subdirectory, and makes it the current directory.
    fn enter(&mut self, name: &OsStr, entry: LocalEntry) -> Result<(), Errno> {
        let mut flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        flags.set(OFlags::NOFOLLOW, !self.follow_links);
        let mut handle = fs::Dir::new(fs::openat(self.dir()?, name, flags, Mode::empty())?)?;
        let names = sorted_names(&mut handle)?.into_iter();
        self.stack.push(ListedDir {
            entry,
            handle,
            names,
        });
        Ok(())
    }

    fn is_excluded(&self, local: &Path, is_dir: bool) -> bool {
        if self.excludes.is_empty() || self.stack.is_empty() {
            return false;
        }
        let relative = local.strip_prefix(&self.root).unwrap_or(local);
        self.excludes
            .matches(&names::escape(relative.as_os_str()), is_dir)
    }

    /// Fails if a link has led back to a directory on the current path.
    fn reject_loop(&self, stat: LocalStat) -> Result<LocalStat> {
        let mut ancestors = self.stack.iter().map(|dir| &dir.entry);
        if self.follow_links
            && let Some(ancestor) = ancestors.find(|dir| dir.stat.identity == stat.identity)
        {
            let ancestor = ancestor.local.display();
            let error = Error::failed(format!("the link forms a loop (it leads to {ancestor})"));
            let hint = "leave it out with --exclude, or store links as they are, without -L";
            return Err(error.hint(hint));
        }
        Ok(stat)
    }

    fn failed(&self, local: &Path, mut error: Error) -> Walked {
        error.path = Some(local.display().to_string());
        let is_root = self.stack.is_empty();
        Walked::Failed { is_root, error }
    }
}

impl Iterator for LocalWalk {
    type Item = Walked;

    fn next(&mut self) -> Option<Walked> {
        if let Some(remote) = self.remote_root.take() {
            let root = self.root.clone();
            return self.visit(root.as_os_str(), root.clone(), Ok(remote));
        }
        if let Some(failure) = self.listing_failure.take() {
            return Some(failure);
        }
        loop {
            let dir = self.stack.last_mut()?;
            let Some(name) = dir.names.next() else {
                self.stack.pop();
                continue;
            };
            let local = dir.entry.local.join(&name);
            let remote = remote_path(&dir.entry.remote, &name);
            // Skip an excluded name before its `stat`, which a dead mount could block.
            if !self.is_excluded(&local, false)
                && let Some(walked) = self.visit(&name, local, remote)
            {
                return Some(walked);
            }
        }
    }
}

/// Returns the path that a local name gets in the remote directory `dir`.
pub(crate) fn remote_path(dir: &DfsPath, name: &OsStr) -> Result<DfsPath> {
    let name = names::from_local(name)?;
    match name.as_str() {
        SNAPSHOTS_NAME => Err(Reason::ReservedName.into()),
        _ => dir.join(&name),
    }
}

fn read_error(errno: Errno) -> Error {
    Error::io("read it", "", &errno.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Describes each item as `KIND PATH`.
    fn walk(root: &Path, follow_links: bool) -> Vec<String> {
        let describe = |item| match item {
            Walked::Entry(entry) if entry.is_hard_link => format!("link {}", entry.remote),
            Walked::Entry(entry) => format!("{:?} {}", entry.stat.kind, entry.remote),
            Walked::PartFile(path) => panic!("{path:?} is not a part file"),
            Walked::Failed { is_root: true, .. } => "failed root".into(),
            Walked::Failed { error, .. } => error
                .path
                .unwrap()
                .replace(root.to_str().unwrap(), "failed "),
        };
        let remote = DfsPath::parse("/r").unwrap();
        let excludes = Excludes::parse(&["skip/".into()]).unwrap();
        let items = LocalWalk::new(root, &remote, &excludes, follow_links);
        items.map(describe).collect()
    }

    #[test]
    fn yields_entries_in_listing_order_and_skips_below_bad_names() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let bad = root.join("bad\u{efff}");
        for made in [root.join("a/b"), root.join("skip/c"), bad.join("below")] {
            std::fs::create_dir_all(made).unwrap();
        }
        std::fs::write(root.join("a-b"), "x").unwrap();
        std::fs::hard_link(root.join("a-b"), root.join("y")).unwrap();
        symlink("a", root.join("z")).unwrap();
        assert_eq!(
            walk(root, false).join(", "),
            "Dir /r, Dir /r/a, Dir /r/a/b, File /r/a-b, failed /bad\u{efff}, \
             link /r/y, Symlink /r/z"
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
        let items = walk(root, true);
        assert_eq!(items[..3], ["Dir /r", "File /r/a", "File /r/b"]);
        let failed = ["c", "d", "e"].map(|name| format!("failed /{name}"));
        assert_eq!(items[3..], failed);
    }

    #[test]
    fn a_link_at_the_root_is_followed_only_with_a_trailing_slash() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a/b")).unwrap();
        symlink("a", dir.path().join("link")).unwrap();
        assert_eq!(walk(&dir.path().join("link"), false), ["Symlink /r"]);
        assert_eq!(
            walk(&dir.path().join("link/"), false),
            ["Dir /r", "Dir /r/b"]
        );
    }

    #[test]
    fn missing_root_is_a_failure() {
        let items = walk(Path::new("/no/such/place"), false);
        assert_eq!(items, ["failed root"]);
    }
}
