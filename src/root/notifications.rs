//! Pure: applies the root group's commands about webhooks and subscriptions. Webhooks are in the cluster
//! view. Subscriptions are not, because each delivery saves its cursor about once a second.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{
    DEFINITION_BYTES_MAX, SUBSCRIPTIONS_MAX, USER_SUBSCRIPTIONS_MAX, WEBHOOKS_MAX,
};
use crate::read::{get_record, scan_prefix};
use crate::records::{SUBSCRIPTIONS, encoded, key};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::FileId;
use dfs_proto::notification::{
    Subscription, SubscriptionChange, SubscriptionKey, Webhook, Webhooks,
};
use dfs_store::KeyspaceRead;

const DONE: CommandResult = Ok(Ok(RootOutput::Nothing));

/// Returns the subscriptions of one bucket, or of all.
pub fn subscriptions(view: &dyn KeyspaceRead, bucket: Option<FileId>) -> Result<Vec<Subscription>> {
    match bucket {
        Some(bucket) => scan_prefix(view, &key(SUBSCRIPTIONS, bucket.0)),
        None => scan_prefix(view, &[SUBSCRIPTIONS]),
    }
}

/// Returns the key and the author of each subscription. Decoding all rules too would stall the group.
fn authors(view: &dyn KeyspaceRead) -> Result<Vec<(SubscriptionKey, String)>> {
    let mut found = Vec::new();
    view.scan(
        &[SUBSCRIPTIONS],
        Some(&[SUBSCRIPTIONS + 1]),
        &mut |_, bytes| {
            found.push(codec::decode_start(bytes)?.0);
            Ok(true)
        },
    )?;
    Ok(found)
}

impl RootBatch<'_> {
    pub(crate) fn set_webhook(&mut self, new: Webhook) -> CommandResult {
        if codec::encode(&new).len() > DEFINITION_BYTES_MAX {
            let why =
                format!("a webhook's URL and token have at most {DEFINITION_BYTES_MAX} bytes");
            return reject(Code::Usage, why, "shorten them");
        }
        let mut all = self.webhooks();
        all.retain(|old| old.name != new.name);
        if all.len() >= WEBHOOKS_MAX {
            let why = format!("there are {WEBHOOKS_MAX} webhooks already");
            return reject(Code::Conflict, why, "remove one with `dfs webhook rm`");
        }
        all.insert(all.partition_point(|old| old.name < new.name), new);
        self.store_webhooks(all)
    }

    pub(crate) fn remove_webhook(&mut self, name: &str) -> CommandResult {
        for (old, _) in authors(self.view)? {
            if old.webhook == name {
                self.put(key_of(&old), None);
            }
        }
        let mut all = self.webhooks();
        all.retain(|old| old.name != name);
        self.store_webhooks(all)
    }

    pub(crate) fn change_subscriptions(&mut self, change: SubscriptionChange) -> CommandResult {
        use SubscriptionChange as C;
        let (key, epoch) = match change {
            C::Configure {
                bucket,
                subscriptions,
            } => return self.configure(bucket, subscriptions),
            C::Claim { ref key, epoch, .. }
            | C::Save { ref key, epoch, .. }
            | C::End { ref key, epoch } => (key_of(key), epoch),
        };
        let found = get_record::<Subscription>(self.view, &key)?;
        let Some(mut found) = found.filter(|it| it.epoch == epoch) else {
            let why = "the subscription has changed, or another node delivers its events";
            return reject(Code::Conflict, why, "read it again");
        };
        match change {
            C::Claim { next, .. } => found.epoch = next.max(epoch.saturating_add(1)),
            C::Save { progress, .. } => found.progress = progress,
            C::Configure { .. } | C::End { .. } => {
                self.put(key, None);
                return DONE;
            }
        }
        self.put(key, encoded(&found));
        DONE
    }

    fn configure(&mut self, bucket: FileId, wanted: Vec<Subscription>) -> CommandResult {
        let own = subscriptions(self.view, Some(bucket))?;
        let mut others = authors(self.view)?;
        others.retain(|(key, _)| key.bucket != bucket);
        let count = wanted.len();
        let hint = "remove the notifications of another bucket";
        if others.len() + count > SUBSCRIPTIONS_MAX {
            let why = format!("buckets have {SUBSCRIPTIONS_MAX} subscriptions already");
            return reject(Code::Conflict, why, hint);
        }
        let webhooks = self.webhooks();
        for old in own
            .iter()
            .filter(|old| wanted.iter().all(|new| new.key != old.key))
        {
            self.put(key_of(&old.key), None);
        }
        for mut new in wanted {
            if webhooks.iter().all(|it| it.name != new.key.webhook) {
                let why = format!("there is no webhook {}", new.key.webhook);
                let hint = "an administrator adds one with `dfs webhook set`";
                return reject(Code::Usage, why, hint);
            }
            let of_author = others.iter().filter(|(_, it)| *it == new.author).count();
            if !new.is_admin && of_author + count > USER_SUBSCRIPTIONS_MAX {
                let why = format!("a user has at most {USER_SUBSCRIPTIONS_MAX} subscriptions");
                return reject(Code::Conflict, why, hint);
            }
            if let Some(old) = own.iter().find(|old| old.key == new.key) {
                new.epoch = new.epoch.max(old.epoch.saturating_add(1));
                if old.path == new.path {
                    new.progress = old.progress.clone();
                }
            }
            self.put(key_of(&new.key), encoded(&new));
        }
        DONE
    }

    fn webhooks(&self) -> Vec<Webhook> {
        let Webhooks(all) = self.cluster.extensions.get().unwrap_or_default();
        all
    }

    fn store_webhooks(&mut self, all: Vec<Webhook>) -> CommandResult {
        self.cluster.extensions.set_or_remove(&Webhooks(all));
        self.cluster.view += 1;
        DONE
    }
}

fn key_of(subscription: &SubscriptionKey) -> Bytes {
    let bucket = key(SUBSCRIPTIONS, subscription.bucket.0);
    [&bucket[..], subscription.webhook.as_bytes()]
        .concat()
        .into()
}
