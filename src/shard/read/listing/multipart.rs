//! Pure: lists multipart uploads and their parts.

use crate::read::metered::Metered;
use crate::read::paths::{LookupResult, UserView, dir_path};
use crate::read::records::{header, owns_name};
use crate::schema::keys;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{Upload, decode};
use crate::state::junctions;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, Inode, NameRange, UploadId};
use dfs_proto::{MultipartInfo, MultipartQuery, MultipartResponse, PartsPage, UploadsPage};

/// Uploads that one page of a scan looks at. With the longest paths, the page has 2 MiB.
const SCANNED_UPLOADS_MAX: usize = 512;

impl UserView<'_> {
    /// Answers a query about multipart uploads.
    ///
    /// # Errors
    /// `Reason::NoSuchMultipartUpload` or `Reason::OtherUsersUpload` for a query of parts. Otherwise
    /// as [`lookup`](Self::lookup) for the directory.
    pub fn multipart(&self, query: &MultipartQuery) -> Result<MultipartResponse> {
        match query {
            MultipartQuery::Parts {
                path,
                upload,
                after,
                limit,
            } => (self.parts(path, *upload, *after, *limit)).map(MultipartResponse::Parts),
            MultipartQuery::Uploads { dir, from } => {
                (self.uploads(dir, from.as_ref())).map(MultipartResponse::Uploads)
            }
        }
    }

    fn parts(&self, path: &DfsPath, id: UploadId, after: u16, limit: u16) -> Result<PartsPage> {
        let missing = || Reason::NoSuchMultipartUpload.at(path);
        let (dir, name) = path.parent().zip(path.name()).ok_or_else(missing)?;
        let user = self.user;
        let dir = match self.lookup(&dir) {
            Ok(LookupResult::Dir { inode, record }) => {
                let allowed = user.search(&record.attrs, dir.depth());
                allowed.map_err(|reason| reason.at(path))?;
                inode
            }
            Ok(LookupResult::Junction { .. }) => return Err(Reason::WrongShard.at(path)),
            Err(error) if !matches!(error.code, Code::NotFound | Code::Conflict) => {
                return Err(error);
            }
            Ok(LookupResult::File { .. }) | Err(_) => return Err(missing()),
        };
        if !owns_name(self.view, &header(self.view)?, dir, &name)? {
            return Err(Reason::WrongShard.at(path));
        }
        let rows = MultipartKeys::new(dir, &name, id);
        let upload: Upload = decode(&self.view.get(&rows.upload())?.ok_or_else(missing)?)?;
        if upload.user != user.uid && !user.admin {
            return Err(Reason::OtherUsersUpload.at(path));
        }
        let mut page = PartsPage {
            user: upload.user,
            xattrs: upload.details()?.xattrs,
            parts: Vec::new(),
            more: false,
        };
        let from = rows.part(after.saturating_add(1));
        let to = rows.upload();
        self.view.scan(&from, Some(&to), &mut |key, row| {
            page.more = page.parts.len() == usize::from(limit);
            if !page.more {
                page.parts.push(decode::<Upload>(row)?.part_info(key)?);
            }
            Ok(!page.more)
        })?;
        Ok(page)
    }

    /// Scans the uploads table rather than the tree, which is far larger.
    pub(crate) fn uploads(&self, top: &DfsPath, from: Option<&Bytes>) -> Result<UploadsPage> {
        let (_, record, user) = self.readable_dir(top)?;
        let table = keys::table(keys::UPLOADS);
        let mut page = UploadsPage::default();
        if record.stats.uploads > 0 {
            page.next = Some(from.unwrap_or(&table).max(&table).clone());
        }
        let metered = Metered::new(self.view);
        let dirs = UserView::new(&metered, user);
        for _ in 0..SCANNED_UPLOADS_MAX {
            let Some(from) = page.next.take_if(|_| !metered.is_spent()) else {
                break;
            };
            let Some((key, row)) = self.first_upload_row(&from)? else {
                break;
            };
            page.next = Some(keys::successor(&key));
            match MultipartKeys::parse(&key) {
                None => {}
                Some((rows, _, Some(_))) => page.next = Some(rows.upload()),
                Some((_, id, None)) => {
                    let upload: Upload = decode(&row)?;
                    if (upload.user == user.uid || user.admin)
                        && let Some(dir) = dirs.reachable_dir(keys::inode_of(&key)?, top)?
                    {
                        page.uploads.push(MultipartInfo {
                            path: dir.join(&keys::name_of(&key)?)?,
                            id,
                            user: upload.user,
                            created: upload.details()?.created,
                        });
                    }
                }
            }
        }
        if page.next.is_none() && record.stats.junctions > 0 {
            for child in junctions::attached_children(&mut WriteBatch::new(self.view)?)? {
                // The node continues in the name ranges by itself.
                if NameRange::of_prefix(&child.prefix).is_some() {
                    continue;
                }
                let root = DfsPath::parse(&child.prefix)?;
                if root.is_at_or_below(top) && self.may_reach(&root)? {
                    page.child_shards.push(root);
                }
            }
        }
        Ok(page)
    }

    fn first_upload_row(&self, from: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        let end = [keys::UPLOADS + 1];
        let mut first = None;
        if from < &end[..] {
            self.view.scan(from, Some(&end), &mut |key, row| {
                first = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
                Ok(false)
            })?;
        }
        Ok(first)
    }

    /// Returns the path of a directory, if it is at or below `top` and the user may reach it.
    fn reachable_dir(&self, dir: Inode, top: &DfsPath) -> Result<Option<DfsPath>> {
        match dir_path(self.view, dir)? {
            Some(path) if path.is_at_or_below(top) && self.may_reach(&path)? => Ok(Some(path)),
            _ => Ok(None),
        }
    }

    fn may_reach(&self, path: &DfsPath) -> Result<bool> {
        match self.lookup(path) {
            Err(error) if error.code == Code::Denied => Ok(false),
            found => found.map(|_| true),
        }
    }
}
