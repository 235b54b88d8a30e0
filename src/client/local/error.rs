//! The errors that concern the local file system.

use dfs_core::error::{Code, Error};
use std::path::Path;

/// Converts a local I/O error. Adds a hint to `no_space`, which could otherwise be mistaken for a
/// full cluster.
pub(super) fn local_io_error(verb: &str, path: &Path, source: impl Into<std::io::Error>) -> Error {
    let error = Error::io(verb, path, &source.into());
    match error.code {
        Code::NoSpace => error.hint("free space on the local disk, then run it again"),
        _ => error,
    }
}

pub(super) fn replaced_error(part: &Path) -> Error {
    Error::new(
        Code::Conflict,
        "the part file was replaced by another process",
    )
    .at(part.display())
    .hint("get it again while no other process writes there")
}

pub(super) fn exists(target: &Path) -> Error {
    Error::new(Code::Exists, "the local file exists")
        .at(target.display())
        .hint("use --overwrite to replace it")
}

/// Returns the error for a name that is a directory on only one side.
pub(super) fn other_kind(target: &Path, found: &str) -> Error {
    Error::new(Code::Conflict, found)
        .at(target.display())
        .hint("rename or remove it, or choose another name")
}

pub(super) fn no_directory(target: &Path) -> Error {
    Error::not_found("the local directory for this file does not exist")
        .at(target.display())
        .hint("create it first")
}

pub(super) fn in_use(target: &Path) -> Error {
    Error::new(Code::Conflict, "another get is writing this file")
        .at(target.display())
        .hint("wait until it has finished")
}
