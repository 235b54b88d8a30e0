//! What `dfs sync s3://` needs in order to store an object of another store as this gateway would.
//!
//! - `convert`: its key as a path, and its headers and tags as extended attributes.
//! - `verify`: checks its content against its ETag and its checksum.

mod convert;
mod verify;

pub use convert::{is_metadata, path_of, xattrs_of};
pub use verify::{Verified, Verifier, part_count};
