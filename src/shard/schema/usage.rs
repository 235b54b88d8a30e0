//! Pure: what each record counts against quotas, and for which user.

use crate::schema::multipart::PartDetails;
use crate::schema::records::{DirRecord, Entry, ForConversion, OldVersion, Upload};
use dfs_core::types::{Attrs, ChargedTo, DirOrigin, Extension, FileInfo, Kind, Uid, Usage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Returns the user against whose quota a version or a directory counts.
pub(crate) fn charged_user(attrs: &Attrs) -> Uid {
    let charged = attrs.extensions.get();
    charged.map_or(attrs.uid, |ChargedTo(user)| user)
}

/// Returns the bytes that a version counts while it is the current one.
pub(crate) fn counted_bytes(file: &FileInfo) -> u64 {
    match file.kind() {
        Kind::File => file.size,
        _ => 0,
    }
}

/// The extension field of the latest version of a name in a versioned tree: the displaced bytes of its
/// old versions, by charged user. A name whose versions predate the tree gets it with its next version,
/// or from maintenance. Clients do not need it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionBytes(BTreeMap<Uid, i128>);

impl Extension for VersionBytes {
    const TAG: u16 = 15;
}

impl VersionBytes {
    pub fn add(&mut self, old: &OldVersion) {
        self.change(old, old.displaced.bytes.into());
    }

    pub fn subtract(&mut self, old: &OldVersion) {
        self.change(old, -i128::from(old.displaced.bytes));
    }

    fn change(&mut self, old: &OldVersion, bytes: i128) {
        let user = charged_user(&old.file.attrs);
        let sum = self.0.remove(&user).unwrap_or(0).wrapping_add(bytes);
        if sum != 0 {
            self.0.insert(user, sum);
        }
    }
}

impl Entry {
    /// Returns the usage of a file's old versions in a versioned tree. Only one of its names has any.
    pub(crate) fn version_charges(&self) -> impl Iterator<Item = (Uid, Usage)> + use<> {
        let sums = self.file().and_then(|file| file.attrs.extensions.get());
        let VersionBytes(sums) = sums.filter(|_| self.owns_records()).unwrap_or_default();
        let sums = sums.into_iter();
        sums.map(|(user, bytes)| (user, Usage::of_versions(bytes)))
    }
}

impl DirRecord {
    /// Returns the usage below the directory, in its own shard.
    pub(crate) fn usage(&self) -> Usage {
        let high = i128::from(self.subtree_fields().bytes_high);
        let current = Usage {
            bytes: (high << 64) | i128::from(self.stats.bytes),
            entries: self.stats.visible_entries() as i64,
            ..Usage::ZERO
        };
        current + self.version_stats().unlisted
    }

    /// Returns the usage of the directory itself. An implicit one has none.
    pub(crate) fn charge(&self) -> (Uid, Usage) {
        let usage = Usage {
            entries: (self.origin != DirOrigin::Implicit).into(),
            ..Usage::ZERO
        };
        (charged_user(&self.attrs), usage)
    }
}

impl Upload {
    /// Returns the usage of an upload, or of one of its parts. Gaps do not count.
    pub(crate) fn charge(&self) -> (Uid, Usage) {
        let holes = self.pages.map_or(0, |pages| pages.hole_bytes());
        let mut bytes = self.size.saturating_sub(holes);
        if self.extensions.contains::<ForConversion>() {
            bytes = 0;
        }
        let usage = Usage {
            uploads: (!self.extensions.contains::<PartDetails>()).into(),
            ..Usage::of_staged(bytes.into())
        };
        let charged = self.extensions.get();
        (charged.map_or(self.user, |ChargedTo(user)| user), usage)
    }
}
