//! Pure: queries for file versions, their contents and their extended attributes.
//!
//! [`UserView::resolve`] returns the ids of immutable records, which the queries
//! for pages look up without asking who owns them: by then the file may have been renamed, removed or
//! split off, and its pages released.

use crate::read::decisions::{PathAccess, ShownXattrs, VersionAccess};
use crate::read::paths::{LookupResult, UserView, dir_path};
use crate::read::records::{header, owns_name, parent_link};
use crate::read::walks::Walk;
use crate::schema::keys;
use crate::schema::records::{Page, PageIndex, Upload, decode};
use crate::schema::steps::Principal;
use crate::state::content::{blobs, draft, pages, released};
use crate::versioning::chain::VersionChain;
use crate::versioning::markers;
use dfs_access::policy::Fact;
use dfs_access::{Action, Rule, Subject, Superseded, TAGS_XATTR};
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::types::{
    BlobId, Content, DfsPath, Extent, FileInfo, FileVersion, GroupId, PageId, PageRef, Revision,
    ShardTime, VersionId, Xattrs,
};
use dfs_proto::{OpenFile, Origin, SeenAt, TagsWithheld, UploadRef, VersionRef};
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
    /// Adds those of the file's extended attributes that are shown.
    pub(super) fn set_xattrs(&mut self, user: &Principal, shown: ShownXattrs, all: Xattrs) {
        if !shown.tags && all.0.contains_key(TAGS_XATTR) {
            self.file.attrs.extensions.set(&TagsWithheld);
        }
        self.xattrs = shown.select(user, all);
    }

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
    /// `denied` unless the user may read that version.
    pub fn resolve(&self, path: &DfsPath, version: Option<FileVersion>) -> Result<ResolvedContent> {
        self.open(path, version, false)
    }

    /// Like [`resolve`](Self::resolve), but the version's owner needs no read permission. The ticket then
    /// cannot be renewed.
    pub fn resolve_as_owner(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
    ) -> Result<ResolvedContent> {
        self.open(path, version, true)
    }

    fn open(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
        as_owner: bool,
    ) -> Result<ResolvedContent> {
        let id = version.map(VersionId::Number);
        let (walk, chain) = self.chain(path, id.is_some())?;
        let mut access = self.after(path, &walk);
        let (chain, file) = select(access, chain, id)?;
        let mut versions = VersionAccess::new(access, &chain);
        let (action, subject) = versions.read_of(&file)?;
        if let Some(reason) = denial_of_read(access, action, subject, id)? {
            if !(as_owner && access.may_as_owner(action, subject)?) {
                return Err(reason.at(path));
            }
            access.details.owner_overrides = true;
        }
        let xattrs = blobs::xattrs(self.view, file.attrs.xattrs)?;
        let shown = ShownXattrs {
            tags: xattrs.0.contains_key(TAGS_XATTR)
                && (access.reads_metadata() || access.may(Action::ReadTags, subject)?),
            others: true,
        };
        let superseded = file.attrs.extensions.get::<Superseded>();
        let mut file = access.shown_file(file)?;
        if let Some(record) = superseded.filter(|_| self.user.admin) {
            file.attrs.extensions.set(&record);
        }
        if id.is_some() && chain.is_versioned() {
            file.attrs.extensions.set(&chain.latest.history());
        }
        let mut resolved = self.start_of_content(path, &chain, file)?;
        resolved.set_xattrs(self.user, shown, xattrs);
        if let Some(content) = resolved.stored
            && access.needs_renewal()
            && !access.details.owner_overrides
        {
            resolved.open = Some(OpenFile {
                content,
                id: resolved.file.attrs.id,
                path: path.clone(),
                seen: Some(seen_at(self.view, content.origin)?),
                was_current: action == Action::Read,
            });
        }
        Ok(resolved)
    }

    fn start_of_content(
        &self,
        path: &DfsPath,
        chain: &VersionChain,
        file: FileInfo,
    ) -> Result<ResolvedContent> {
        let view = self.view;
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
                    inode: chain.inode,
                    version: file.version,
                    pages: *paged,
                });
            }
            Content::Empty | Content::Special(_) => {}
            Content::DeleteMarker => {
                return Err(Reason::from(VersioningReason::IsDeleteMarker).at(path));
            }
        }
        Ok(ResolvedContent {
            file,
            xattrs: Xattrs::default(),
            extents,
            stored,
            open: None,
        })
    }

    /// Returns one version or delete marker of a name; `None`: the latest. Errors as
    /// [`resolve`](Self::resolve).
    pub fn stat_version(&self, path: &DfsPath, id: Option<VersionId>) -> Result<FileInfo> {
        let (walk, chain) = self.chain(path, true)?;
        let access = self.after(path, &walk);
        let (chain, file) = select(access, chain, id)?;
        let mut versions = VersionAccess::new(access, &chain);
        let (action, subject) = versions.read_of(&file)?;
        match denial_of_read(access, action, subject, id)? {
            Some(reason) if !is_for_lifecycle(access, subject)? => Err(reason.at(path)),
            denial => versions.info_with_id(file, denial.is_none()),
        }
    }

    /// Returns the kept versions and delete markers of a name, newest first.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `IsDir`; `denied` unless the user may read one of them by its id.
    pub fn versions(&self, path: &DfsPath) -> Result<Vec<FileInfo>> {
        let (walk, chain) = self.chain(path, true)?;
        let access = self.after(path, &walk);
        let mut with_any_tags = access;
        with_any_tags.details.values.existing_tags = Fact::CheckedElsewhere;
        with_any_tags.ensure(Action::ReadVersion, Subject::Name)?;
        let chain = chain.map_err(|why| why.at(path))?;
        let mut versions = VersionAccess::new(access, &chain);
        let mut denial = versions.verdict(&chain.latest)?.denial;
        let mut all = Vec::new();
        for number in chain.numbers() {
            let file = chain.read(self.view, number)?;
            let may_read = versions.verdict(&file)?.is_allowed();
            denial = denial.filter(|_| !may_read);
            all.push(versions.info(file, may_read)?);
        }
        denial.map_or(Ok(all), |reason| Err(reason.at(path)))
    }

    /// Returns only the attribute with the tags of a version or, with `None`, of a directory. Errors as
    /// [`resolve`](Self::resolve).
    pub fn tags(&self, path: &DfsPath, version: Option<VersionId>) -> Result<Xattrs> {
        let mut xattrs = match version {
            Some(_) => {
                let (walk, chain) = self.chain(path, true)?;
                let access = self.after(path, &walk);
                let (chain, file) = select(access, chain, version)?;
                let mut versions = VersionAccess::new(access, &chain);
                access.ensure(Action::ReadTags, versions.read_of(&file)?.1)?;
                blobs::xattrs(self.view, file.attrs.xattrs)?
            }
            None => self.xattrs(path)?,
        };
        xattrs.0.retain(|name, _| name == TAGS_XATTR);
        Ok(xattrs)
    }

    /// Returns the extended attributes of a directory or of a file's current version.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `denied` unless the user may read the entry or its tags.
    pub fn xattrs(&self, path: &DfsPath) -> Result<Xattrs> {
        let (walk, found) = self.walk(path)?;
        let access = self.after(path, &walk);
        let (shown, id) = match found {
            Ok(LookupResult::Dir { record, .. }) => (
                access
                    .with_marker(&record.attrs)
                    .shown_xattrs(record.inherited().subject())?,
                record.attrs.xattrs,
            ),
            Ok(LookupResult::File { file, .. }) => (
                access.shown_xattrs(Subject::File(&file))?,
                file.attrs.xattrs,
            ),
            Ok(LookupResult::Junction { .. }) => return Err(Reason::WrongShard.at(path)),
            Err(why) => return access.shown_xattrs(Subject::Name).and(Err(why.at(path))),
        };
        Ok(shown.select(self.user, blobs::xattrs(self.view, id)?))
    }

    /// Like [`walk`](Self::walk), and finds the versions of a file or, `with_markers`, also those behind
    /// the name's delete marker.
    pub(super) fn chain(
        &self,
        path: &DfsPath,
        with_markers: bool,
    ) -> Result<(Walk, Result<VersionChain, Reason>)> {
        let (walk, found) = if with_markers {
            self.walk_history(path, false)?
        } else {
            self.walk(path)?
        };
        let why = match found {
            Ok(LookupResult::File {
                inode,
                old_versions,
                file,
                ..
            }) => {
                let chain = VersionChain {
                    inode,
                    old_versions,
                    latest: file,
                };
                return Ok((walk, Ok(chain)));
            }
            Ok(LookupResult::Dir { .. } | LookupResult::Junction { .. }) => Reason::IsDir,
            Err(why) => why,
        };
        if with_markers
            && let Some((parent, name)) = walk.parent.zip(path.name())
            && let Some(marker) = markers::find(self.view, parent, &name)?
        {
            return Ok((walk, VersionChain::of(marker.row.entry).ok_or(why)));
        }
        Ok((walk, Err(why)))
    }
}

