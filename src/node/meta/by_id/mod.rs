//! Serves what a client names by id instead of by path.
//!
//! - `origin`: finds records in whichever shard splits have left them.
//! - `renewal`: renews read tickets, after checking the permissions again.
//! - `search`: finds an entry that was renamed, for a mount.

pub(super) mod origin;
mod renewal;
mod search;
