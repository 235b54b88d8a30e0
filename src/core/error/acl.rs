//! The faults of a POSIX ACL, with the wording of each.

use crate::limits::ACL_NAMED_MAX;
use serde::{Deserialize, Serialize};

/// Why an ACL is rejected. Sent by position: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclReason {
    /// An entry is missing, repeated or unknown.
    Malformed,
    /// It names more than `ACL_NAMED_MAX` users and groups.
    TooLong,
    /// A symbolic link would get an ACL.
    OnLink,
    /// Something else than a directory would get a default ACL.
    DefaultOnFile,
    /// An extended attribute has the name under which Linux keeps an ACL.
    AsXattr,
}

impl AclReason {
    pub(super) fn message(self) -> String {
        match self {
            Self::Malformed => {
                "the ACL is malformed (an entry is missing, repeated or unknown)".into()
            }
            Self::TooLong => {
                format!("the ACL is too long (at most {ACL_NAMED_MAX} named users and groups)")
            }
            Self::OnLink => "a symbolic link has no ACL".into(),
            Self::DefaultOnFile => "only a directory has a default ACL".into(),
            Self::AsXattr => "an ACL is not an extended attribute".into(),
        }
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::Malformed => {
                "it needs user::, group:: and other::, and with named entries mask::"
            }
            Self::TooLong => "put the users in a group, and name that",
            Self::OnLink => "name its target",
            Self::DefaultOnFile => "leave out the default entries",
            Self::AsXattr => "use `dfs acl`",
        }
    }
}
