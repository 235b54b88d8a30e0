//! What a shard keeps for the directory snapshots that cover it. The write batch saves history.
//!
//! - `table`: the shard's snapshot rows.
//! - [`home`]: the names and schedules, which only the home shard has.
//! - `history`: reads entries and directory records as of a snapshot.
//! - `retained`: keeps the pages and blobs that only snapshots need.

mod history;
pub mod home;
pub(crate) mod retained;
mod table;

pub use history::{ScanEnd, dir_at, entry_at, holds_dir, scan_entries_at};
pub(crate) use history::{
    dir_and_last_permissions, is_history_needed, is_retained_dir, retained_dir,
};
pub(crate) use table::sequences;
pub use table::{find, insert, remove, rows};
