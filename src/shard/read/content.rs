//! Pure: queries for file versions, their contents and their extended attributes.
//!
//! [`UserView::resolve`] returns the ids of immutable records, which the queries
//! for pages look up without asking who owns them: by then the file may have been renamed, removed or
//! split off, and its pages released.

use crate::read::paths::{LookupResult, UserView, VersionAccess, dir_path};
use crate::read::records::{header, owns_name, parent_link};
use crate::schema::keys;
use crate::schema::records::{Page, PageIndex, Upload, decode};
use crate::schema::steps::Principal;
use crate::state::attrs::is_hidden_xattr;
use crate::state::content::{blobs, draft, pages, released};
use crate::state::permission::READ;
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::types::{
    BlobId, Content, DfsPath, Extent, FileInfo, FileVersion, GroupId, PageId, PageRef, Revision,
    ShardTime, VersionId, Xattrs,
};
use dfs_proto::{OpenFile, Origin, SeenAt, UploadRef, VersionRef};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// Approximate size in a response of a file's attributes, and of a located extent without its
/// inline bytes.
const FILE_BYTES: usize = 256;
const EXTENT_BYTES: usize = 96;

/// A file version with the start of its content, without proofs and tickets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedContent {
    pub file: FileInfo,
    pub xattrs: Xattrs,
    /// The first page. Inline content is one inline extent; an empty or special file has none.
    pub extents: Vec<Extent>,
    /// Where the pages are; `None` unless the content is paged.
    pub stored: Option<VersionRef>,
    /// What the renewal of its ticket needs; `None` without `stored`, or if no check is needed.
    pub open: Option<OpenFile>,
}

impl ResolvedContent {
    /// Returns about how many bytes the file takes in a response.
    pub fn response_bytes(&self) -> usize {
        let extents = self.extents.iter().map(|extent| match extent {
            Extent::Inline(data) => data.len(),
            Extent::Hole(_) | Extent::Chunk(_) => EXTENT_BYTES,
        });
        let special = match self.file.content {
            Content::Special(_) => self.file.size as usize,
            _ => 0,
        };
        let renewal = self
            .open
            .as_ref()
            .map_or(0, |open| FILE_BYTES + open.path.as_str().len());
        FILE_BYTES + extents.sum::<usize>() + special + renewal + self.xattrs.bytes()
    }
}

impl UserView<'_> {
    /// Opens a file version (`None`: the current one) for reading. A numbered one may be behind a
    /// delete marker.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `IsDir`; `NoSuchVersion` for a version that is not kept;
    /// `NoReadPermission` unless the user may read both that version and the newest of its file.
    pub fn resolve(&self, path: &DfsPath, version: Option<FileVersion>) -> Result<ResolvedContent> {
        let view = self.view;
        let user = self.user;
        let chain = self.chain(path, version.is_some())?;
        let inode = chain.inode;
        let found = chain.select(view, version.map(VersionId::Number))?;
        let mut file = self.readable_version(path, &chain, found)?;
        if version.is_some() && chain.is_versioned() {
            file.attrs.extensions.set(&chain.latest.history());
        }
        let mut extents = Vec::new();
        let mut stored = None;
        match &file.content {
            Content::Inline(id) => extents.push(Extent::Inline(blobs::get(view, *id)?)),
            Content::Paged(paged) => {
                if let Some(first) = pages::list(view, paged)?.first() {
                    extents = without_users(pages::get(view, first.id)?);
                }
                let header = header(view)?;
                stored = Some(VersionRef {
                    origin: Origin {
                        shard: header.group,
                        revision: header.revision,
                    },
                    inode,
                    version: file.version,
                    pages: *paged,
                });
            }
            Content::Empty | Content::Special(_) => {}
            Content::DeleteMarker => {
                return Err(Reason::from(VersioningReason::IsDeleteMarker).at(path));
            }
        }
        let open = match stored.filter(|_| !user.admin) {
            Some(content) => Some(OpenFile {
                content,
                id: file.attrs.id,
                path: path.clone(),
                seen: Some(seen_at(view, content.origin)?),
            }),
            None => None,
        };
        Ok(ResolvedContent {
            xattrs: visible_xattrs(view, user, file.attrs.xattrs)?,
            file,
            extents,
            stored,
            open,
        })
    }

    /// Like [`resolve`](Self::resolve), but needs no read permission if the user owns both the
    /// current version and that one. The ticket then cannot be renewed.
    pub fn resolve_as_owner(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
    ) -> Result<ResolvedContent> {
        let denied = match self.resolve(path, version) {
            Err(error) if error.is(Reason::NoReadPermission) => error,
            resolved => return resolved,
        };
        let user = self.user;
        match self.lookup(path)? {
            LookupResult::File { file, .. } if user.owns(&file.attrs) => {}
            _ => return Err(denied),
        }
        let mut resolved = UserView::unchecked(self.view).resolve(path, version)?;
        resolved.xattrs = visible_xattrs(self.view, user, resolved.file.attrs.xattrs)?;
        user.owns(&resolved.file.attrs)
            .then_some(resolved)
            .ok_or(denied)
    }

    /// Returns one version or delete marker of a name; `None`: the latest. Errors as
    /// [`resolve`](Self::resolve).
    pub fn stat_version(&self, path: &DfsPath, id: Option<VersionId>) -> Result<FileInfo> {
        let chain = self.chain(path, true)?;
        let file = self.readable_version(path, &chain, chain.select(self.view, id)?)?;
        VersionAccess::new(*self, &chain).info_with_id(file)
    }

    /// Returns the kept versions and delete markers of a name, newest first.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `IsDir`; `NoReadPermission`.
    pub fn versions(&self, path: &DfsPath) -> Result<Vec<FileInfo>> {
        let chain = self.chain(path, true)?;
        let mut access = VersionAccess::new(*self, &chain);
        let mut may_read_any = false;
        let mut all = Vec::new();
        for number in chain.numbers() {
            let file = chain.read(self.view, number)?;
            may_read_any |= access.may_read(&file)?;
            all.push(access.info(file)?);
        }
        if may_read_any {
            Ok(all)
        } else {
            Err(Reason::NoReadPermission.at(path))
        }
    }

    /// Returns the extended attributes of a directory or of a file's current version.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `NoReadPermission`.
    pub fn xattrs(&self, path: &DfsPath) -> Result<Xattrs> {
        let user = self.user;
        let found = self.lookup(path)?;
        let attrs = match found {
            LookupResult::Dir { record, .. } => record.attrs,
            LookupResult::File { file, .. } => file.attrs,
            LookupResult::Junction { .. } => return Err(Reason::WrongShard.at(path)),
        };
        if user.may(&attrs, READ) {
            visible_xattrs(self.view, user, attrs.xattrs)
        } else {
            Err(Reason::NoReadPermission.at(path))
        }
    }
}

