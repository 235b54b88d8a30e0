//! The verdicts of the access decision, for a client that asks for them.

use dfs_access::{Action, Facts, Rule, Verdict};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Extension, FileId, FileInfo, Generation, Kind, Retention};
use serde::{Deserialize, Serialize};

/// The actions of one request, which has no reason to repeat one.
pub(crate) const ACTIONS_MAX: usize = Action::ALL.len();

/// Whose access is asked about. Only an administrator or the entry's owner may ask about others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessFor {
    /// The caller, with the scope and the facts of this request.
    Caller,
    /// The user of this name, with an identity, over TLS, from the caller's address.
    User(String),
    /// A request without a signature, over TLS, from the caller's address.
    Anonymous,
}

/// The response to [`ClientRequest::Access`](crate::ClientRequest::Access).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessReport {
    /// `None`: nothing is at the path, or the caller may not look it up.
    pub kind: Option<Kind>,
    /// The name of the user whose verdicts these are; `None`: a request without a signature.
    pub user: Option<String>,
    /// A bucket's policy or S3 ACL covers the path.
    pub has_policy: bool,
    /// One for each action, in order.
    pub decisions: Vec<Decision>,
    /// What the conditions of a policy were tested with.
    pub facts: Facts,
    /// The retention in force. Like a legal hold, it keeps everyone from erasing the version, whatever
    /// the verdict.
    pub retention: Option<Retention>,
    pub has_legal_hold: bool,
    /// The content by whose tags a policy may have decided.
    pub content: Option<(FileId, Generation)>,
}

impl AccessReport {
    /// Ensures that all actions are allowed.
    ///
    /// # Errors
    /// The first denial, at `path`.
    pub fn ensure_allowed(&self, path: &DfsPath) -> Result<()> {
        let denial = self.decisions.iter().find_map(|it| it.verdict.denial);
        denial.map_or(Ok(()), |reason| Err(reason.at(path)))
    }
}

/// The verdict on one action. In a snapshot, the depth of its rule does not count `.snap/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub action: Action,
    pub verdict: Verdict,
    /// The `Sid` of the statement that has decided, for the bucket's owner and administrators.
    pub sid: Option<String>,
}

/// The extension field of each match of a search for what is public.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicActions(pub Vec<PublicAction>);

impl Extension for PublicActions {
    const TAG: u16 = 230;
}

/// What anyone can do with an entry, without a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicAction {
    pub action: Action,
    pub rule: Rule,
    /// Only some requests are allowed, such as those with a certain `Referer`.
    pub is_conditional: bool,
}

/// The extension field of an opened file whose tags were left out, because the user may not read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagsWithheld;

impl Extension for TagsWithheld {
    const TAG: u16 = 231;
}

impl TagsWithheld {
    /// Ensures that a copy of an opened file would have its tags, on which a Deny may depend.
    ///
    /// # Errors
    /// `denied`.
    pub fn ensure_absent(file: &FileInfo) -> Result<()> {
        if !file.attrs.extensions.contains::<TagsWithheld>() {
            return Ok(());
        }
        let why = "permission denied (the copy would lose tags that you may not read)";
        Err(Error::new(Code::Denied, why).hint("ask the bucket's owner for s3:GetObjectTagging"))
    }
}
