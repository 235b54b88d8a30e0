//! The verbs that change and show attributes, policies and quotas, one file for each. `set_attrs` is
//! what `acl`, `chmod` and `chown` share.

pub(crate) mod acl;
pub(crate) mod ceiling;
pub(crate) mod chmod;
pub(crate) mod chown;
pub(crate) mod policy;
mod policy_apply;
pub(crate) mod quota;
mod set_attrs;
pub(crate) mod xattr;
