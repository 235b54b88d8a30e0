//! The steps that only an administrator takes on a directory.

use crate::change::conversion::ConversionRecord;
use crate::change::op::attrs::AttrChanges;
use crate::change::policy::LifecycleRecord;
use dfs_access::{Document, DocumentKind, PolicyFields, User};
use dfs_core::types::{Ceilings, ColdPolicy, DirOrigin};
use serde::{Deserialize, Serialize};

/// What [`Op::Administer`](crate::Op::Administer) does to a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminStep {
    /// Sets these ceilings. The others stay, unless `reset` removes them.
    SetCeilings { set: Ceilings, reset: bool },
    /// Takes from the authors of its documents what this account no longer has.
    NarrowAuthor(User),
    /// Replaces the record of its lifecycle runs. Changes nothing unless that is still `old`.
    RecordRun {
        old: Option<LifecycleRecord>,
        new: LifecycleRecord,
    },
    /// Sets a document of another directory, with the author, the path and the owner that it has there.
    CopyDocument {
        kind: DocumentKind,
        document: Document,
    },
    /// Lets the owner change these fields of the policy, although an administrator has set them.
    ReleaseFields(PolicyFields),
    /// Creates a hidden directory, below which versions can then be restored, unless the name has a
    /// directory of either kind.
    RestoreHiddenDir {
        attrs: AttrChanges,
        origin: DirOrigin,
    },
    /// Replaces the record of its conversion. Changes nothing unless it still has `policy` and `old`.
    RecordConversion {
        policy: ColdPolicy,
        old: Option<Box<ConversionRecord>>,
        new: Box<ConversionRecord>,
    },
}
