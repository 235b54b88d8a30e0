//! What the conversion of cold files needs of the node in whose process it runs.

use crate::client::Client;
use dfs_core::config::cluster::Setting;
use dfs_core::error::Result;
use dfs_proto::ColdDir;
use futures::future::BoxFuture;

/// The node that runs a [`ColdConverter`](crate::ColdConverter).
pub trait ConverterHost: Send + Sync {
    /// Returns the directories of the shards that the node leads. Reads only memory.
    fn cold_dirs(&self) -> Vec<ColdDir>;

    /// Returns the value of a setting of the cluster.
    fn setting(&self, setting: Setting) -> u64;

    /// Returns a client with the node's rights. It is always the same one, and each call gives it the
    /// node's newest certificate.
    fn client(&self) -> BoxFuture<'_, Result<Client>>;
}
