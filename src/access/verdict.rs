//! Pure: the answer to a request for an action, with the rule that gave it.

use crate::acl::AclEntry;
use dfs_core::error::Reason;
use dfs_core::types::Uid;
use serde::{Deserialize, Serialize};

/// The result of [`decide`](crate::decide()).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Verdict {
    /// `None`: the action is allowed.
    pub denial: Option<Reason>,
    pub rule: Rule,
    /// The work of matching policies, in steps of about 5 ns. The caller must charge it to its budget.
    #[serde(skip)]
    pub steps: u64,
}

impl Verdict {
    pub(crate) fn allow(rule: Rule) -> Verdict {
        Verdict {
            denial: None,
            rule,
            steps: 0,
        }
    }

    pub(crate) fn deny(rule: Rule, why: impl Into<Reason>) -> Verdict {
        Verdict {
            denial: Some(why.into()),
            rule,
            steps: 0,
        }
    }

    /// Returns whether the action is allowed.
    pub fn is_allowed(&self) -> bool {
        self.denial.is_none()
    }

    /// Returns the rule that allows the action, or why it is denied.
    pub fn result(self) -> Result<Rule, Reason> {
        self.denial.map_or(Ok(self.rule), Err)
    }
}

/// The rule that has decided. A `depth` is the number of components of the path that has the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// The caller is an administrator, or must be one.
    Administrator,
    /// The scope of the credential.
    Scope,
    /// An administrator's ceiling.
    Ceiling,
    /// The caller may search all ancestors, and needs no more.
    Reachable,
    /// A class of the mode, or an entry of the ACL, with its effective rights.
    Permissions { depth: usize, entry: AclEntry },
    /// The caller owns this entry or ancestor, or must own it.
    Owner { depth: usize },
    /// The caller is this custodian of the versioned tree, or must be.
    Custodian(Uid),
    /// The kernel of a shared mount has checked it.
    Kernel,
    /// No rule admits a request without a signature.
    Anonymous,
    /// A statement of a bucket policy, numbered from 1; 0: the policy as a whole.
    Statement { depth: usize, number: u16 },
    /// This Allow applies, but its author lacks the right too.
    BeyondAuthor { depth: usize, number: u16 },
    /// The S3 ACL of a bucket.
    BucketAcl { depth: usize },
    /// The S3 ACL of the object.
    ObjectAcl,
    /// The public access block of a bucket.
    PublicAccessBlock,
    /// The lifecycle rules of a bucket.
    Lifecycle,
    /// This Allow would apply, but is not in force: it is public where that is forbidden, or the bucket has
    /// another owner or name.
    Suspended { depth: usize, number: u16 },
}

impl Rule {
    /// Returns the depth of the bucket, if this is a rule by which a bucket grants rights.
    pub fn granting_bucket(self) -> Option<usize> {
        match self {
            Rule::Statement { depth, .. } | Rule::BucketAcl { depth } => Some(depth),
            _ => None,
        }
    }
}
