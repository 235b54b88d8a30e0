//! Pure: lists multipart uploads and their parts.

use crate::read::decisions::path_in;
use crate::read::metered::Metered;
use crate::read::paths::{UserView, history_path};
use crate::schema::keys;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{Upload, decode};
use crate::state::junctions;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, NameRange, PolicyAction, UploadId};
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
        let (walk, found) = self.walk(path)?;
        let access = self.after(path, &walk);
        let missing = || access.failure(Action::ListParts, Reason::NoSuchMultipartUpload);
        let name = path.name().ok_or_else(missing)?;
        let dir = match walk.parent {
            Some(dir) => dir,
            // The name of a shard's root is in its parent.
            None if found.is_ok() => return Err(Reason::WrongShard.at(path)),
            None => return Err(missing()),
        };
        let rows = MultipartKeys::new(dir, &name, id);
        let upload: Upload = decode(&self.view.get(&rows.upload())?.ok_or_else(missing)?)?;
        access.ensure(Action::ListParts, Subject::Upload(upload.user))?;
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
        let prefix = path_in(top.as_str(), "");
        let mut details = Details {
            policy_action: Some(PolicyAction::ListBucketMultipartUploads),
            ..Details::default()
        };
        details.values.prefix = Some(&prefix);
        let record = self.dir_for(top, Action::ListNames, details)?.record;
        let table = keys::table(keys::UPLOADS);
        let mut page = UploadsPage::default();
        if record.stats.uploads > 0 {
            page.next = Some(from.unwrap_or(&table).max(&table).clone());
        }
        let metered = Metered::new(self.view);
        let seen = UserView::new(&metered, self.user);
        let is_listed = |path: &DfsPath, subject: Subject<'_>| -> Result<bool> {
            let (walk, _) = seen.walk(path)?;
            seen.after(path, &walk)
                .with(details)
                .may(Action::ListUploads, subject)
        };
        for _ in 0..SCANNED_UPLOADS_MAX {
            let Some(from) = page
                .next
                .take_if(|_| !metered.is_spent() && !seen.is_spent())
            else {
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
                    let dir = match history_path(&metered, keys::inode_of(&key)?) {
                        // A rename above it has made the path too long for a key.
                        Err(error) if error.code == Code::Usage => None,
                        dir => dir?,
                    };
                    let Some(dir) = dir.filter(|dir| dir.is_at_or_below(top)) else {
                        continue;
                    };
                    if let Ok(path) = dir.join(&keys::name_of(&key)?)
                        && is_listed(&path, Subject::Upload(upload.user))?
                    {
                        page.uploads.push(MultipartInfo {
                            path,
                            id,
                            user: upload.user,
                            created: upload.details()?.created,
                        });
                    }
                }
            }
        }
        if page.next.is_none() && record.stats.junctions > 0 {
            for root in self.child_roots()? {
                if root.is_at_or_below(top) && is_listed(&root, Subject::DirName)? {
                    page.child_shards.push(root);
                }
            }
        }
        Ok(page)
    }

    /// Returns the roots of the child shards. The node continues in the name ranges by itself.
    fn child_roots(&self) -> Result<Vec<DfsPath>> {
        let mut children = junctions::attached_children(&mut WriteBatch::new(self.view)?)?;
        children.retain(|child| NameRange::of_prefix(&child.prefix).is_none());
        children
            .iter()
            .map(|child| DfsPath::parse(&child.prefix))
            .collect()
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
}
