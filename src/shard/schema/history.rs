//! Pure: what a shard stores for watchers, beyond the [`ChangeRow`]s: a suffix of each row, and the
//! junction log. Both describe the tree as of a revision, which its present records cannot.

use crate::schema::records::{ChangeRow, LoggedChange};
use dfs_access::Permissions;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Kind, TxnId};
use dfs_proto::watch::ObjectChange;
use serde::{Deserialize, Serialize};

/// Follows a [`ChangeRow`] in its value, with a version byte of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDetails {
    /// The restricted directories above the row's path.
    pub guards: Vec<Guard>,
    /// Set if the entry was renamed or undeleted.
    pub moved: Option<Moved>,
    pub object: LoggedObject,
}

/// What a row means for the keys of S3. A later lookup would see another version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedObject {
    pub change: ObjectChange,
    /// Those of a written file, which guard its ETag; `None`: they let everyone read it. For a tree,
    /// the former ones of its directory: nothing has changed for a user whom they admitted.
    pub permissions: Option<Permissions>,
}

impl From<ObjectChange> for LoggedObject {
    fn from(change: ObjectChange) -> LoggedObject {
        LoggedObject {
            change,
            permissions: None,
        }
    }
}

/// A directory that some user may not list or search, or that has a policy or an S3 ACL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// Number of components of its absolute path.
    pub depth: u16,
    pub permissions: Permissions,
    /// It had a policy or an S3 ACL, so its permissions alone do not decide.
    pub has_rules: bool,
}

/// An entry that existed before it got the row's path, or still exists after it lost it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    pub kind: Kind,
    /// In an exchange, the kind of the other entry.
    pub other_kind: Option<Kind>,
    pub other_end: OtherEnd,
}

/// Where a moved entry came from, or went to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OtherEnd {
    Trash,
    /// The second path of the row's change, with the restricted directories above it.
    Local(Vec<Guard>),
    /// This absolute path in another shard.
    Remote(String),
}

/// A row of the junction log about the shard itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnJunction {
    /// The shard got another path, or none.
    Moved {
        txn: TxnId,
        /// Its parent and its absolute path until then; `None`: it was removed.
        from: Option<(GroupId, String)>,
        is_removed: bool,
    },
    /// A recovery from a lost quorum changed the shard. No watch continues across this revision.
    Recovered,
}

/// A row of the junction log about a child shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildJunction {
    /// The junction's path below the shard's root, with a leading `/`.
    pub path: String,
    pub change: JunctionChange,
}

/// What happened to a junction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JunctionChange {
    /// It got the path: by a split, a rename or an undelete.
    Attached,
    /// It lost the path: by a rename or a removal.
    Detached,
    /// It kept the path, in a new shard that was split off above it.
    HandedOver,
    Merged,
}

impl ChangeRow {
    /// Returns the paths below the shard's root that the row changes. A rename has one row for both.
    pub fn local_paths(&self) -> impl Iterator<Item = &str> {
        let other = match &self.change {
            LoggedChange::Renamed { from: other, .. }
            | LoggedChange::Exchanged { with: other, .. } => Some(other),
            _ => None,
        };
        // An absolute path is in another shard, which has a row of its own.
        let other = other.filter(|path| !path.starts_with('/'));
        std::iter::once(&self.path).chain(other).map(String::as_str)
    }

    /// Decodes a value of the changelog, without its suffix.
    ///
    /// # Errors
    /// `corrupt`.
    pub fn decode(value: &[u8]) -> Result<ChangeRow> {
        Ok(codec::decode_start(value)?.0)
    }

    /// Decodes a value of the changelog.
    ///
    /// # Errors
    /// `corrupt`.
    pub fn decode_with_details(value: &[u8]) -> Result<(ChangeRow, ChangeDetails)> {
        let (row, rest) = codec::decode_start(value)?;
        Ok((row, codec::decode(rest)?))
    }
}
