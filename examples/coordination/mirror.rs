//! A local mirror of a remote directory, kept by a watch. It copies directories and regular files.
//!
//! An event only tells the mirror which paths to copy again. What it then reads may be newer than
//! the event, which does no harm: every later change brings an event of its own. The same goes for
//! the first copy, which is why the watch starts before it.

use dfs_client::types::{DfsPath, Kind, ReadLevel};
use dfs_client::{
    Client, Code, Error, EventKind, GetOptions, ListOptions, NoProgress, Result, Watch, WatchEvent,
    WatchOptions,
};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Keeps the new local directory `local` equal to `remote`, and prints the paths that change.
pub async fn run(client: &Client, remote: &DfsPath, local: &Path) -> Result<()> {
    let mut mirror = Mirror::start(client, remote, local).await?;
    loop {
        let event = mirror.watch.next().await?;
        mirror.apply(&event).await?;
        println!("{}", event.path);
    }
}

pub struct Mirror {
    pub watch: Watch,
    client: Client,
    remote: DfsPath,
    local: PathBuf,
}

impl Mirror {
    /// Starts the watch, and makes the first copy. `local` must not exist.
    pub async fn start(client: &Client, remote: &DfsPath, local: &Path) -> Result<Mirror> {
        let from = None;
        let recursive = true;
        let watch = client
            .fs()
            .watch(remote, WatchOptions { from, recursive })
            .await?;
        let local = std::path::absolute(local).map_err(|e| Error::io("find", local, &e))?;
        std::fs::create_dir(&local).map_err(|e| Error::io("create", &local, &e))?;
        let mirror = Mirror {
            watch,
            client: client.clone(),
            remote: remote.clone(),
            local,
        };
        mirror.refresh(remote).await?;
        Ok(mirror)
    }

    /// Brings the paths of an event up to date.
    pub async fn apply(&self, event: &WatchEvent) -> Result<()> {
        if let EventKind::Rename { from, .. } = &event.kind {
            self.refresh(from).await?;
        }
        self.refresh(&event.path).await
    }

    /// Replaces the local copy of a path, and of all that is below it.
    async fn refresh(&self, path: &DfsPath) -> Result<()> {
        let mut pending = vec![path.clone()];
        while let Some(path) = pending.pop() {
            match self.copy(&path).await {
                Ok(entries) => pending.extend(entries),
                // It has changed again, or this user may not read it.
                Err(e) if matches!(e.code, Code::NotFound | Code::Conflict | Code::Denied) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Replaces the local copy of one entry. Returns the entries of a directory.
    async fn copy(&self, path: &DfsPath) -> Result<Vec<DfsPath>> {
        let mut local = self.local.clone();
        local.extend(path.names().skip(self.remote.depth()).map(String::from));
        if !local.parent().is_some_and(Path::is_dir) {
            // The parent was gone when it was last copied, so another event will bring it.
            return Ok(Vec::new());
        }
        let removed = if local.is_dir() {
            std::fs::remove_dir_all(&local)
        } else {
            std::fs::remove_file(&local)
        };
        if let Some(error) = removed.err().filter(|e| e.kind() != ErrorKind::NotFound) {
            return Err(Error::io("remove", &local, &error));
        }
        match self
            .client
            .fs()
            .stat(path, ReadLevel::Linearizable)
            .await?
            .kind()
        {
            Kind::File => {
                let options = GetOptions::default();
                self.client
                    .files()
                    .get_file(path, &local, &options, &NoProgress)
                    .await?;
                Ok(Vec::new())
            }
            Kind::Dir => {
                std::fs::create_dir(&local).map_err(|e| Error::io("create", &local, &e))?;
                let listing = self
                    .client
                    .fs()
                    .list(path, ListOptions::default())
                    .all()
                    .await?;
                listing
                    .entries
                    .iter()
                    .map(|(name, _)| path.join(name))
                    .collect()
            }
            _ => Ok(Vec::new()),
        }
    }
}
