//! Backups in a *repository*: a local directory or an S3 prefix with immutable files.
//! docs/design/data/backup.md gives the rules, and docs/reference/backup-format.md the bytes.
//!
//! From the top layer down:
//!
//! | module | contents |
//! |---|---|
//! | [`repository`] | locks, the index, reading and writing blobs, verifying and pruning |
//! | `storage` | files in a local directory or in S3 |
//! | [`mod@format`] | the encoding of each file, with compression and encryption |

pub mod format;
pub mod repository;
mod storage;