/// Returns one version of what a walk has found. Only a user who could read it learns that it is missing.
fn select(
    access: PathAccess<'_>,
    chain: Result<VersionChain, Reason>,
    id: Option<VersionId>,
) -> Result<(VersionChain, FileInfo)> {
    let missing = |subject: Subject<'_>, why: Reason| -> Result<(VersionChain, FileInfo)> {
        match denial_of_read(access, Action::Read, subject, id)? {
            Some(reason) if !is_for_lifecycle(access, subject)? => Err(access.error(reason)),
            _ => Err(access.error(why)),
        }
    };
    let chain = match chain {
        Ok(chain) => chain,
        Err(Reason::NoSuchEntry) if id.is_none() && is_shown_by_listing(access)? => {
            return Err(access.error(Reason::NoSuchEntry));
        }
        Err(why) => return missing(Subject::Name, why),
    };
    let Some(file) = chain.select(access.view, id)? else {
        let current = chain.latest.version;
        return missing(
            Subject::File(&chain.latest),
            Reason::NoSuchVersion { current },
        );
    };
    Ok((chain, file))
}

/// Returns whether an Allow of listings shows that a key is missing, as in AWS.
fn is_shown_by_listing(access: PathAccess<'_>) -> Result<bool> {
    Ok(access.has_policy(Subject::Name)
        && matches!(
            access.verdict(Action::List, Subject::Name)?.result(),
            Ok(Rule::Statement { .. })
        ))
}

/// Returns why a version may not be read. Either right to read opens the current one by its id.
fn denial_of_read(
    access: PathAccess<'_>,
    action: Action,
    subject: Subject<'_>,
    id: Option<VersionId>,
) -> Result<Option<Reason>> {
    let denial = access.verdict(action, subject)?.denial;
    if denial.is_some() && id.is_some() && access.may(Action::ReadVersion, subject)? {
        return Ok(None);
    }
    Ok(denial)
}

/// Returns whether a run of lifecycle rules may examine a version, whose content it never reads.
fn is_for_lifecycle(access: PathAccess<'_>, subject: Subject<'_>) -> Result<bool> {
    Ok(access.verdict(Action::ReadTags, subject)?.result() == Ok(Rule::Lifecycle))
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
