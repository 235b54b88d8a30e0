//! The encoding of a repository's files, as docs/reference/backup-format.md specifies it. Every
//! decoder treats its input as hostile.
//!
//! - `manifest`: the description of one backup.
//! - `listing`: the entries of a directory, and the extents of a file.
//! - `extent`: one run of bytes of a file.
//! - `policy`: the policy of a directory.
//! - `version`: the id, the lock and the public ACL of a version.
//! - [`pack`]: packs, their tables, and index files.
//! - [`config`]: the file that marks a repository.
//! - [`frame`]: the compression, encryption and checksum of everything else.
//! - `key`: the key file.
//! - `values`: ids, hashes and byte strings in JSON.

pub mod config;
mod extent;
pub mod frame;
mod key;
mod listing;
mod manifest;
pub mod pack;
mod policy;
mod settings;
mod values;
mod version;

pub use extent::BackupExtent;
pub use key::RepositoryKey;
pub use listing::{BackupEntry, HistoryEncoder, LISTING_BYTES_MAX, ListingEncoder, PartKind, Rank};
pub use listing::{decode_entries, decode_extents, decode_versions, encode_extents};
pub use manifest::{BackupAccounts, BackupFailure, BackupGroup, BackupKey, BackupUser};
pub use manifest::{FAILURES_MAX, Manifest};
pub use policy::BackupPolicy;
pub use settings::BackupInherited;
pub use values::{Base64, BlobHash, BlobRef, Hex, ObjectId};
pub use version::{BackupPublicAcl, BackupVersion};
