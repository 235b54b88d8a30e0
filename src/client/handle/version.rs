//! A committed version of a handle's file. It is resolved only when its extents are needed.

use crate::download::reader::Reader;
use crate::handle::options::HandleOptions;
use crate::handle::place::Place;
use crate::version::OpenVersion;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, ETag, FileInfo, ReadLevel};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::{Arc, Weak};
use tokio::sync::OnceCell;

/// One version of one file.
pub(super) struct Version {
    pub(super) etag: ETag,
    place: Arc<Place>,
    options: HandleOptions,
    reader: OnceCell<Arc<Reader>>,
    /// Set from the handle's commit of this version until it has inherited the extents.
    predecessor: Mutex<Option<Predecessor>>,
}

/// The version whose edits have made another.
struct Predecessor {
    reader: Weak<Reader>,
    edited: Vec<Range<u64>>,
}

impl Version {
    pub(super) fn new(
        etag: ETag,
        place: &Arc<Place>,
        options: &HandleOptions,
        reader: Option<Arc<Reader>>,
    ) -> Arc<Version> {
        Arc::new(Version {
            etag,
            place: place.clone(),
            options: options.clone(),
            reader: OnceCell::new_with(reader),
            predecessor: Mutex::default(),
        })
    }

    /// Returns the reader, if the version has been resolved.
    pub(super) fn resolved(&self) -> Option<Arc<Reader>> {
        self.reader.get().cloned()
    }

    /// Returns whether the version has been resolved, as one inline extent.
    pub(super) fn is_inline(&self) -> bool {
        self.reader.get().is_some_and(|it| it.version.is_inline())
    }

    /// Records that edits of these ranges of `base` have made this version.
    pub(super) fn set_predecessor(&self, base: &Version, edited: Vec<Range<u64>>) {
        let reader = base.exact_reader().map(Arc::downgrade);
        *self.predecessor.lock() = reader.map(|reader| Predecessor { reader, edited });
    }

    /// Takes over the extents that its predecessor has fetched, once it is resolved.
    pub(super) fn inherit_extents(&self) {
        if let Some(own) = self.exact_reader()
            && let Some(Predecessor { reader, edited }) = self.predecessor.lock().take()
            && let Some(earlier) = reader.upgrade()
        {
            own.version.inherit_extents(&earlier.version, &edited);
        }
    }

    /// Returns the reader, unless it is that of a rewrite, which has other extents.
    fn exact_reader(&self) -> Option<&Arc<Reader>> {
        let reader = self.reader.get();
        reader.filter(|reader| reader.version.file.etag() == self.etag)
    }

    /// Returns whether `other` has the bytes of this version, because only rewrites lie between them.
    pub(super) fn is_rewritten_as(&self, other: &FileInfo) -> bool {
        let own = self
            .reader
            .get()
            .and_then(|reader| reader.version.file.rewrite());
        let original = own.map_or(self.etag, |rewrite| rewrite.original);
        other
            .rewrite()
            .is_some_and(|rewrite| rewrite.original == original)
    }

    /// Takes a reader of this version, unless it has one.
    pub(super) fn offer(&self, reader: Arc<Reader>) {
        let _ = self.reader.set(reader);
    }

    /// Returns the reader, after resolving the version if necessary.
    ///
    /// # Errors
    /// `Reason::StalePath` if the file is not at the handle's path; `Reason::VersionExpired` if the
    /// version is no longer kept; `denied` without read permission.
    pub(super) async fn reader(&self) -> Result<&Arc<Reader>> {
        match self.reader.get() {
            Some(reader) => Ok(reader),
            None => Box::pin(self.reader.get_or_try_init(|| self.resolve())).await,
        }
    }

    async fn resolve(&self) -> Result<Arc<Reader>> {
        let client = &self.place.client;
        let path = self.place.path();
        let resolve = |version| {
            let wanted = (path.clone(), version);
            client.rpc.resolve_shared(wanted, ReadLevel::Linearizable)
        };
        let resolved = match resolve(Some(self.etag.version)).await {
            // That may also be the answer of another file.
            Err(error) if matches!(error.reason, Some(Reason::NoSuchVersion { .. })) => {
                resolve(None).await
            }
            resolved => resolved,
        };
        let resolved = resolved.map_err(|error| as_stale_path(error, &path))?;
        match resolved.file.etag() {
            found if found.id != self.etag.id => Err(Reason::StalePath.at(&path)),
            found if found != self.etag && !self.is_rewritten_as(&resolved.file) => {
                Err(Reason::VersionExpired.at(&path))
            }
            _ => self
                .options
                .open_reader(OpenVersion::new(client, &path, resolved)?),
        }
    }
}

/// Converts the errors which show that no regular file is at `path`.
pub(super) fn as_stale_path(error: Error, path: &DfsPath) -> Error {
    match error.reason {
        Some(
            Reason::NoSuchEntry
            | Reason::NoSuchAncestor { .. }
            | Reason::AncestorNotDir { .. }
            | Reason::IsDir
            | Reason::NotRegularFile { .. },
        ) => Reason::StalePath.at(path),
        _ => error,
    }
}