fn visible_xattrs(view: &dyn KeyspaceRead, user: &Principal, id: Option<BlobId>) -> Result<Xattrs> {
    Ok(without_hidden(user, blobs::xattrs(view, id)?))
}

/// Removes the extended attributes that only administrators see, unless the user is one.
pub(super) fn without_hidden(user: &Principal, mut xattrs: Xattrs) -> Xattrs {
    (xattrs.0).retain(|name, _| user.admin || !is_hidden_xattr(name));
    xattrs
}

/// Describes the present state of a shard, which is `origin`.
pub(super) fn seen_at(view: &dyn KeyspaceRead, origin: Origin) -> Result<SeenAt> {
    let root_depth = parent_link(view)?.map_or(0, |link| link.dirs.len() as u16);
    Ok(SeenAt { origin, root_depth })
}

/// Returns the index with this id, if the shard has it.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn page_index(view: &dyn KeyspaceRead, id: BlobId) -> Result<Option<PageIndex>> {
    let index = view.get(&keys::blob(id))?;
    index.map(|index| decode(&index)).transpose()
}

/// Returns the page that contains an offset of a content, and the offset at which that page starts.
pub fn page_at(pages: &[PageRef], offset: u64) -> Option<(u64, PageRef)> {
    let (at, inside) = draft::locate(pages.iter().map(|page| page.bytes), offset)?;
    Some((offset - inside, pages[at]))
}

/// Returns the extents of the page with this id, if the shard has it. The view must not be older
/// than the version that names the page, because the pages of an upload change until its commit.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn page_extents(view: &dyn KeyspaceRead, id: PageId) -> Result<Option<Vec<Extent>>> {
    let page = view.get(&keys::page(id))?;
    page.map(|page| decode(&page).map(without_users))
        .transpose()
}

/// Returns the shards that were split off after a revision, oldest first. They may have taken
/// records that this shard had then.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn splits_after(view: &dyn KeyspaceRead, revision: Revision) -> Result<Vec<GroupId>> {
    let from = keys::successor(&keys::split(revision));
    let end = keys::after(&keys::table(keys::SPLITS));
    let mut shards = Vec::new();
    view.scan(&from, end.as_deref(), &mut |_, shard| {
        shards.push(decode(shard)?);
        Ok(true)
    })?;
    Ok(shards)
}

pub(super) fn without_users(page: Page) -> Vec<Extent> {
    page.extents.into_iter().map(|(extent, _)| extent).collect()
}

/// Returns an upload's reservation.
///
/// # Errors
/// `WrongShard` unless its directory has a path in this shard; `NoSuchUpload`.
pub fn upload(view: &dyn KeyspaceRead, upload: &UploadRef) -> Result<Upload> {
    let dir = upload.entry.dir;
    let name = &upload.entry.name;
    if dir_path(view, dir)?.is_none() || !owns_name(view, &header(view)?, dir, name)? {
        return Err(Reason::WrongShard.into());
    }
    let row = view.get(&keys::upload(dir, name, upload.id))?;
    decode(&row.ok_or(Reason::NoSuchUpload)?)
}

/// Returns whether the shard has a pin that has not expired by `time`.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn has_live_pins(view: &dyn KeyspaceRead, time: ShardTime) -> Result<bool> {
    let end = keys::after(&keys::table(keys::PINS));
    released::has_live_pin(view, &keys::first_pin(), end.as_deref(), time)
}
