//! Handlers for reading the content of files.
//!
//! Only `Resolve` depends on names. It returns a ticket that names the version's pages by id, and
//! pages never change, so a read goes on whatever happens to the file's name, for as long as the
//! ticket gets its [renewal](super::by_id). Any node serves the requests that carry a ticket,
//! by asking the shards of its [`origin`](super::by_id::origin).

use crate::caller::Caller;
use crate::cluster::tickets::Signer;
use crate::meta::component::Meta;
use crate::meta::locate::{addresses_of, nodes_to_read};
use crate::meta::read::paths_in_one_read;
use crate::meta::snapshot_reads::unexpected_answer;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::PAGE_BYTES_MAX;
use dfs_core::types::{DfsPath, Extent, FileVersion, Pages, PinId, ReadLevel, RouteKey};
use dfs_proto::{
    ClientResponse, ExtentPage, LocatedExtent, ReadTicket, Resolved, VersionRef, call,
};
use dfs_shard::read::as_of::{SnapshotAnswer, SnapshotQuery};
use dfs_shard::read::{self, ResolvedContent, UserView};
use dfs_shard::schema::delegations::Depth;
use dfs_shard::schema::keys;
use dfs_shard::schema::records::{Page, PageIndex, decode};
use dfs_store::KeyspaceRead;
use serde::de::DeserializeOwned;

/// Approximate size of an error in a response, without its path.
const ERROR_BYTES: usize = 256;

/// A path with the version to open; `None`: the current one.
type Wanted = (DfsPath, Option<FileVersion>);

impl Meta {
    /// Opens one or more of the first of these files. The shard of the first path serves them all.
    /// With `as_owner`, the caller's own files need no read permission.
    pub(crate) async fn resolve(
        &self,
        caller: &Caller,
        files: Vec<Wanted>,
        level: ReadLevel,
        as_owner: bool,
    ) -> Result<ClientResponse> {
        let found = self.read_contents(caller, files, level, as_owner).await?;
        let signer = self.cluster.signer(caller.uid);
        let mut opened = Vec::with_capacity(found.len());
        for content in found {
            opened.push(match content {
                Ok(mut content) => {
                    if let Some(open) = content.open {
                        content.file.attrs.extensions.set(&signer.sign(open)?);
                    }
                    Ok(Resolved {
                        first: self.locate_extents(&signer, 0, content.extents)?,
                        ticket: content.stored.map(|at| signer.sign(at)).transpose()?,
                        file: content.file,
                        xattrs: content.xattrs,
                    })
                }
                Err(error) => Err(error),
            });
        }
        Ok(ClientResponse::Resolved(opened))
    }

    /// Like [`Self::resolve`], without proofs and tickets. The files that it opens are all live, or
    /// all in snapshots.
    pub(crate) async fn read_contents(
        &self,
        caller: &Caller,
        mut files: Vec<Wanted>,
        level: ReadLevel,
        as_owner: bool,
    ) -> Result<Vec<Result<ResolvedContent>>> {
        let Some((first, _)) = files.first() else {
            return Ok(Vec::new());
        };
        let in_snapshot = first.is_snapshot_path();
        let count = paths_in_one_read(
            files
                .iter()
                .map(|(path, _)| path)
                .take_while(|path| path.is_snapshot_path() == in_snapshot),
        );
        files.truncate(count);
        if in_snapshot {
            let read = |(path, version)| (path, SnapshotQuery::Resolve { version, as_owner });
            let reads = files.into_iter().map(read).collect();
            let answers = self.read_snapshots(caller, reads, level).await?;
            let contents = answers.into_iter().map(|answer| match answer? {
                SnapshotAnswer::Resolve(content) => Ok(*content),
                _ => Err(unexpected_answer()),
            });
            return Ok(contents.collect());
        }
        let (first, version) = &files[0];
        let key = version.map_or(first.into(), |_| RouteKey::entry(first));
        let shard = self.shard_to_read(key, level)?;
        (shard.load).record_entries(files.len(), |at| Some(&files[at].0));
        let user = caller.principal();
        let access = caller.reads(files.iter().map(|(path, _)| path), Depth::Entry);
        let read = move |view: &dyn KeyspaceRead| {
            resolve_first(&UserView::new(view, &user), &files, as_owner)
        };
        self.read_committed(&shard, level, access, read).await
    }

