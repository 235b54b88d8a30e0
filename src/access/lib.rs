//! Who may do what. [`decide()`] is the only function that says so: shards call it for every read and
//! change, in the state that they serve. Gateways authenticate and supply [`Facts`], but decide nothing.
//! All of this crate is pure. `docs/design/security/permissions.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `principal`, `facts`, `scope` | who asks, through which connection and with which credential |
//! | `action` | what is asked |
//! | `acl`, `permissions` | owners, mode bits and POSIX ACLs, as Linux evaluates them |
//! | [`policy`] | the language of bucket policies |
//! | [`lifecycle`], [`tags`] | the documents of these names |
//! | `documents`, `settings` | what a directory stores for everything below it |
//! | `bucket` | the parsed documents of a bucket, and their cache |
//! | `target` | an entry, with what the walk to it has found |
//! | `history` | what a version records so that later changes do not open it |
//! | `verdict` | the answer, with the rule that gave it |
//! | `rights` | what owners, modes and ACLs let a user do |
//! | `statements` | what a bucket's policy says about an action |
//! | `decide` | the order of all rules |
//! | `moves` | the actions that a rename or link needs, because it changes the rules |

mod acl;
mod action;
mod bucket;
mod decide;
mod documents;
mod facts;
mod history;
pub mod lifecycle;
mod moves;
mod permissions;
pub mod policy;
mod principal;
mod rights;
mod scope;
mod settings;
mod statements;
pub mod tags;
mod target;
#[cfg(test)]
mod tests;
mod verdict;

pub use acl::{
    AccessAcl, Acl, AclChange, AclChanges, AclClause, AclEdit, AclEntry, AclKind, AclTag, Acls,
    DefaultAcl, rights_text,
};
pub use action::Action;
pub use bucket::Bucket;
pub use decide::decide;
pub use dfs_core::types::Ceilings;
pub use documents::{
    CannedAcl, Document, DocumentKind, Documents, OWNER_ENFORCED, PublicAccessBlock, PublicObject,
    TAGS_XATTR,
};
pub use facts::{Facts, HeaderFact};
pub use history::{HeldByAdmin, Superseded, mode_within};
pub use moves::MoveEnd;
pub use permissions::{Permissions, READ, SEARCH, SET_GID, STICKY, WRITE};
pub use policy::SessionPolicy;
pub use principal::{LocalUser, Principal, Role, User};
pub use scope::{KeyActions, Scope};
pub use settings::{DirSettings, PolicyFields, SettingsStart, has_own_permissions};
pub use target::{Ancestors, Details, Subject, Target, UnderPolicy};
pub use verdict::{Rule, Verdict};
