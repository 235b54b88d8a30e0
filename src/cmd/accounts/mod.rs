//! The verbs for users, groups, their credentials and the audit log, one file for each.

pub(crate) mod audit;
pub(crate) mod ca;
pub(crate) mod credentials;
mod device_flow;
pub(crate) mod group;
pub(crate) mod identity;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod sso;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod whoami;
