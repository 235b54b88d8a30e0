//! The rules of versioned trees and Object Lock, which the operations call.
//! `docs/design/metadata/versioning.md` gives the reasons.
//!
//! 1. A name has a file's entry or a [marker row](crate::schema::versioning), never both. A directory
//!    may have the name of a marker row, but not that of a hidden directory.
//! 2. Versions neither enter nor leave a versioned tree by a rename, and go to the trash only with
//!    the entire tree or by a purge.
//! 3. A locked version is not erased, and keeps its path. So it is never in the trash, and
//!    maintenance need not look for it. `dfs fsck` verifies that, and debug builds assert it
//!    wherever a version is dropped.
//! 4. An old version gets no reader by the erasure of a newer one, unless the caller may read it.
//!
//! - `chain`: reads and changes the versions of one name, in either kind of row.
//! - `markers`: stores marker rows.
//! - `hidden_dirs`: keeps a removed directory for the history below it.
//! - `name_reuse`: gives that history to the next directory of its name.
//! - `supersede`: adds a version or a delete marker.
//! - `object_lock`: sets and checks retentions and legal holds.
//! - `renames`: what may be renamed.
//! - `gains`: the rights that a rename or link needs where the rules of a bucket differ.
//! - `rights`: who may erase a version, or make it current again.
//! - `tree`: the setting and the totals of a tree, and who may remove it.
//! - `walk`: visits all below a directory, in bounded work.

pub(crate) mod chain;
pub(crate) mod gains;
pub(crate) mod hidden_dirs;
pub(crate) mod markers;
pub(crate) mod name_reuse;
pub(crate) mod object_lock;
pub(crate) mod renames;
pub(crate) mod rights;
pub(crate) mod supersede;
pub(crate) mod tree;
mod walk;
