//! What a shard keeps for the directory snapshots that cover it. The write batch saves history.
//!
//! - `table`: the shard's snapshot rows.
//! - `history`: reads entries and directory records as of a snapshot.

mod history;
mod table;

pub use history::{ScanEnd, dir_at, entry_at, holds_dir, scan_entries_at};
pub use table::{find, insert, remove, rows};
