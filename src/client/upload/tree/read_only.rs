//! Lets an ordinary user copy a tree with read-only directories. Such a directory has all rights for
//! its owner while it is filled, and gets its own mode last.

use crate::upload::write::writer::Writer;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Precondition};
use dfs_proto::{AttrChanges, ModeChange, Op, OpOutput};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The owner's read, write and search permission.
pub(crate) const OWNER_RIGHTS: u16 = 0o700;
const OWNER_SEARCH: u16 = 0o100;

/// The rights that a directory has only while it is filled.
pub(super) struct TemporaryRights {
    pub(super) path: DfsPath,
    pub(super) precondition: Precondition,
    pub(super) bits: u16,
}

/// Returns the operation that changes only the mode of an entry.
pub(crate) fn chmod(path: DfsPath, precondition: Precondition, mode: ModeChange) -> Op {
    let attrs = AttrChanges {
        mode,
        ..AttrChanges::default()
    };
    Op::SetAttrs {
        path,
        precondition,
        attrs,
        posix: None,
    }
}

impl Writer<'_> {
    /// Takes temporary rights away. A directory that loses search permission comes after all that
    /// are below it.
    pub(super) async fn revoke(&self, all: Vec<TemporaryRights>) -> Result<Vec<Result<OpOutput>>> {
        let mut rounds = BTreeMap::<_, Vec<Op>>::new();
        for rights in all {
            let round = (rights.bits & OWNER_SEARCH != 0).then(|| Reverse(rights.path.depth()));
            let clear = rights.bits;
            let set = 0;
            let op = chmod(rights.path, rights.precondition, ModeChange { clear, set });
            rounds.entry(round).or_default().push(op);
        }
        let mut results = Vec::new();
        for ops in rounds.into_values() {
            results.extend(self.send_unnamed(ops).await?);
        }
        Ok(results)
    }
}
