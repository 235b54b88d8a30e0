//! Pure: the JSON forms of a directory's entries, of a search, of a file's versions and of the trash.

use crate::entry::versioning::RetentionJson;
use crate::entry::{EntryJson, FileJson};
use crate::error::ErrorJson;
use crate::event::{Revision, RevisionSchema};
use crate::timestamp::time;
use dfs_client::AccountNames;
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, DirVersion, FileInfo, Kind, Name, WallTime};
use dfs_proto::{DeletedInfo, Effect};
use serde::Serialize;
use utoipa::ToSchema;

/// The entries of a directory, in name order.
#[derive(Serialize, ToSchema)]
#[schema(as = Listing)]
pub struct ListingJson<'a> {
    #[schema(value_type = String)]
    pub path: &'a DfsPath,
    pub entries: Vec<EntryJson<'a>>,
    #[serde(flatten)]
    pub trailer: Trailer<'a>,
}

/// The fields that follow the entries in a listing's JSON document.
#[derive(Serialize, ToSchema, Default)]
pub struct Trailer<'a> {
    /// The revision to watch from; null if there is none.
    #[schema(value_type = Option<RevisionSchema>)]
    pub revision: Option<Revision<'a>>,
    /// Version of the listed directory; null if several directories were read.
    #[schema(value_type = Option<u64>)]
    pub dir_version: Option<DirVersion>,
    pub one_point_in_time: bool,
    /// Identifies this state of the directory; null unless one state of one directory was listed.
    pub validator: Option<String>,
    /// The limit was reached and more entries exist.
    pub truncated: bool,
    /// The name after which to continue, if the limit truncated a listing of one directory in name
    /// order.
    #[schema(value_type = Option<String>)]
    pub next: Option<Name>,
}

/// The versions of a file, newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Versions)]
pub struct VersionsJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    versions: Vec<VersionJson<'a>>,
}

/// One version of a file.
#[derive(Serialize, ToSchema)]
#[schema(as = Version)]
struct VersionJson<'a> {
    /// `current` or `archived`.
    state: &'static str,
    /// That of an entry, or `delete_marker`.
    #[schema(value_type = String)]
    kind: Kind,
    #[serde(flatten)]
    file: FileJson<'a>,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    committed: WallTime,
    retention: Option<RetentionJson>,
    legal_hold: bool,
}

impl<'a> VersionsJson<'a> {
    /// `names` must know the owner, the group and the author of each version.
    pub fn new(path: &'a DfsPath, versions: &'a [FileInfo], names: &'a AccountNames) -> Self {
        let versions = versions.iter().enumerate();
        let versions = versions.map(|(index, file)| VersionJson {
            state: version_state(index),
            kind: file.kind(),
            file: FileJson::new(file, names),
            committed: file.committed().wall_time(),
            retention: RetentionJson::of(file),
            legal_hold: file.has_legal_hold(),
        });
        VersionsJson {
            path,
            versions: versions.collect(),
        }
    }
}

/// Returns the state of the version at this index of a file's versions.
pub fn version_state(index: usize) -> &'static str {
    if index == 0 { "current" } else { "archived" }
}

/// The removed entries of a directory that can still be undeleted.
#[derive(Serialize, ToSchema)]
#[schema(as = Trash)]
pub struct TrashJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    /// Oldest first.
    deleted: Vec<DeletedJson<'a>>,
    /// Older entries may exist that are not listed. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}

/// A removed entry.
#[derive(Serialize, ToSchema)]
#[schema(as = Deleted)]
struct DeletedJson<'a> {
    name: &'a str,
    #[schema(value_type = String)]
    kind: Kind,
    /// Milliseconds until the entry can no longer be restored. Null for the kind `delete_marker` and for a
    /// directory with such markers below it, which do not expire.
    left_ms: Option<u64>,
}

impl<'a> TrashJson<'a> {
    pub fn new(path: &'a DfsPath, deleted: &'a [DeletedInfo]) -> Self {
        let entries = deleted.iter().map(|entry| DeletedJson {
            name: entry.name.as_str(),
            kind: entry.kind,
            left_ms: (entry.left_ms != Effect::KEPT_FOREVER).then_some(entry.left_ms),
        });
        TrashJson {
            path,
            deleted: entries.collect(),
            // A node returns at most one page, with the newest entries.
            more: deleted.len() >= PAGE_ENTRIES_MAX,
        }
    }
}

/// One page of a search.
#[derive(Serialize, ToSchema)]
#[schema(as = FindPage)]
pub struct FindPageJson<'a> {
    #[schema(value_type = String)]
    pub path: &'a DfsPath,
    /// The matches, depth first and in name order.
    pub entries: Vec<EntryJson<'a>>,
    /// The directories that could not be searched. Their matches are missing.
    pub errors: Vec<ErrorJson<'a>>,
    /// The number of entries that were read for this page.
    pub scanned: u64,
    /// The `from` of the next page; null after the last. A page without entries need not be the last.
    pub next: Option<String>,
}

/// The fields that follow the entries in the document of `dfs find`.
#[derive(Serialize)]
pub struct FindTrailer {
    /// The number of entries that were read.
    pub scanned: u64,
}

/// The document of `dfs find --count`.
#[derive(Serialize)]
pub struct FindCountJson<'a> {
    pub path: &'a DfsPath,
    pub count: u64,
    /// The total size of the regular files among the matches. It saturates.
    pub bytes: u64,
    pub scanned: u64,
}

/// The answer to a conditional read of a path that still has its validator.
#[derive(Serialize)]
pub struct NotModifiedJson<'a> {
    pub not_modified: bool,
    pub path: &'a DfsPath,
    pub validator: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_says_when_older_ones_may_be_missing() {
        let path = DfsPath::root();
        let json = |more| {
            let list = TrashJson {
                path: &path,
                deleted: Vec::new(),
                more,
            };
            serde_json::to_string(&list).unwrap()
        };
        assert_eq!(json(false), r#"{"path":"/","deleted":[]}"#);
        assert_eq!(json(true), r#"{"path":"/","deleted":[],"more":true}"#);
    }
}
