//! One side of a comparison: a live directory or a snapshot. Its entries are addressed by *relative
//! paths*, in which `/` is the top of the tree.

use crate::api::error::is_transient;
use crate::client::Client;
use crate::upload::copy::SourceOpener;
use crate::version::OpenVersion;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{ClusterId, DfsPath, Kind, Name, ReadLevel, Xattrs};
use dfs_proto::EntryInfo;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};

/// Concurrent requests that each concern one entry. Enough to hide the round trips within a site.
pub(crate) const CONCURRENT_READS_MAX: usize = 32;
const LEVEL: ReadLevel = ReadLevel::Linearizable;

/// A directory in a cluster, with everything below it.
#[derive(Clone)]
pub(crate) struct RemoteTree {
    pub(crate) client: Client,
    pub(crate) root: DfsPath,
}

impl RemoteTree {
    pub(crate) fn new(client: &Client, root: &DfsPath) -> RemoteTree {
        RemoteTree {
            client: client.clone(),
            root: root.clone(),
        }
    }

    /// Returns the tree of one of this directory's snapshots.
    pub(crate) fn snapshot(&self, name: &Name) -> Result<RemoteTree> {
        Ok(RemoteTree::new(&self.client, &self.root.snapshot(name)?))
    }

    /// Returns whether file ids, ETags and validators of the two trees can be compared.
    pub(crate) fn shares_cluster_with(&self, other: &RemoteTree) -> bool {
        self.cluster() == other.cluster()
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.client.rpc.with_hello(|hello| hello.cluster)
    }

    /// Returns whether an entry is the cluster's `/`, whose policy holds the cluster's defaults.
    pub(crate) fn has_cluster_defaults(&self, relative: &DfsPath) -> bool {
        let snapshot = self.root.split_snapshot();
        relative.is_root() && snapshot.map_or(self.root.is_root(), |it| it.dir.is_root())
    }

    /// Returns the absolute path of an entry. Fails if that is too long.
    pub(crate) fn path(&self, relative: &DfsPath) -> Result<DfsPath> {
        let mut names = relative.names();
        names.try_fold(self.root.clone(), |path, name| path.join(&name))
    }

    /// Returns the attributes of a directory. Fails for any other kind of entry.
    pub(crate) async fn stat_dir(&self, relative: &DfsPath) -> Result<EntryInfo> {
        let path = self.path(relative)?;
        match self.client.fs().stat(&path, LEVEL).await? {
            dir @ EntryInfo::Dir(_) => Ok(dir),
            other => Err(Reason::NotDir { kind: other.kind() }.at(&path)),
        }
    }

    /// Returns the attributes of the top directory; `None` if it does not exist.
    pub(crate) async fn find_root(&self) -> Result<Option<EntryInfo>> {
        match self.stat_dir(&DfsPath::root()).await {
            Err(error) if error.code == Code::NotFound && !is_fatal(&error) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns the attributes of each entry; `None` for one that does not exist.
    pub(crate) async fn find_all(
        &self,
        entries: &[DfsPath],
    ) -> Result<Vec<Result<Option<EntryInfo>>>> {
        let paths = Vec::from_iter(entries.iter().map(|relative| self.path(relative)));
        let valid = Vec::from_iter(paths.iter().flatten().cloned());
        let mut stats = self.client.fs().stat_many(&valid, LEVEL).await?.into_iter();
        let mut found = Vec::with_capacity(paths.len());
        for path in paths {
            let stat = path.and_then(|_| stats.next().expect("there is one result per path"));
            found.push(match stat {
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) if is_absent(&error) => Ok(None),
                stat => stat.map(Some),
            });
        }
        Ok(found)
    }

    /// Opens files with as few requests as possible.
    pub(crate) async fn open_all(&self, files: &[DfsPath]) -> Result<Vec<Result<OpenVersion>>> {
        let mut sources = Vec::with_capacity(files.len());
        for relative in files {
            sources.push((self.path(relative)?, None));
        }
        let mut opener = SourceOpener::new(&self.client, &sources);
        let mut opened = Vec::with_capacity(files.len());
        for _ in files {
            opened.push(match opener.open_next().await? {
                Err(error) if is_fatal(&error) => return Err(error),
                version => version,
            });
        }
        Ok(opened)
    }

    /// Returns the extended attributes of each entry, given its attributes. An absent entry has none.
    /// Files share their requests, and an entry without extended attributes needs none.
    pub(crate) fn xattrs_of<'a>(
        &'a self,
        entries: Vec<(&'a DfsPath, Option<&'a EntryInfo>)>,
    ) -> BoxFuture<'a, Result<Vec<Result<Xattrs>>>> {
        let mut all = vec![Ok(Xattrs::default()); entries.len()];
        let mut file_indexes = Vec::new();
        let mut files = Vec::new();
        let mut dir_reads = Vec::new();
        for (index, (relative, info)) in entries.into_iter().enumerate() {
            let attrs = info.and_then(EntryInfo::attrs);
            if attrs.is_none_or(|attrs| attrs.xattrs.is_none()) {
                continue;
            }
            if info.map(EntryInfo::kind) == Some(Kind::Dir) {
                dir_reads.push(async move { (index, self.dir_xattrs(relative).await) }.boxed());
            } else {
                file_indexes.push(index);
                files.push(relative.clone());
            }
        }
        let mut dirs = stream::iter(dir_reads)
            .buffered(CONCURRENT_READS_MAX)
            .boxed();
        Box::pin(async move {
            while let Some((index, xattrs)) = dirs.next().await {
                all[index] = match xattrs {
                    Err(error) if is_fatal(&error) => return Err(error),
                    xattrs => xattrs,
                };
            }
            let opened = self.open_all(&files).await?;
            for (index, version) in file_indexes.into_iter().zip(opened) {
                all[index] = version.map(|version| version.xattrs);
            }
            Ok(all)
        })
    }

    async fn dir_xattrs(&self, relative: &DfsPath) -> Result<Xattrs> {
        self.client.fs().xattrs(&self.path(relative)?, LEVEL).await
    }
}

/// Returns whether an error ends the whole command, because the other entries would fail too.
pub(crate) fn is_fatal(error: &Error) -> bool {
    is_transient(error) || error.is(Reason::NoSuchSnapshot) || error.code == Code::NoSpace
}

/// Returns whether the error of a read proves that the path does not exist.
pub(crate) fn is_absent(error: &Error) -> bool {
    matches!(
        error.reason,
        Some(Reason::NoSuchEntry | Reason::AncestorNotDir { .. } | Reason::NotDir { .. })
    )
}
