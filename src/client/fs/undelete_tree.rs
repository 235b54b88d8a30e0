//! Restores a tree that was removed entry by entry, as `rm -r` does on a mount.

use crate::client::Client;
use crate::options::{ListOptions, OpIds};
use crate::report::ChangeReport;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, Kind, ReadLevel};
use futures::{StreamExt, stream};
use std::collections::BTreeSet;

/// Entries of one directory that are restored concurrently.
const CONCURRENT_UNDELETES_MAX: usize = 32;

impl Client {
    /// Restores `path` unless it exists, and then the newest removed entry of each free name in every
    /// directory below it. It is not atomic and replaces nothing, so it can be repeated.
    ///
    /// `record` gets each entry that was restored, and each entry or directory that has failed. The
    /// first error that it returns ends the call.
    pub async fn undelete_tree<E>(
        &self,
        path: &DfsPath,
        mut record: impl FnMut(&DfsPath, Result<ChangeReport>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut found = self.stat(path, ReadLevel::Linearizable).await;
        if found.as_ref().is_err_and(|e| e.code == Code::NotFound) {
            match self.undelete(path, &OpIds::from_flag(None)).await {
                Err(error) => return record(path, Err(error)),
                restored => record(path, restored)?,
            }
            found = self.stat(path, ReadLevel::Linearizable).await;
        }
        let mut dirs = match found {
            Ok(info) => Vec::from_iter((info.kind() == Kind::Dir).then(|| path.clone())),
            Err(error) => return record(path, Err(error)),
        };
        while let Some(dir) = dirs.pop() {
            self.undelete_entries(&dir, &mut record).await?;
            match self.subdirectories(&dir).await {
                Ok(below) => dirs.extend(below.into_iter().rev()),
                Err(error) => record(&dir, Err(error))?,
            }
        }
        Ok(())
    }

    /// Restores the entries of one directory. Its trash is listed only in part, so that is repeated
    /// while it shows new names.
    async fn undelete_entries<E>(
        &self,
        dir: &DfsPath,
        record: &mut impl FnMut(&DfsPath, Result<ChangeReport>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut tried = BTreeSet::new();
        loop {
            let trash = match self.deleted(dir, ReadLevel::Linearizable).await {
                Ok(trash) => trash,
                Err(error) => return record(dir, Err(error)),
            };
            let is_complete = trash.len() < PAGE_ENTRIES_MAX;
            let names = trash.into_iter().map(|entry| entry.name);
            let names: BTreeSet<_> = names.filter(|name| tried.insert(name.clone())).collect();
            if names.is_empty() && !is_complete {
                return record(dir, Err(older_entries_hidden().at(dir)));
            }
            let undelete = |name| async move {
                match dir.join(&name) {
                    Ok(path) => (self.undelete(&path, &OpIds::from_flag(None)).await, path),
                    Err(error) => (Err(error), dir.clone()),
                }
            };
            let results = stream::iter(names).map(undelete);
            let mut results = results.buffered(CONCURRENT_UNDELETES_MAX);
            while let Some((result, path)) = results.next().await {
                if !result.as_ref().is_err_and(|e| e.code == Code::Exists) {
                    record(&path, result)?;
                }
            }
            if is_complete {
                return Ok(());
            }
        }
    }

    async fn subdirectories(&self, dir: &DfsPath) -> Result<Vec<DfsPath>> {
        let (mut pages, mut below) = (self.list(dir, ListOptions::default()), Vec::new());
        while let Some(page) = pages.next_page().await? {
            for (name, info) in page.entries {
                if info.kind() == Kind::Dir {
                    below.push(dir.join(&name)?);
                }
            }
        }
        Ok(below)
    }
}

fn older_entries_hidden() -> Error {
    let why = format!("only the newest {PAGE_ENTRIES_MAX} entries of its trash can be listed");
    Error::failed(why).hint("older ones can still be restored by name")
}
