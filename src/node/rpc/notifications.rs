//! Handles the requests about webhooks, and reads the subscriptions of buckets from the root leader.

use crate::node::Node;
use dfs_core::error::{Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::FileId;
use dfs_proto::notification::{Subscription, Webhook, WebhookInfo, Webhooks};
use dfs_proto::{AdminResponse, call};
use dfs_root::RootCommand;

/// The longest name of a webhook, in bytes.
const NAME_BYTES_MAX: usize = 64;

impl Node {
    /// Returns the webhooks of this node's view.
    pub(crate) fn webhooks(&self) -> Vec<Webhook> {
        let Webhooks(all) = self
            .cluster
            .view()
            .cluster
            .extensions
            .get()
            .unwrap_or_default();
        all
    }

    pub(super) async fn set_webhook(&self, webhook: Box<Webhook>) -> Result<AdminResponse> {
        let name = &webhook.name;
        let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"_-".contains(&it);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
            let why = format!(
                "the name of a webhook has 1 to {NAME_BYTES_MAX} letters, digits, `_` and `-`"
            );
            return Err(Error::usage(why));
        }
        dfs_web::parse_url(webhook.url.expose())?;
        let is_header =
            |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_graphic());
        if !webhook
            .token
            .as_ref()
            .is_none_or(|it| is_header(it.expose()))
        {
            let error = Error::usage("a bearer token is one word of ASCII characters");
            return Err(error.hint("give a file that contains only the token"));
        }
        let done = format!(
            "buckets can send events to {} as {}, {} a bearer token",
            webhook.origin(),
            Webhook::arn(name),
            webhook.token.as_ref().map_or("without", |_| "with")
        );
        self.change_and_say(RootCommand::SetWebhook(webhook), done)
            .await
    }

    pub(super) async fn list_webhooks(&self) -> Result<AdminResponse> {
        self.cluster.catch_up_with_root().await?;
        let mut subscriptions = self.subscriptions(None).await?;
        let describe = |webhook: Webhook| WebhookInfo {
            origin: webhook.origin().to_owned(),
            subscriptions: subscriptions
                .extract_if(.., |it| it.key.webhook == webhook.name)
                .collect(),
            name: webhook.name,
        };
        Ok(AdminResponse::Webhooks(
            self.webhooks().into_iter().map(describe).collect(),
        ))
    }

    /// Returns the subscriptions of one bucket; `None`: those of all, without their rules. They have no
    /// cursors.
    pub(crate) async fn subscriptions(&self, bucket: Option<FileId>) -> Result<Vec<Subscription>> {
        if self.replicas.leading_root().is_some() {
            return self.subscriptions_as_leader(bucket).await;
        }
        (self
            .cluster
            .call_root_leader(call::Subscriptions(bucket), REQUEST_TIMEOUT))
        .await
    }

    /// Implements [`Node::subscriptions`] on the root leader.
    pub(super) async fn subscriptions_as_leader(
        &self,
        bucket: Option<FileId>,
    ) -> Result<Vec<Subscription>> {
        let root = self.replicas.ensure_root_leader()?;
        root.raft.read_barrier().await?;
        let mut all = root.read(|view| dfs_root::subscriptions(view, bucket))?;
        for subscription in &mut all {
            subscription.progress.cursor.clear();
            subscription.rules.retain(|_| bucket.is_some());
        }
        Ok(all)
    }
}
