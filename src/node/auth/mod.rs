//! The `Auth` component: the certificates of this node, and the admission of new nodes and users.
//!
//! - `component`: the component's state; `identity`: this node's credentials.
//! - `ca`: signs certificates, fetches the CA's key-encryption key, renews this node's certificate.
//! - `enroll`, `join`: the client side and the server side of redeeming a join token.
//! - `secret_join`: registers join secrets, and answers the nodes that prove one.
//! - `dial_back`: checks a joiner's address; `unfinished_joins`: removes joiners that never start.
//! - `join_address`: checks the addresses that a joiner gets.
//! - `succession`: removes the node that a joiner replaces.
//! - `renew`: signs and renews the certificates of users, and lists their identities.
//! - `rotation`, `step_progress`: replace the CA and the keys that depend on it.
//! - `access_keys`, `key_index`: verify and create access keys.
//! - `sessions`: temporary credentials; `sign_in`: users of OpenID Connect providers.
//! - `volumes`: attaches volumes to hosts, and signs their certificates.
//! - `admin_file`: keeps the first administrator's identity file current.
//! - `audit`: the log of denials and administrative acts.
//! - `local_login`: makes an administrator's identity from the data directory.

pub(crate) mod access_keys;
mod admin_file;
pub(crate) mod audit;
pub(crate) mod ca;
pub(crate) mod component;
pub(crate) mod dial_back;
pub(crate) mod enroll;
pub(crate) mod identity;
pub(crate) mod join;
pub(crate) mod join_address;
mod key_index;
pub(crate) mod local_login;
mod renew;
pub(crate) mod rotation;
mod secret_join;
mod sessions;
mod sign_in;
mod step_progress;
pub(crate) mod succession;
pub(crate) mod unfinished_joins;
mod volumes;
