//! Posts events to a webhook, one in each request. Different keys go in parallel (invariant 2).

use bytes::Bytes;
use dfs_client::notification::Webhook;
use dfs_client::types::Timestamp;
use dfs_web::HttpClient;
use futures::future::join_all;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use prometheus_client::metrics::counter::Counter;
use std::collections::VecDeque;

/// The requests in flight for one subscription.
const QUEUES: usize = 16;

/// Events that may be sent together. Those of one key are in the same queue.
#[derive(Default)]
pub(crate) struct Batch([VecDeque<(Timestamp, Bytes)>; QUEUES]);

impl Batch {
    pub(crate) fn push(&mut self, key: &str, time: Timestamp, body: String) {
        let queue = xxhash_rust::xxh3::xxh3_64(key.as_bytes()) % QUEUES as u64;
        self.0[queue as usize].push_back((time, body.into()));
    }

    /// Returns the time of the oldest event that is left; `None`: there is none.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.0
            .iter()
            .filter_map(|queue| Some(queue.front()?.0))
            .min()
    }
}

pub(crate) struct Sender {
    pub(crate) http: HttpClient,
    pub(crate) delivered: Counter,
    pub(crate) failed: Counter,
}

impl Sender {
    /// Sends each queue up to its first failure, and removes what was accepted. The error has no secret.
    pub(crate) async fn send(&self, webhook: &Webhook, batch: &mut Batch) -> Result<(), String> {
        let queues = batch.0.iter_mut().filter(|queue| !queue.is_empty());
        let sent = join_all(queues.map(|queue| self.send_queue(webhook, queue))).await;
        sent.into_iter().collect()
    }

    async fn send_queue(
        &self,
        webhook: &Webhook,
        queue: &mut VecDeque<(Timestamp, Bytes)>,
    ) -> Result<(), String> {
        while let Some((_, body)) = queue.front() {
            if let Err(why) = self.post(webhook, body.clone()).await {
                self.failed.inc();
                return Err(why);
            }
            self.delivered.inc();
            queue.pop_front();
        }
        Ok(())
    }

    async fn post(&self, webhook: &Webhook, body: Bytes) -> Result<(), String> {
        let mut request =
            Request::post(webhook.url.expose()).header(CONTENT_TYPE, "application/json");
        if let Some(token) = &webhook.token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        let request = request
            .body(body)
            .map_err(|_| "its URL or token is not valid")?;
        let response = self
            .http
            .send(request)
            .await
            .map_err(|error| error.message)?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => Err(format!(
                "it responds with {status}, and redirects are not followed"
            )),
            status => Err(format!("it responds with {status}")),
        }
    }
}
