//! What all handlers share.

use dfs_gateway_server::Gateway;

/// The state of the router. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) gateway: Gateway,
}
