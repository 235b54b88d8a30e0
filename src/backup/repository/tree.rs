//! Reads the listings of a backup.

use crate::format::{BackupEntry, BackupExtent, Manifest, decode_entries, decode_extents};
use crate::repository::reader::BlobReader;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Kind, Name};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::cmp::Ordering;

impl BlobReader {
    /// Yields the entries of a directory in order of name, with one item for each part. The parts
    /// after a lost one still follow.
    pub fn entries(&self, dir: &BackupEntry) -> BoxStream<'static, Result<Vec<BackupEntry>>> {
        let mut last_name = String::new();
        let parts = self.read_many(dir.parts.clone());
        parts
            .map(move |part| decode_entries(&part?, &mut last_name))
            .boxed()
    }

    /// Returns the extents of a file. They add up to its size.
    pub fn extents<'a>(
        &'a self,
        file: &'a BackupEntry,
    ) -> BoxFuture<'a, Result<Vec<BackupExtent>>> {
        Box::pin(async move {
            let mut extents = Vec::new();
            self.visit_extents(file, &mut |extent| extents.push(extent))
                .await?;
            Ok(extents)
        })
    }

    /// Passes the extents of a file to `visit`, in order. None of them ends beyond its size.
    ///
    /// # Errors
    /// `corrupt` if a part is lost, or the extents do not add up to the size.
    pub(crate) async fn visit_extents(
        &self,
        file: &BackupEntry,
        visit: &mut (dyn FnMut(BackupExtent) + Send),
    ) -> Result<()> {
        let mismatch = || Error::corrupt("its extents in the backup do not add up to its size");
        if file.parts.is_empty() {
            file.extents.iter().copied().for_each(visit);
            return Ok(());
        }
        let mut bytes_left = file.size;
        let mut parts = self.read_many(file.parts.clone());
        while let Some(part) = parts.next().await {
            for extent in decode_extents(&part?)? {
                bytes_left = bytes_left
                    .checked_sub(extent.bytes())
                    .ok_or_else(mismatch)?;
                visit(extent);
            }
        }
        if bytes_left > 0 {
            return Err(mismatch());
        }
        Ok(())
    }

    /// Returns the entry at a path within a backup, whose root is `/`. Links are not followed.
    ///
    /// # Errors
    /// `not_found` if there is none; `corrupt` if a lost part may have held it.
    pub fn lookup<'a>(
        &'a self,
        manifest: &'a Manifest,
        path: &'a DfsPath,
    ) -> BoxFuture<'a, Result<BackupEntry>> {
        let names: Vec<Name> = path.names().collect();
        Box::pin(async move {
            let mut entry = manifest.root.clone();
            for name in names {
                let child = self
                    .child(&entry, &name)
                    .await
                    .map_err(|error| error.at(path))?;
                entry = child.ok_or_else(|| {
                    let hint = format!(
                        "give a path relative to {}; `dfs backup ls REPO ID` lists the top",
                        manifest.path
                    );
                    Error::not_found("the backup has no such file or directory")
                        .at(path)
                        .hint(hint)
                })?;
            }
            Ok(entry)
        })
    }

    pub(crate) async fn child(
        &self,
        dir: &BackupEntry,
        name: &Name,
    ) -> Result<Option<BackupEntry>> {
        if dir.kind != Kind::Dir {
            return Ok(None);
        }
        let mut absent = Ok(None);
        let mut parts = self.entries(dir);
        while let Some(part) = parts.next().await {
            let entries = match part {
                Err(error) if error.code == Code::Corrupt => {
                    absent = Err(error);
                    continue;
                }
                part => part?,
            };
            for entry in entries {
                match entry.name.cmp(name) {
                    Ordering::Less => absent = Ok(None),
                    // It counts only if no other entry has its name.
                    Ordering::Equal if entry.is_removed() => absent = Ok(Some(entry)),
                    Ordering::Equal => return Ok(Some(entry)),
                    Ordering::Greater => return absent,
                }
            }
        }
        absent
    }
}
