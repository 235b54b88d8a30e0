//! An open file version: what downloads, copies and file handles read from.
//!
//! Only opening depends on the file's name. After that, a read ticket names the version's pages,
//! which never change. So a read finishes although the file is renamed, replaced or removed.
//!
//! - `open`: opens versions, and lists their extents with proofs that have not expired
//! - `extents`: those that have been fetched
//! - `ticket`: the requests that need the read ticket, and its renewal
//! - `pin`: keeps the pages of a dropped version for as long as it is open
//! - `handover`: passes it to another process
//! - `state`: whether its chunks are stored, offline or lost
//! - `history`: the versioning of a tree; erases and locks single versions

mod extents;
mod handover;
pub(crate) mod history;
mod open;
mod pin;
mod state;
mod ticket;

pub(crate) use extents::PlacedExtent;
pub(crate) use handover::SavedVersion;
pub(crate) use open::{OpenVersion, bad_extents, place_extents};
pub(crate) use state::UnreadableChunks;
