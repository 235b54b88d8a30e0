//! `--delete`: merges the keys of the target with a second listing of the source. That only selects
//! candidates, because servers list out of order and hide keys. The source must confirm each.

use crate::keys::is_excluded;
use crate::listing::Listing;
use crate::run::Run;
use crate::xml::Listed;
use dfs_client::types::{DfsPath, DirOrigin, Precondition, ReadLevel};
use dfs_client::{Code, EntryInfo, Result, ScanEntry, ScanItem, ScanOptions, TreeChange};
use dfs_gateway_s3::imported::path_of;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

/// Keys of the target that are compared at a time.
const PAGE_KEYS: usize = 1_000;

/// A position in the source's listing.
struct Cursor {
    listing: Listing,
    page: VecDeque<Listed>,
}

impl Run<'_> {
    /// Removes the objects and markers that the source lacks.
    pub(crate) async fn delete_extra_keys(&self) -> Result<()> {
        let mut cursor = Cursor {
            listing: Listing::start(&self.source),
            page: VecDeque::new(),
        };
        let mut scan = ScanOptions {
            limit: PAGE_KEYS,
            ..ScanOptions::default()
        };
        loop {
            let page = self.client.objects().scan(self.target, &scan).await?;
            let mut candidates = Vec::new();
            for item in page.items {
                scan.after.clone_from(&item.key);
                if !is_excluded(&self.options.excludes, &item.key)
                    && !cursor.seek(&item.key).await?
                {
                    candidates.push(item);
                }
            }
            let ancestors = self.ancestors_of(&candidates);
            let delete = |item| async move { self.delete(item).await.or_else(|it| self.fail(it)) };
            let candidates = stream::iter(candidates).map(Ok);
            candidates
                .try_for_each_concurrent(self.objects_in_flight(), delete)
                .boxed()
                .await?;
            self.delete_emptied(ancestors).await?;
            if !page.is_truncated {
                return Ok(());
            }
        }
    }

    /// Returns the directories between the target and these keys, deepest first.
    fn ancestors_of(&self, items: &[ScanItem]) -> Vec<DfsPath> {
        let mut keys = BTreeSet::new();
        for item in items {
            let key = item.key.trim_end_matches('/');
            keys.extend(key.match_indices('/').map(|(end, _)| &key[..end]));
        }
        let mut dirs = Vec::from_iter(keys.iter().filter_map(|key| path_of(self.target, key).ok()));
        dirs.sort_by_cached_key(|dir| Reverse(dir.depth()));
        dirs
    }

    /// Removes the directories that have become keys: one that mkdir has made is a key while it is empty.
    async fn delete_emptied(&self, dirs: Vec<DfsPath>) -> Result<()> {
        let found = self
            .client
            .fs()
            .stat_many(&dirs, ReadLevel::Linearizable)
            .await?;
        for (dir, found) in dirs.iter().zip(found) {
            let deleted = self.delete_if_empty(dir, found).await;
            deleted.or_else(|error| self.fail(error))?;
        }
        Ok(())
    }

    async fn delete_if_empty(&self, dir: &DfsPath, found: Result<EntryInfo>) -> Result<()> {
        match found {
            Ok(EntryInfo::Dir(dir)) if dir.origin() == Some(DirOrigin::Plain) => {}
            Err(error) if error.code != Code::NotFound => return Err(error),
            _ => return Ok(()),
        }
        let key = format!("{}/", &dir.as_str()[self.target.as_str().len() + 1..]);
        let marker = self
            .client
            .objects()
            .stat_dir_marker(self.target, &key)
            .await?;
        match marker.map(ScanEntry::Marker) {
            Some(entry) => self.delete(ScanItem { key, entry }).await,
            None => Ok(()),
        }
    }

    async fn delete(&self, ScanItem { key, entry }: ScanItem) -> Result<()> {
        // A path that is too long for a key is no object.
        let Ok(path) = path_of(self.target, &key) else {
            return Ok(());
        };
        if !self.source.lacks(&key).await? {
            return Ok(());
        }
        let objects = self.client.objects();
        match entry {
            ScanEntry::Object { file, .. } => {
                self.ensure_before_start(&path, file.attrs.ctime)?;
                let unchanged = Precondition::Matches(file.etag());
                let delete = objects.delete(self.target, &path, unchanged, None);
                self.change(TreeChange::Delete, &key, delete).await
            }
            ScanEntry::Marker(attrs) => {
                self.ensure_before_start(&path, attrs.created)?;
                let delete = objects.delete_dir_marker(self.target, &path);
                self.change(TreeChange::Delete, &key, delete).await
            }
            ScanEntry::CommonPrefix | ScanEntry::Subdir { .. } | ScanEntry::Version { .. } => {
                Ok(())
            }
        }
    }
}

impl Cursor {
    /// Skips the keys before `key`, and returns whether it is the next one.
    async fn seek(&mut self, key: &str) -> Result<bool> {
        loop {
            match self.page.front() {
                Some(next) if next.key.as_str() >= key => return Ok(next.key == key),
                Some(_) => drop(self.page.pop_front()),
                None => match self.listing.next_page().await? {
                    Some(page) => self.page = page.into(),
                    None => return Ok(false),
                },
            }
        }
    }
}
