//! What the mount knows about the files that the kernel remembers: where they are, and for a second
//! also their attributes. [`Inodes`] is the only way in. docs/design/interfaces/mount.md gives the
//! reasons.
//!
//! | file | contents |
//! |---|---|
//! | `handover` | passes the table to another process |
//! | `fetch` | reads from the cluster, unless a cache has the answer |
//! | `access` | the user for whom the mount acts, and that user's rights |
//! | `paths` | runs a request at a file's path, and finds the file again if it has moved |
//! | `links` | records the changes of files with several names |
//! | `state` | [`Inodes`]; replies for the kernel; records the mount's own changes |
//! | `table` | the parent and name of each inode, lookup counts, aliases |
//! | `snapshots` | local file ids for everything below `.snap` |
//! | `cache`, `listings` | attributes and listings, with the times at which they were true |
//! | `shown` | the permissions against which the kernel checks callers |
//! | `recent` | a map that keeps its latest insertions |

mod access;
mod cache;
mod fetch;
mod handover;
mod links;
mod listings;
mod paths;
mod recent;
mod shown;
mod snapshots;
mod state;
mod table;

pub use cache::{Known, LookedUp, MAX_AGE};
pub use handover::SavedInodes;
pub use listings::Page;
pub use recent::Recent;
pub use snapshots::is_in_snapshots;
pub use state::{Held, Inodes};
