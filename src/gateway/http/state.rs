//! What all handlers share.

use dfs_client::limits::MIB;
use dfs_gateway_server::Gateway;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The bytes of large JSON bodies that a node processes at a time: four of the largest.
const JSON_BUDGET_BYTES: usize = 64 * MIB as usize;

/// The state of the router. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) gateway: Gateway,
    /// One permit for each byte of a large JSON body.
    pub(crate) json_budget: Arc<Semaphore>,
}

impl Api {
    pub(crate) fn new(gateway: Gateway) -> Api {
        Api {
            gateway,
            json_budget: Arc::new(Semaphore::new(JSON_BUDGET_BYTES)),
        }
    }
}
