//! Pure: lists the subdirectories of one directory, including the hidden ones, in name order.

use crate::read::decisions::path_in;
use crate::read::listing::public::scan_with_trash;
use crate::read::paths::{UserView, dir_info, inside};
use crate::read::records::{dir_record, header, interval_at};
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
use crate::schema::versioning::hidden_dir;
use crate::state::intents::first_locked_name;
use dfs_access::{Action, Details};
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{NAME_BYTES_MAX, PAGE_BYTES_MAX};
use dfs_proto::{ScanEntry, ScanItem, ScanPage, ScanRequest};

impl UserView<'_> {
    /// Serves a scan in `ScanMode::Subdirs`, which reads at most `names_max` names.
    pub(super) fn subdirs(
        &self,
        request: &ScanRequest,
        details: Details<'_>,
        names_max: usize,
    ) -> Result<ScanPage> {
        let view = self.view;
        let path = &request.bucket;
        let walked = self.walk_history(path, true)?;
        let dir = self.dir_after(path, walked, Action::ListVersions, details)?;
        let header = header(view)?;
        let from = &request.from[..request.from.len().min(NAME_BYTES_MAX + 1)];
        let names = interval_at(view, &header, dir.inode, from)?;
        let end = names.ok_or_else(|| Reason::WrongShard.at(path))?.end;
        if first_locked_name(view, dir.inode, None)?.is_some() {
            return Err(Reason::NameLocked.at(path));
        }
        let ancestors = inside(&dir.ancestors, &dir.record);
        let mut page = ScanPage {
            items: Vec::new(),
            next: end.as_ref().map(|name| name.as_bytes().to_vec()),
        };
        let mut names = 0;
        let mut bytes = 0;
        let mut visit = |key: &[u8], value: Option<&[u8]>| {
            let name = keys::name_of(key)?;
            let is_full = page.items.len() >= request.limit as usize || bytes >= PAGE_BYTES_MAX;
            if names > 0 && (is_full || names >= names_max || self.is_spent()) {
                page.next = Some(name.as_bytes().to_vec());
                return Ok(false);
            }
            names += 1;
            let hidden = hidden_dir(view, dir.inode, &name)?;
            let is_hidden = hidden.is_some();
            if let Some(Entry::Dir { inode, .. }) = hidden.or(value.map(decode).transpose()?) {
                let path = path_in(path.as_str(), name.as_str());
                let access = self.at(&path, &ancestors);
                let info = dir_info(access, header.group, inode, dir_record(view, inode)?)?;
                bytes += key.len() + codec::encoded_len(&info);
                let dir = Box::new(info);
                page.items.push(ScanItem {
                    key: name.into(),
                    entry: ScanEntry::Subdir { dir, is_hidden },
                });
            }
            Ok(true)
        };
        let start = [&keys::rows_of(keys::ENTRIES, dir.inode)[..], from].concat();
        let end = end.map(|name| keys::entry(dir.inode, &name));
        scan_with_trash(view, dir.inode, &start.into(), end.as_deref(), &mut visit)?;
        Ok(page)
    }
}
