//! The JSON documents and text values that the command line and the HTTP API share. Scripts rely on
//! them: add fields, but never rename or remove one. The doc comments of the documents also become
//! the descriptions in the OpenAPI document.
//!
//! | module | contents |
//! |---|---|
//! | `entry`, `listing` | files and directories; listings of entries, versions and the trash |
//! | `change`, `event` | the result of a change; an event of a watch |
//! | `lock`, [`lock_token`] | locks, and the text of their tokens |
//! | `status`, `error` | the state of the cluster; a failure |
//! | `key` | an access key |
//! | `cluster_event` | the cluster's event log |
//! | `space` | the capacity of the cluster, and what uses it |
//! | [`batch`] | the operations of an atomic batch |
//! | [`values`], `timestamp` | parses ETags, versions, read levels and owners; formats times |

pub mod batch;
mod change;
mod cluster_event;
mod entry;
mod error;
mod event;
mod key;
mod listing;
mod lock;
pub mod lock_token;
mod space;
mod status;
mod timestamp;
pub mod values;

pub use change::{ChangedJson, OutputJson, PutJson};
pub use cluster_event::{ClusterEventJson, ClusterEventsJson};
pub use entry::{EntryJson, StatJson, base_name, device, learn_names, link_target};
pub use error::ErrorJson;
pub use event::{EventJson, Revision};
pub use key::KeyJson;
pub use listing::{ListingJson, Trailer, TrashJson, VersionsJson, version_state};
pub use lock::{LockJson, ShownLock, lock_scopes, locks_on};
pub use space::DfJson;
pub use status::StatusJson;
pub use timestamp::{Time, time};
pub use values::text;
