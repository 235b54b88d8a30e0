//! Follows symbolic links within the cluster. Nodes never do, so the client walks the path.

use crate::client::Fs;
use crate::download::options::GetOptions;
use crate::local::names;
use crate::version::OpenVersion;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Content, DfsPath, FileInfo, Kind, Name, ReadLevel, Special};
use dfs_proto::EntryInfo;
use futures::future::BoxFuture;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Links followed for one path (Linux `MAXSYMLINKS`).
const LINKS_MAX: u32 = 40;
/// The mode bit that protects the users of a shared directory from each other (`S_ISVTX`).
const STICKY: u16 = 0o1000;

impl<'a> Fs<'a> {
    /// Follows every symbolic link in `path`, as realpath(3) does, and returns the resulting path
    /// with its attributes. An absolute target starts at the root of the cluster. Each component is
    /// read at its own point in time.
    ///
    /// # Errors
    /// `not_found` for a dangling link; `failed` for a loop; `denied` for another user's link in a
    /// sticky directory.
    pub fn follow_links(
        self,
        path: &'a DfsPath,
        level: ReadLevel,
    ) -> BoxFuture<'a, Result<(DfsPath, EntryInfo)>> {
        Box::pin(async move {
            let followed = self.follow_from(DfsPath::root(), path.as_str(), level);
            followed.await.map_err(|e| e.at(path))
        })
    }

    /// Like [`Fs::follow_links`] for a path relative to `dir`, which must contain no links.
    pub(crate) async fn follow_from(
        self,
        dir: DfsPath,
        relative: &str,
        level: ReadLevel,
    ) -> Result<(DfsPath, EntryInfo)> {
        let mut path = dir;
        let mut found = None::<EntryInfo>;
        let mut links = 0;
        let mut remaining = components(relative);
        // The last link that was followed, and its target.
        let mut link: Option<(DfsPath, String)> = None;
        let blame = |error: Error, link: &Option<(DfsPath, String)>| match link {
            Some((link, target)) => broken_link(link, target, error),
            None => error,
        };
        while let Some(component) = remaining.pop() {
            let kind = found.take().map_or(Kind::Dir, |entry| entry.kind());
            if kind != Kind::Dir {
                return Err(blame(Reason::NotDir { kind }.at(&path), &link));
            }
            let next = match component.as_str() {
                "" | "." => continue,
                ".." => {
                    path = path.parent().unwrap_or(path);
                    continue;
                }
                name => Name::parse(name).and_then(|name| path.join(&name)),
            };
            let next = next.map_err(|e| blame(e, &link))?;
            let entry = self.stat(&next, level).await.map_err(|e| blame(e, &link))?;
            let Some(target) = link_target(&entry) else {
                path = next;
                found = Some(entry);
                continue;
            };
            let trusted = self.ensure_link_trusted(&path, &entry, level).await;
            trusted.map_err(|e| e.at(&next))?;
            links += 1;
            if links > LINKS_MAX {
                return Err(Error::failed("too many levels of symbolic links (a loop)")
                    .hint("leave out -L to get the link itself"));
            }
            let target = names::escape(OsStr::from_bytes(target)).into_owned();
            if target.starts_with('/') {
                path = DfsPath::root();
            }
            remaining.extend(components(&target));
            link = Some((next, target));
        }
        match found {
            Some(entry) => Ok((path, entry)),
            None => self.stat(&path, level).await.map(|entry| (path, entry)),
        }
    }

    /// Rejects a link in a sticky directory unless the caller or the directory's owner owns it, like
    /// Linux's `fs.protected_symlinks`. It could lead to a file that only the caller may read.
    async fn ensure_link_trusted(
        self,
        dir: &DfsPath,
        link: &EntryInfo,
        level: ReadLevel,
    ) -> Result<()> {
        let owner = link.attrs().map(|attrs| attrs.uid);
        if owner == Some(self.rpc.with_hello(|hello| hello.user.0)) {
            return Ok(());
        }
        let dir = self.stat(dir, level).await?;
        if dir
            .attrs()
            .is_some_and(|dir| dir.mode & STICKY != 0 && Some(dir.uid) != owner)
        {
            let why =
                "the link is not followed (it is another user's, and its directory is sticky)";
            return Err(Error::new(Code::Denied, why).hint("use the path of its target"));
        }
        Ok(())
    }

    /// Opens the version that `options` selects, after following links if it asks for that.
    pub(super) async fn open_source(
        self,
        path: &DfsPath,
        options: &GetOptions,
    ) -> Result<OpenVersion> {
        let path = if options.follow_links {
            &self.follow_links(path, options.level).await?.0
        } else {
            path
        };
        self.client
            .files()
            .open_version(path, options.version, options.level)
            .await
    }
}

/// Returns the components of a path, the last one first.
fn components(path: &str) -> Vec<String> {
    path.rsplit('/').map(str::to_owned).collect()
}

fn link_target(entry: &EntryInfo) -> Option<&[u8]> {
    match entry {
        EntryInfo::File(FileInfo {
            content: Content::Special(Special::Symlink(target)),
            ..
        }) => Some(target),
        _ => None,
    }
}

fn broken_link(link: &DfsPath, target: &str, cause: Error) -> Error {
    Error {
        path: Some(link.to_string()),
        message: format!("cannot follow the link to {target:?} ({})", cause.message),
        ..cause
    }
}
