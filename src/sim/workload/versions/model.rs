//! Pure: what the clients know about the versions of their keys, and the check of a listing against it.

use bytes::Bytes;
use dfs_core::types::{DfsPath, ETag, FileInfo, FileVersion, Kind, S3Checksum};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Identifies a version. The first version of each key stays, so no number is used twice.
pub type VersionKey = (DfsPath, FileVersion);

/// A version or a delete marker that was acknowledged. Times are true times.
#[derive(Clone)]
pub struct Acknowledged {
    pub etag: ETag,
    /// `None`: a delete marker.
    pub content: Option<Bytes>,
    pub at: Duration,
    /// The earliest time at which its retention can have elapsed.
    pub locked_until: Duration,
}

#[derive(Default)]
pub struct Model {
    pub versions: BTreeMap<VersionKey, Acknowledged>,
    /// The number of attempts to erase a version that may have succeeded, or still may.
    pub erasures: BTreeMap<VersionKey, u32>,
    /// When the erasure of a version was acknowledged.
    pub erased: BTreeMap<VersionKey, Duration>,
    /// Each version that has expired as the current one, with the number of its marker.
    pub expiries: Vec<(VersionKey, FileVersion)>,
}

impl Model {
    /// Returns what is wrong with the listing of a tree that was read from `start` to `end`.
    pub fn check(
        &self,
        tree: &DfsPath,
        listing: &[(DfsPath, FileInfo)],
        start: Duration,
        end: Duration,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        let mut report = |(path, number): &VersionKey, what| {
            problems.push(format!("version {number} of {path} {what}"))
        };
        let mut listed = BTreeMap::new();
        let mut checksums = BTreeSet::new();
        for (path, file) in listing {
            let key = (path.clone(), file.version);
            let checksum = file.attrs.extensions.get::<S3Checksum>();
            if listed.insert(key.clone(), file).is_some()
                || checksum.is_some_and(|it| !checksums.insert(it.md5))
            {
                report(&key, "is listed or stored twice");
            }
            if self.erased.get(&key).is_some_and(|at| *at < start) {
                report(&key, "is listed after its erasure");
            }
        }
        let earlier = self
            .versions
            .iter()
            .filter(|(key, it)| key.0.is_at_or_below(tree) && it.at < start);
        for (key, version) in earlier {
            if let Some(file) = listed.get(key) {
                if (file.content_etag(), file.kind() == Kind::File)
                    != (version.etag, version.content.is_some())
                {
                    report(key, "is another one");
                }
            } else if self.erasures.get(key).is_none_or(|count| *count == 0) {
                report(key, "is lost");
            } else if self.erased.get(key).map_or(end, |at| end.min(*at)) < version.locked_until {
                report(key, "was erased during its retention");
            }
        }
        for (key, marker) in &self.expiries {
            let is_between =
                |other: &VersionKey| other.0 == key.0 && key.1 < other.1 && other.1 < *marker;
            // One that was erased before the expiry may still be in this listing.
            if listed
                .keys()
                .any(|other| is_between(other) && !self.erasures.contains_key(other))
            {
                report(key, "has expired although it was overwritten");
            }
        }
        problems
    }
}
