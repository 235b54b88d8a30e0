//! The JSON documents and text values of the command line and the HTTP API. Scripts rely on
//! them: add fields, but never rename or remove one. The doc comments of the documents also become
//! the descriptions in the OpenAPI document.
//!
//! | module | contents |
//! |---|---|
//! | `entry`, `listing` | files and directories, with their versioning and retentions; listings of entries, matches, versions and the trash |
//! | `change`, `event` | the result of a change; an event of a watch |
//! | `lock`, [`lock_token`] | locks, and the text of their tokens |
//! | `cluster/` | status, events, space, quotas, access keys and ready lines |
//! | `access` | verdicts with their rules, and what is public |
//! | `error` | a failure |
//! | [`name_range`] | the part of a directory that a shard has |
//! | `transfer`, `xattr` | downloads, trees and syncs; extended attributes |
//! | `bucket` | buckets, their documents and their lifecycle runs |
//! | [`admin`] | the administrative verbs |
//! | `rescue` | a mount's rescue copies |
//! | `view` | defines the JSON form of a wire type |
//! | `snapshot`, `diff` | snapshots and their schedules; diffs, rollbacks and mirrors |
//! | [`backup`] | backups and their repositories |
//! | [`batch`] | the operations of an atomic batch |
//! | [`values`], `timestamp` | parses ETags, versions, read levels and owners; formats times |

mod access;
pub mod admin;
pub mod backup;
pub mod batch;
mod bucket;
mod change;
mod cluster;
mod diff;
mod entry;
mod error;
mod event;
mod listing;
mod lock;
pub mod lock_token;
mod rescue;
pub mod sign_in;
mod snapshot;
mod timestamp;
mod transfer;
pub mod values;
mod view;
mod xattr;

pub use access::{
    AccessJson, PublicActionJson, PublicEntryJson, PublicPageJson, RuleJson, VerdictJson,
};
pub use bucket::{
    BucketDetailsJson, BucketDocumentJson, BucketJson, BucketsJson, LifecycleRunJson,
};
pub use change::{Applied, ChangedJson, OpResultJson, OpStatusJson, OutputJson, PutJson};
pub use cluster::cluster_event::{ClusterEventJson, ClusterEventsJson};
pub use cluster::key::{CallerJson, KeyJson, KeysJson, LinkJson};
pub use cluster::ready::{
    CsiReadyJson, DemoAddresses, DemoNodeJson, DemoReadyJson, MountReadyJson, NodeReadyJson,
};
pub use cluster::space::quota::{
    OwnerUsageJson, QuotaChangeJson, QuotasJson, parse_bytes_limit, parse_entries_limit,
};
pub use cluster::space::{DfJson, DuJson, RedundancySpaceJson};
pub use cluster::status::{LoadHistoryJson, StatusJson, name_range};
pub use diff::{DiffFrame, MirrorJson, RollbackJson, SnapshotChangeJson};
pub use entry::acl::{AclJson, acl_text};
pub use entry::versioning::{RetentionChange, VersionLockJson, VersioningChange, VersioningJson};
pub use entry::{EntryJson, StatJson, base_name, device, learn_names, link_target};
pub use error::{ErrorDocument, ErrorJson, ProblemJson};
pub use event::{EventJson, Revision, RevisionJson};
pub use listing::{FindCountJson, FindPageJson, FindTrailer};
pub use listing::{ListingJson, NotModifiedJson, Trailer, TrashJson, VersionsJson, version_state};
pub use lock::{ListedLockJson, LockJson, LocksJson, ShownLock, Unlocked, lock_scopes, locks_on};
pub use rescue::{RescueCopiesJson, RescueCopyJson};
pub use snapshot::{
    ChosenSnapshotJson, ProtectionJson, ScheduleJson, SchedulesJson, SnapshotJson, SnapshotsJson,
};
pub use timestamp::{Time, time};
pub use transfer::{GetJson, ImportJson, SyncChangeJson, SyncJson, TreeJson};
pub use values::text;
pub use xattr::{XattrJson, XattrsJson};
