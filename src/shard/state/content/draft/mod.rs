//! The content of a file version or of an upload while it is being changed.
//!
//! A change costs what it touches, not what the file holds. A [`Draft`] starts as a list of stored
//! pages. An edit opens only the pages in which it begins and ends, and the extents of those become
//! new pages. All other pages are shared with the previous version.
//!
//! - `edit`: the algorithm, which knows nothing about records.
//! - `records`: reads drafts from a write batch and stores them in it.

mod edit;
mod records;
#[cfg(test)]
mod tests;

pub(crate) use edit::{Draft, Packing, locate};
pub(crate) use records::{ContentWriter, charge_edit, of_file};
