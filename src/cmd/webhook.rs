//! `dfs webhook`: manages the URLs to which buckets may send their events.

use crate::admin::node::show_done;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::secret::read_secret;
use dfs_client::admin;
use dfs_core::error::Error;
use dfs_core::types::SecretKey;
use dfs_json::Time;
use dfs_json::admin::WebhookJson;
use dfs_proto::notification::{Progress, Webhook, WebhookInfo};
use std::path::PathBuf;

const SET_EXAMPLES: &str = "\
# Let buckets send events to arn:dfs:sqs::indexer:webhook
dfs webhook set indexer https://example.com/events --token-file indexer.token";

const LS_EXAMPLES: &str = "\
# Show whether any events wait
dfs webhook ls";

const RM_EXAMPLES: &str = "\
# Remove the webhook indexer
dfs webhook rm indexer";

/// Manage the webhooks to which buckets may send events
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Add a webhook, or replace its URL and token
    ///
    /// The owner of any bucket can then name it in PutBucketNotificationConfiguration. Events that wait go
    /// to the new URL.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Name of the webhook
        name: String,
        /// Gets a POST with JSON for each event. Every node must be able to reach it
        url: String,
        /// Read a bearer token for those requests from this file; `-` is standard input
        #[arg(long, value_name = "FILE", value_parser = paths::local())]
        token_file: Option<PathBuf>,
    },
    /// List the webhooks, and the state of each bucket's events
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Remove a webhook, the rules that name it, and the events that wait for it
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Name of the webhook
        name: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let done = match args.verb {
        Verb::Ls => return list(&client.admin().call(admin::Webhooks).await?, cx),
        Verb::Set {
            name,
            url,
            token_file,
        } => {
            let mut webhook = Webhook {
                name,
                url: SecretKey::new(&url),
                token: None,
            };
            if let Some(file) = token_file {
                webhook.token = Some(SecretKey::new(&read_secret(cx, &file).await?));
            }
            client
                .admin()
                .call(admin::SetWebhook(Box::new(webhook)))
                .await?
        }
        Verb::Rm { name, confirm } => {
            let all = client.admin().call(admin::Webhooks).await?;
            let found = all.iter().find(|it| it.name == name).ok_or_else(|| {
                Error::not_found(format!("there is no webhook {name}"))
                    .hint("`dfs webhook ls` lists them")
            })?;
            let buckets = found.subscriptions.len();
            let action = format!("remove webhook {name} (buckets that send to it: {buckets})");
            if !confirm.allow(cx, &action).await? {
                return Ok(());
            }
            client.admin().call(admin::RemoveWebhook(name)).await?
        }
    };
    show_done(cx, &done)
}

fn list(all: &[WebhookInfo], cx: &Context) -> Outcome {
    if cx.json() {
        return cx.out.json(&Vec::from_iter(all.iter().map(WebhookJson)));
    }
    let mut table = Table::new(&["WEBHOOK", "SERVER", "BUCKET", "STATE"]);
    for webhook in all {
        let mut row = |bucket, state| {
            table.row(vec![
                Webhook::arn(&webhook.name),
                webhook.origin.clone(),
                bucket,
                state,
            ])
        };
        if webhook.subscriptions.is_empty() {
            row("-".into(), "unused".into());
        }
        for it in &webhook.subscriptions {
            row(it.path.to_string(), state(&it.progress));
        }
    }
    cx.out.text(table)
}

fn state(progress: &Progress) -> String {
    let parts = [
        progress
            .waiting_since
            .map(|it| format!("delivering the events of {}", Time::exact(it))),
        progress.failure.clone(),
        progress
            .last_gap
            .map(|it| format!("missed events before {}", Time::exact(it))),
    ];
    let text = Vec::from_iter(parts.into_iter().flatten()).join("; ");
    if text.is_empty() {
        "up to date".into()
    } else {
        text
    }
}
