//! The delivery of one subscription: watches the bucket as the author of the rules, sends the events that
//! they select, and saves the cursor. The changelog is the only queue, so a dead webhook costs no memory
//! and slows no writer.

use crate::host::Host;
use crate::sender::{Batch, Sender};
use dfs_client::notification::{Progress, Subscription, SubscriptionChange};
use dfs_client::types::{ReadLevel, Timestamp, WallTime};
use dfs_client::{Client, Code, Cursor, EntryInfo, Env, Error, Result, Watch, WatchOptions};
use dfs_gateway_s3::events::{Event, Sequencer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The most changes that are held at a time. The cursor advances between batches.
const BATCH_CHANGES_MAX: usize = 256;
/// A failover repeats the events of about this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// An idle cursor is saved too, well within the 15 minutes for which a merged shard is kept.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failure doubles between these bounds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// A failure is reported once the pause has grown to this, which is after about 3 s.
const REPORTED_FROM_DELAY: Duration = Duration::from_secs(3);

pub(crate) struct Delivery {
    env: Env,
    host: Arc<dyn Host>,
    sender: Sender,
    /// Its progress is the one that was saved last.
    subscription: Subscription,
    progress: Progress,
    saved_at: Instant,
    sequencer: Sequencer,
    retry_delay: Duration,
}

impl Delivery {
    pub(crate) fn new(
        env: Env,
        host: Arc<dyn Host>,
        sender: Sender,
        subscription: Subscription,
    ) -> Delivery {
        Delivery {
            env,
            host,
            sender,
            progress: subscription.progress.clone(),
            saved_at: Instant::now(),
            sequencer: Sequencer {
                epoch: subscription.epoch,
                count: 0,
            },
            subscription,
            retry_delay: RETRY_DELAY_MIN,
        }
    }

    /// Runs until the bucket is gone. The dispatcher drops it once its epoch is outdated.
    pub(crate) async fn run(mut self) {
        while let Err(error) = self.follow_bucket().await {
            // Its author may be gone, and no user can remove the rules of a missing bucket.
            if self.has_bucket().await == Ok(false) && self.end().await.is_ok() {
                return;
            }
            self.pause_after(format!("cannot read the changes: {}", error.message))
                .await;
        }
    }

    async fn follow_bucket(&mut self) -> Result<()> {
        let client = self.host.client(&self.subscription).await?;
        let mut watch = self
            .watch(&client, Some(Cursor::parse(&self.progress.cursor)?))
            .await;
        loop {
            let end = match watch {
                Ok(watch) => self.follow(watch).await,
                Err(error) => error,
            };
            if !matches!(end.code, Code::HistoryGone | Code::NotFound) {
                return Err(end);
            }
            // The new watch starts first, so that the receiver's listing leaves nothing out.
            watch = self.watch(&client, None).await;
            let exists = self.has_bucket().await?;
            if let (true, Err(error)) = (exists, &watch) {
                return Err(error.clone());
            }
            let now = self.env.clock.wall();
            self.deliver(vec![Event::resync(String::new(), now.into())])
                .await;
            if !exists {
                return self.end().await;
            }
            tracing::warn!(bucket = %self.subscription.path, webhook = self.subscription.key.webhook, cause = end.message, "a webhook has missed events");
            self.progress.last_gap = Some(now);
        }
    }

    /// Returns why the watch has ended, after all its events were delivered.
    async fn follow(&mut self, mut watch: Watch) -> Error {
        let mut save_interval = SAVE_INTERVAL;
        loop {
            self.progress.cursor = watch.cursor().to_string();
            let mut first = timeout_at(self.saved_at + save_interval, watch.next())
                .await
                .ok();
            if first.is_none() {
                self.progress.cursor = watch.cursor().to_string();
                self.progress.waiting_since = None;
                self.progress.failure = None;
                self.retry_delay = RETRY_DELAY_MIN;
                let is_saved = self.save().await;
                save_interval = if is_saved {
                    IDLE_SAVE_INTERVAL
                } else {
                    SAVE_INTERVAL
                };
                continue;
            }
            let mut events = Vec::new();
            let mut end = None;
            for _ in 0..BATCH_CHANGES_MAX {
                match first.take().or_else(|| watch.try_next().transpose()) {
                    Some(Ok(change)) => {
                        events.extend(Event::all_of(&self.subscription.path, &change))
                    }
                    Some(Err(error)) => {
                        end = Some(error);
                        break;
                    }
                    None => break,
                }
            }
            let newest = events.last().map(|event| wall_time(event.time));
            self.deliver(events).await;
            self.progress.cursor = watch.cursor().to_string();
            if let Some(error) = end {
                return error;
            }
            save_interval = SAVE_INTERVAL;
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                // Later changes may wait, and are at most this old.
                self.progress.waiting_since = newest;
                self.save().await;
            }
        }
    }

    /// Returns once the webhook has accepted all events that the rules select.
    async fn deliver(&mut self, events: Vec<Event>) {
        let mut batch = Batch::default();
        for event in events {
            let Subscription { rules, path, .. } = &self.subscription;
            let Some(rule) = rules.iter().find(|rule| event.matches(rule)) else {
                continue;
            };
            let body = event.for_webhook(path, &rule.id, &self.sequencer.advance());
            if event.is_resync() {
                self.send(&mut batch).await;
            }
            batch.push(&event.key, event.time, body);
            if event.is_resync() {
                self.send(&mut batch).await;
            }
        }
        self.send(&mut batch).await;
    }

    async fn send(&mut self, batch: &mut Batch) {
        while batch.oldest().is_some() {
            let sent = match self.host.webhook(&self.subscription.key.webhook) {
                Some(webhook) => self.sender.send(&webhook, batch).await,
                None => Err("this node does not know the webhook yet".to_owned()),
            };
            if let Err(why) = sent {
                self.progress.waiting_since = batch.oldest().map(wall_time);
                self.pause_after(why).await;
            } else {
                self.progress.failure = None;
                self.retry_delay = RETRY_DELAY_MIN;
            }
        }
    }

    async fn pause_after(&mut self, why: String) {
        let waited_ms = self
            .progress
            .waiting_since
            .map_or(0, |it| self.env.clock.wall().0 - it.0);
        if self.retry_delay >= REPORTED_FROM_DELAY
            || waited_ms >= REPORTED_FROM_DELAY.as_millis() as i64
        {
            if self.progress.failure.is_none() {
                tracing::warn!(bucket = %self.subscription.path, webhook = self.subscription.key.webhook, cause = why, "cannot deliver events");
            }
            self.progress.failure = Some(why);
            self.save().await;
        }
        sleep(self.retry_delay).await;
        self.retry_delay = RETRY_DELAY_MAX.min(2 * self.retry_delay);
    }

    /// Returns whether the root group has the present progress. If not, a failover only repeats more.
    async fn save(&mut self) -> bool {
        self.saved_at = Instant::now();
        if self.progress == self.subscription.progress {
            return true;
        }
        let change = SubscriptionChange::Save {
            key: self.subscription.key.clone(),
            epoch: self.subscription.epoch,
            progress: self.progress.clone(),
        };
        let is_saved = self.host.change(change).await.is_ok();
        if is_saved {
            self.subscription.progress = self.progress.clone();
        }
        is_saved
    }

    async fn watch(&self, client: &Client, from: Option<Cursor>) -> Result<Watch> {
        let options = WatchOptions {
            from,
            recursive: true,
        };
        client.fs().watch(&self.subscription.path, options).await
    }

    async fn end(&self) -> Result<()> {
        let Subscription { key, epoch, .. } = self.subscription.clone();
        let change = SubscriptionChange::End { key, epoch };
        // Log first: the dispatcher may drop this task as soon as the change is applied.
        tracing::warn!(bucket = %self.subscription.path, webhook = self.subscription.key.webhook, "a renamed or removed bucket loses its notification rules; set them again if it is still in use");
        self.host.change(change).await
    }

    /// Returns whether the path still leads to the directory that has subscribed.
    async fn has_bucket(&self) -> Result<bool> {
        let client = self.host.own_client().await?;
        match client
            .fs()
            .stat(&self.subscription.path, ReadLevel::Linearizable)
            .await
        {
            Ok(EntryInfo::Dir(dir)) => Ok(dir.attrs.id == self.subscription.key.bucket),
            Err(error) if error.code != Code::NotFound => Err(error),
            _ => Ok(false),
        }
    }
}

fn wall_time(time: Timestamp) -> WallTime {
    WallTime(time.seconds().saturating_mul(1_000))
}