    /// Returns the page of a version that contains an offset. Its proofs expire with the ticket.
    ///
    /// # Errors
    /// `Reason::VersionExpired` if the page has been dropped; `usage` for an offset beyond the end.
    pub(crate) async fn extents(
        &self,
        caller: &Caller,
        ticket: &ReadTicket,
        offset: u64,
    ) -> Result<ClientResponse> {
        self.cluster.signer(caller.uid).verify(ticket)?;
        let version = &ticket.right;
        // The index and the page are looked up separately: after a split, a released index stays
        // in the parent while the pages that a newer version shares go to the child.
        let pages = match version.pages {
            Pages::One(page) => vec![page],
            Pages::Index { id, .. } => {
                let index: PageIndex = self.content_record(version, keys::blob(id)).await?;
                index.pages
            }
        };
        let beyond = || Error::usage(format!("offset {offset} is beyond the end of the file"));
        let (start, page) = read::page_at(&pages, offset).ok_or_else(beyond)?;
        let page: Page = self.content_record(version, keys::page(page.id)).await?;
        let extents = page.extents.into_iter().map(|(extent, _)| extent);
        let signer = self.cluster.signer(caller.uid).until(ticket.expires);
        let located = self.locate_extents(&signer, start, extents)?;
        Ok(ClientResponse::Extents(located))
    }

    /// Creates, extends or releases a reader's pin on a version.
    ///
    /// # Errors
    /// `Reason::TooManyPins`; `unavailable` within seconds if a shard has no quorum.
    pub(crate) async fn pin(
        &self,
        caller: &Caller,
        ticket: &ReadTicket,
        pin: PinId,
        release: bool,
    ) -> Result<ClientResponse> {
        let signer = self.cluster.signer(caller.uid);
        if release {
            signer.authenticate(ticket)?
        } else {
            signer.verify(ticket)?
        }
        self.pin_everywhere(call::PinVersion {
            origin: ticket.right.origin,
            inode: ticket.right.inode,
            version: ticket.right.version,
            pin,
            user: caller.uid,
            release,
        })
        .await?;
        Ok(ClientResponse::Pinned)
    }

    /// Returns a page or the page index of a version.
    async fn content_record<T: DeserializeOwned>(
        &self,
        version: &VersionRef,
        key: Bytes,
    ) -> Result<T> {
        let found = self.find_immutable_record(version.origin, key).await?;
        decode(&found.ok_or(Reason::VersionExpired)?)
    }

    /// Adds a proof and the owners to each extent that refers to a chunk. `offset` is where the
    /// first extent starts in the file.
    fn locate_extents(
        &self,
        signer: &Signer,
        offset: u64,
        extents: impl IntoIterator<Item = Extent>,
    ) -> Result<ExtentPage> {
        let view = self.cluster.view();
        let mut located = Vec::new();
        let mut all_owners = Vec::new();
        for extent in extents {
            located.push(match extent {
                Extent::Hole(bytes) => LocatedExtent::Hole(bytes),
                Extent::Inline(data) => LocatedExtent::Inline(data),
                Extent::Chunk(range) => {
                    let owners = nodes_to_read(&view, range.chunk);
                    all_owners.extend(&owners);
                    let proof = signer.sign(range)?;
                    LocatedExtent::Chunk { proof, owners }
                }
            });
        }
        Ok(ExtentPage {
            offset,
            extents: located,
            nodes: addresses_of(&view, all_owners.iter()),
        })
    }
}

/// Resolves files in order, until the response is large or a name must wait for another shard.
///
/// # Errors
/// `corrupt`; `busy` or `redirect` if that is the result for the first file.
fn resolve_first(
    view: &UserView<'_>,
    files: &[Wanted],
    as_owner: bool,
) -> Result<Vec<Result<ResolvedContent>>> {
    let mut found = Vec::new();
    let mut bytes = 0;
    for (path, version) in files {
        let content = if as_owner {
            view.resolve_as_owner(path, *version)
        } else {
            view.resolve(path, *version)
        };
        let content = match content {
            Err(error) if error.code == Code::Corrupt => return Err(error),
            Err(error) if error.code.is_retryable() && found.is_empty() => return Err(error),
            Err(error) if error.code == Code::Busy => break,
            content => content,
        };
        bytes += match &content {
            Ok(content) => content.response_bytes(),
            Err(_) => ERROR_BYTES + path.as_str().len(),
        };
        found.push(content);
        if bytes >= PAGE_BYTES_MAX || view.is_spent() {
            break;
        }
    }
    Ok(found)
}
