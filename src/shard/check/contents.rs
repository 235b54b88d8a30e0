//! Pure: checks the records that belong to files, uploads and released rows: old versions, blobs,
//! pages and references.
//!
//! Each record is checked from its owner, as `state::versions` defines it. References are not read
//! here; the tally reveals any that are missing or wrong.

use crate::check::Check;
use crate::schema::keys;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{OldVersion, Page, PageIndex, Released, Upload, encode};
use crate::schema::usage::VersionBytes;
use crate::schema::versioning::is_locked_at;
use crate::state::content::pages;
use crate::state::versions;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::INDEX_PAGES_MAX;
use dfs_core::types::{
    BlobId, Content, FileInfo, Inode, Name, PageId, PageRef, Pages, VersionHistory, Xattrs,
};
use std::collections::HashSet;
use std::fmt::Display;

impl Check<'_> {
    /// Checks all versions of a file that is reachable from the root. Returns the sums of the old ones.
    pub(super) fn file(
        &mut self,
        inode: Inode,
        old_versions: u32,
        file: &FileInfo,
        in_trash: bool,
    ) -> Result<VersionBytes> {
        let mut sums = VersionBytes::default();
        self.id_in_use(inode.0);
        self.version(inode, file, None)?;
        self.object_lock(inode, file, in_trash);
        if u64::from(old_versions) >= file.version.0 {
            self.problem(format!(
                "file {inode} counts more old versions than it has had"
            ));
            return Ok(sums);
        }
        let mut next = None;
        for number in versions::numbers(old_versions, file).rev() {
            let what = format!("version {number} of file {inode}");
            let row = self.owned_record(&what, &keys::version(inode, number))?;
            let Some(old) = row.and_then(|row| self.decoded::<OldVersion>(&what, &row)) else {
                continue;
            };
            // A file that is created after a delete marker has a new id.
            let is_foreign = old.file.attrs.id != file.attrs.id
                && !file.attrs.extensions.contains::<VersionHistory>();
            if is_foreign || old.file.version != number {
                self.problem(format!("{what} stores the ETag {}", old.file.etag()));
            }
            self.version(inode, &old.file, Some(next.as_ref().unwrap_or(file)))?;
            self.object_lock(inode, &old.file, in_trash);
            sums.add(&old);
            next = Some(old.file);
        }
        Ok(sums)
    }

    /// Checks the sums that a file stores for quotas, if it has any.
    pub(super) fn version_bytes(&mut self, inode: Inode, file: &FileInfo, found: &VersionBytes) {
        let stored = file.attrs.extensions.get::<VersionBytes>();
        if stored.is_some_and(|stored| stored != *found) {
            self.problem(format!(
                "file {inode} has the wrong totals for its old versions"
            ));
        }
    }

    /// Reports a locked version that a purge would erase.
    fn object_lock(&mut self, inode: Inode, file: &FileInfo, in_trash: bool) {
        if in_trash && is_locked_at(file, self.time) {
            let number = file.version;
            self.problem(format!(
                "version {number} of file {inode} is locked, but in the trash"
            ));
        }
    }

    /// Checks an upload and the pages that it has staged.
    pub(super) fn upload(
        &mut self,
        dir: Inode,
        name: &Name,
        key: &[u8],
        upload: &Upload,
    ) -> Result<()> {
        let what = format_args!("an upload of {name} in directory {dir}");
        let size = match &upload.pages {
            Some(paged) => self.pages(&what, paged, |_| true)?,
            None => Some(0),
        };
        self.size(&what, upload.size, size);
        let is_sound = match MultipartKeys::parse(key) {
            None => true,
            Some((_, _, None)) => upload.details().is_ok(),
            Some((rows, _, Some(_))) => {
                upload.part_info(key).is_ok() && self.view.get(&rows.upload())?.is_some()
            }
        };
        if !is_sound {
            self.problem(format!("{what} lacks the details of its multipart upload"));
        }
        Ok(())
    }

    /// Checks the shard's released rows.
    pub(super) fn released(&mut self) -> Result<()> {
        let own = keys::rows_of(keys::RELEASED, self.root);
        self.scan_prefix(&own, |this, key, value| {
            this.tally.reached(key);
            let Some(row) = this.decoded::<Released>("released row", value) else {
                return Ok(());
            };
            this.listed_pages(&row)
        })
    }

    /// Checks the index and the pages that a released or retained row owns.
    pub(super) fn listed_pages(&mut self, row: &Released) -> Result<()> {
        row.index.map(|id| self.blob(id)).transpose()?;
        row.pages.iter().try_for_each(|id| self.page(*id).map(drop))
    }

    /// Checks a set of extended attributes that the caller owns.
    pub(super) fn xattrs(&mut self, id: Option<BlobId>) -> Result<()> {
        if let Some(id) = id
            && let Some(blob) = self.blob(id)?
        {
            self.decoded::<Xattrs>(format_args!("the attributes in blob {id}"), &blob);
        }
        Ok(())
    }

    fn version(&mut self, inode: Inode, file: &FileInfo, next: Option<&FileInfo>) -> Result<()> {
        let view = self.view;
        // An index that cannot be read is reported with its own version.
        let list = |paged: &Pages| Ok(pages::list(view, paged).unwrap_or_default());
        let owned = versions::owned(file, next, list)?;
        self.xattrs(file.attrs.xattrs.filter(|id| owned.blobs.contains(id)))?;
        let what = format_args!("version {} of file {inode}", file.version);
        let size = match &file.content {
            Content::Empty | Content::DeleteMarker => Some(0),
            Content::Special(_) => None,
            Content::Inline(id) => self.blob(*id)?.map(|blob| blob.len() as u64),
            Content::Paged(paged) => {
                let owned: HashSet<PageId> = owned.pages.into_iter().collect();
                self.pages(&what, paged, |id| owned.contains(&id))?
            }
        };
        self.size(&what, file.size, size);
        Ok(())
    }

    fn size(&mut self, what: &dyn Display, stored: u64, found: Option<u64>) {
        if let Some(found) = found.filter(|found| *found != stored) {
            self.problem(format!(
                "{what} has {stored} bytes, but its content adds up to {found}"
            ));
        }
    }

    /// Checks a content's index and the pages that it owns. Returns its size, if it is readable.
    fn pages(
        &mut self,
        what: &dyn Display,
        paged: &Pages,
        is_owned: impl Fn(PageId) -> bool,
    ) -> Result<Option<u64>> {
        let list = match *paged {
            Pages::One(page) => vec![page],
            Pages::Index { id, .. } => {
                let blob = self.blob(id)?;
                let index = blob.and_then(|blob| self.decoded::<PageIndex>(what, &blob));
                let Some(PageIndex { pages: list }) = index else {
                    return Ok(None);
                };
                let is_in_range = (2..=INDEX_PAGES_MAX).contains(&list.len());
                if !is_in_range || pages::describe_index(id, &list) != *paged {
                    self.problem(format!("{what} does not match its index {id}"));
                }
                list
            }
        };
        for listed in list.iter().filter(|page| is_owned(page.id)) {
            if self.page(listed.id)?.is_some_and(|found| found != *listed) {
                self.problem(format!(
                    "{what} has the wrong totals for page {}",
                    listed.id
                ));
            }
        }
        let sizes = list.iter().map(|page| page.bytes);
        Ok(Some(sizes.fold(0, u64::saturating_add)))
    }

    /// Checks a page that the caller owns, and returns its totals if it is readable.
    fn page(&mut self, id: PageId) -> Result<Option<PageRef>> {
        self.id_in_use(id.0);
        let what = format_args!("page {id}");
        let row = self.owned_record(&what, &keys::page(id))?;
        let Some(page) = row.and_then(|row| self.decoded::<Page>(what, &row)) else {
            return Ok(None);
        };
        if !pages::is_valid(&page) {
            self.problem(format!(
                "{what} has an invalid extent, or too few or too many"
            ));
        }
        for (chunk, reference) in pages::references(&page) {
            let key = keys::reference(&chunk, id);
            self.tally.expected_reference(&key, &encode(&reference));
        }
        Ok(Some(pages::describe(id, &page)))
    }

    /// Reads and counts a blob that the caller owns.
    pub(super) fn blob(&mut self, id: BlobId) -> Result<Option<Bytes>> {
        self.id_in_use(id.0);
        self.owned_record(&format_args!("blob {id}"), &keys::blob(id))
    }

    /// Reads and counts a record that the caller owns, or reports that it is missing.
    fn owned_record(&mut self, what: &dyn Display, key: &[u8]) -> Result<Option<Bytes>> {
        let record = self.view.get(key)?;
        match record {
            Some(_) => self.tally.reached(key),
            None => self.problem(format!("{what} is missing")),
        }
        Ok(record)
    }
}
