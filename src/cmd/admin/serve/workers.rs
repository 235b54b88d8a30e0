//! Runs the background work of `dfs serve` that is a client of the cluster: converting cold files, and
//! delivering the events of buckets.

use super::local_client::LocalClient;
use dfs_client::{Client, ColdConverter, ColdDir, ConverterHost, RequestContext};
use dfs_core::config::Congestion;
use dfs_core::config::cluster::Setting;
use dfs_core::error::Result;
use dfs_node::NodeHandle;
use dfs_proto::notification::{Subscription, SubscriptionChange, Webhook};
use dfs_webhook::Dispatcher;
use futures::future::{BoxFuture, join};
use std::sync::Arc;

/// Works until the future is dropped.
pub(super) fn run(node: &Arc<NodeHandle>, congestion: Congestion) -> BoxFuture<'static, ((), ())> {
    let host = LocalClient::new(node.clone(), congestion);
    let converter = ColdConverter::new(node.env(), host.clone());
    let dispatcher = Dispatcher::new(node.env(), host);
    // Weak, because both hold the node.
    let observed = (Arc::downgrade(&converter), Arc::downgrade(&dispatcher));
    node.add_metrics(move |registry, _| {
        if let (Some(converter), Some(dispatcher)) = (observed.0.upgrade(), observed.1.upgrade()) {
            converter.register(registry);
            dispatcher.register(registry);
        }
    });
    Box::pin(join(
        converter.run(node.runner()),
        dispatcher.run(node.runner()),
    ))
}

impl ConverterHost for LocalClient {
    fn cold_dirs(&self) -> Vec<ColdDir> {
        self.node.cold_dirs()
    }

    fn setting(&self, setting: Setting) -> u64 {
        self.node.setting(setting)
    }

    fn client(&self) -> BoxFuture<'_, Result<Client>> {
        Box::pin(self.get())
    }
}

impl dfs_webhook::Host for LocalClient {
    fn subscriptions(&self) -> Result<Vec<Subscription>> {
        self.node.subscriptions_to_deliver()
    }

    fn webhook(&self, name: &str) -> Option<Webhook> {
        self.node.webhooks().into_iter().find(|it| it.name == name)
    }

    fn change(&self, change: SubscriptionChange) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.node.change_subscriptions(change))
    }

    fn own_client(&self) -> BoxFuture<'_, Result<Client>> {
        Box::pin(async { Ok(self.get().await?.clone()) })
    }

    fn client<'a>(&'a self, subscription: &'a Subscription) -> BoxFuture<'a, Result<Client>> {
        Box::pin(async move {
            let (reference, caller) = self.node.author_of(subscription).await?;
            let client = self.get().await?.with_access_key(&reference, &caller);
            Ok(client.with_context(RequestContext {
                facts: Some(subscription.facts.clone()),
                ..client.context()
            }))
        })
    }
}
