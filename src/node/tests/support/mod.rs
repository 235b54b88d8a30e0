//! What the node's tests share: a client script, its client, and a dump of the tree.

pub(crate) mod ops;
pub(crate) mod peers;
pub(super) mod script;
pub(super) mod script_client;
pub(super) mod tree_dump;
pub(super) mod user;
