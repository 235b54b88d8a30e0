//! `--delete`: merges the keys of the target with a second listing of the source. That only selects
//! candidates, because servers list out of order and hide keys. The source must confirm each.

use crate::keys::is_excluded;
use crate::listing::Listing;
use crate::run::Run;
use crate::xml::Listed;
use dfs_client::types::Precondition;
use dfs_client::{Result, ScanEntry, ScanItem, ScanOptions, SyncChange};
use dfs_gateway_s3::imported::path_of;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::VecDeque;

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
            let delete = |item| async move { self.delete(item).await.or_else(|it| self.fail(it)) };
            let candidates = stream::iter(candidates).map(Ok);
            candidates
                .try_for_each_concurrent(self.objects_in_flight(), delete)
                .boxed()
                .await?;
            if !page.is_truncated {
                return Ok(());
            }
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
                self.change(SyncChange::Delete, &key, delete).await
            }
            ScanEntry::Marker(attrs) => {
                self.ensure_before_start(&path, attrs.created)?;
                let delete = objects.delete_dir_marker(self.target, &path);
                self.change(SyncChange::Delete, &key, delete).await
            }
            ScanEntry::CommonPrefix => Ok(()),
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
