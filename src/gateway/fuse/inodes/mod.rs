//! What the mount knows about the files that the kernel remembers: where they are, and for a second
//! also their attributes. [`Inodes`] is the only way in. docs/design/interfaces/mount.md gives the
//! reasons.
//!
//! | file | contents |
//! |---|---|
//! | `handover` | passes the table to another process |
//! | `handles`, `scan` | find the file of a handle, on an exported mount |
//! | `fetch` | reads from the cluster, unless a cache has the answer |
//! | `access` | the user for whom the mount acts, and that user's rights |
//! | `paths` | runs a request at a file's path, and finds the file again if it has moved |
//! | `links` | records the changes of files with several names |
//! | `replies` | builds the replies for the kernel |
//! | `state` | [`Inodes`]; records the mount's own changes |
//! | `export/` | the state of an exported mount |
//! | `generations` | what keeps a file handle from naming another file |
//! | `table` | the parent and name of each inode, lookup counts, aliases |
//! | `snapshots` | local file ids for everything below `.snap` |
//! | `cache`, `listings` | attributes and listings, with the times at which they were true |
//! | `shown` | the permissions against which the kernel checks callers |
//! | `ctimes` | the ctimes that programs have seen before a commit |
//! | `recent` | a map that keeps its latest insertions |

mod access;
mod cache;
mod ctimes;
mod export;
mod fetch;
mod generations;
mod handles;
mod handover;
mod links;
mod listings;
mod paths;
mod recent;
mod replies;
mod scan;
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
