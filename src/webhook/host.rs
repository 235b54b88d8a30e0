//! What the deliveries need of their node.

use dfs_client::notification::{Subscription, SubscriptionChange, Webhook};
use dfs_client::{Client, Result};
use futures::future::BoxFuture;

/// The node in whose process the deliveries run. `cmd` implements it.
pub trait Host: Send + Sync + 'static {
    /// Returns the subscriptions that this node has to serve.
    ///
    /// # Errors
    /// They cannot be read.
    fn subscriptions(&self) -> Result<Vec<Subscription>>;

    /// Returns the webhook with this name, if it still exists.
    fn webhook(&self, name: &str) -> Option<Webhook>;

    /// Has the root group apply a change. Fails with `conflict` if its epoch is outdated.
    fn change(&self, change: SubscriptionChange) -> BoxFuture<'_, Result<()>>;

    /// Returns the node's own client. It only looks whether a bucket still exists.
    fn own_client(&self) -> BoxFuture<'_, Result<Client>>;

    /// Returns a client that reads a subscription's bucket with the rights of its author.
    fn client<'a>(&'a self, subscription: &'a Subscription) -> BoxFuture<'a, Result<Client>>;
}
