//! Computes the MD5 of concurrent uploads together, for the ETags of S3.
//!
//! The blocks of one message depend on each other, but SIMD can hash several messages at once
//! (multi-buffer hashing, as in Intel's ISA-L). With AVX2, eight take 1.4 times as long as one.
//!
//! An upload keeps each chunk in memory until it is stored, so the chunk waits up to that long for
//! others. A batch starts once it has every upload or is full, or else when an upload needs its result.
//! That upload then waits for about 2 ms a MiB. There is no timer.

use bytes::Bytes;
use dfs_env::Env;
use md5_many::{Md5Many, Md5State};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// Up to this many bytes are hashed inline, because a hop to the blocking pool would cost as much.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// The most bytes of one message in a batch, so that a chunk that arrives later soon joins the others.
/// They take about 9 ms.
const JOB_BYTES_MAX: usize = 4 << 20;

/// The messages that are being hashed.
#[derive(Debug, Default)]
pub(crate) struct Md5Batcher {
    messages: Mutex<Messages>,
    /// Notified after each batch.
    advanced: Notify,
}

#[derive(Debug, Default)]
struct Messages {
    by_id: BTreeMap<u64, Message>,
    next_id: u64,
}

#[derive(Debug, Default)]
struct Message {
    /// The state after `hashed_bytes`.
    state: Md5State,
    hashed_bytes: u64,
    /// Includes the bytes in `queued` and in a batch.
    total_bytes: u64,
    /// No element is empty.
    queued: VecDeque<Bytes>,
    is_in_batch: bool,
}

/// The part of a batch that belongs to one message.
struct Job {
    id: u64,
    state: Md5State,
    bytes: Bytes,
}

/// Hashes one message. Dropping it frees the bytes that are still queued.
pub(crate) struct Md5Hasher {
    batcher: Arc<Md5Batcher>,
    env: Env,
    id: u64,
}

impl Md5Batcher {
    /// Starts a message.
    pub(crate) fn hasher(self: &Arc<Self>, env: &Env) -> Md5Hasher {
        let mut messages = self.messages.lock();
        let id = messages.next_id;
        messages.next_id += 1;
        messages.by_id.insert(id, Message::default());
        Md5Hasher {
            batcher: self.clone(),
            env: env.clone(),
            id,
        }
    }

    /// Starts the batch that [`Messages::take_batch`] returns, if any.
    fn start_batch(self: &Arc<Self>, env: &Env, needed: Option<u64>) {
        let width = Md5Many::new().lanes();
        let mut batch = self.messages.lock().take_batch(width, needed);
        if batch.is_empty() {
            return;
        }
        let this = self.clone();
        let next_env = env.clone();
        env.spawn.blocking(Box::new(move || {
            hash_batch(&mut batch, width);
            this.messages.lock().end_batch(batch);
            this.advanced.notify_waiters();
            this.start_batch(&next_env, None);
        }));
    }
}

impl Messages {
    /// Takes equally many bytes of up to `width` messages. Takes nothing unless the batch has the
    /// `needed` message, is full, or has all messages.
    fn take_batch(&mut self, width: usize, needed: Option<u64>) -> Vec<Job> {
        let next_len = |id| {
            let message = &self.by_id[&id];
            let next = message.queued.front().filter(|_| !message.is_in_batch)?;
            Some((id, next.len()))
        };
        if needed.is_some_and(|id| next_len(id).is_none()) {
            return Vec::new();
        }
        let others = self.by_id.keys().copied().filter(|id| Some(*id) != needed);
        let ready = needed.into_iter().chain(others).filter_map(next_len);
        let (ids, lens): (Vec<_>, Vec<_>) = ready.take(width).unzip();
        if needed.is_none() && ids.len() < width.min(self.by_id.len()) {
            return Vec::new();
        }
        let len = lens.into_iter().fold(JOB_BYTES_MAX, usize::min);
        let take = |id| {
            let message = self.get(id);
            message.is_in_batch = true;
            let bytes = message.queued[0].split_to(len);
            message.queued.pop_front_if(|rest| rest.is_empty());
            let state = message.state;
            Job { id, state, bytes }
        };
        ids.into_iter().map(take).collect()
    }

    fn end_batch(&mut self, batch: Vec<Job>) {
        for job in batch {
            // Its upload may have been cancelled.
            if let Some(message) = self.by_id.get_mut(&job.id) {
                message.state = job.state;
                message.hashed_bytes += job.bytes.len() as u64;
                message.is_in_batch = false;
            }
        }
    }

    fn get(&mut self, id: u64) -> &mut Message {
        self.by_id.get_mut(&id).expect("its hasher exists")
    }
}

impl Md5Hasher {
    /// Appends `bytes` to the message at once. Await the result as late as possible: it completes once
    /// they are hashed and no longer held.
    pub(crate) fn update(&self, bytes: Bytes) -> impl Future<Output = ()> + Send + '_ {
        let mut messages = self.batcher.messages.lock();
        let message = messages.get(self.id);
        let has_backlog = message.hashed_bytes < message.total_bytes;
        message.total_bytes += bytes.len() as u64;
        let end = message.total_bytes;
        if !has_backlog && bytes.len() <= INLINE_BYTES_MAX {
            let mut state = message.state;
            drop(messages);
            state.update(&bytes);
            let id = self.id;
            (self.batcher.messages.lock()).end_batch(vec![Job { id, state, bytes }]);
        } else if !bytes.is_empty() {
            message.queued.push_back(bytes);
            drop(messages);
            self.batcher.start_batch(&self.env, None);
        }
        self.hash_up_to(end)
    }

    /// Returns the digest. Every update must have completed.
    pub(crate) fn digest(&self) -> [u8; 16] {
        let mut messages = self.batcher.messages.lock();
        let message = messages.get(self.id);
        assert_eq!(message.hashed_bytes, message.total_bytes);
        message.state.finalize()
    }

    async fn hash_up_to(&self, end: u64) {
        loop {
            let advanced = self.batcher.advanced.notified();
            if self.batcher.messages.lock().get(self.id).hashed_bytes >= end {
                return;
            }
            self.batcher.start_batch(&self.env, Some(self.id));
            advanced.await;
        }
    }
}

impl Drop for Md5Hasher {
    fn drop(&mut self) {
        self.batcher.messages.lock().by_id.remove(&self.id);
    }
}

/// Adds the bytes of each job to its state. A batch is padded to the full `width`, because the library
/// can otherwise take longer than for one message after the other (`findings/md5-many-partial-batch.sh`).
fn hash_batch(batch: &mut [Job], width: usize) {
    if let [only] = batch {
        return only.state.update(&only.bytes);
    }
    let padded = || batch.iter().cycle().take(width);
    let mut states = Vec::from_iter(padded().map(|job| job.state));
    let inputs = Vec::from_iter(padded().map(|job| &job.bytes[..]));
    Md5Many::new().update_many(&mut states, &inputs);
    for (job, state) in batch.iter_mut().zip(states) {
        job.state = state;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::bytes;
    use futures::future::join_all;
    use proptest::prelude::*;

    fn messages(queues: &[&[usize]]) -> Messages {
        let message = |lens: &&[usize]| Message {
            queued: lens.iter().map(|len| vec![0; *len].into()).collect(),
            ..Message::default()
        };
        Messages {
            by_id: (0..).zip(queues.iter().map(message)).collect(),
            next_id: queues.len() as u64,
        }
    }

    fn shape(batch: Vec<Job>) -> Vec<(u64, usize)> {
        batch.iter().map(|it| (it.id, it.bytes.len())).collect()
    }

    #[test]
    fn a_batch_waits_until_it_is_full_or_needed() {
        let mut all = messages(&[&[9], &[], &[5, 7], &[3]]);
        assert_eq!(shape(all.take_batch(4, None)), []);
        assert_eq!(shape(all.take_batch(4, Some(1))), []);
        assert_eq!(shape(all.take_batch(4, Some(2))), [(2, 3), (0, 3), (3, 3)]);
        assert_eq!(shape(all.take_batch(4, Some(2))), [], "it is in a batch");

        let mut all = messages(&[&[9], &[], &[5], &[3]]);
        assert_eq!(shape(all.take_batch(2, None)), [(0, 5), (2, 5)]);
        assert_eq!(shape(messages(&[&[9]]).take_batch(4, None)), [(0, 9)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Each message has pieces, which it awaits at once or at its end. Some are dropped unfinished.
        #[test]
        fn each_message_gets_its_own_digest(
            plans in prop::collection::vec((
                prop::collection::vec(
                    (prop_oneof![0..130usize, INLINE_BYTES_MAX..2 * INLINE_BYTES_MAX], any::<bool>()),
                    0..4,
                ),
                prop::bool::weighted(0.2),
            ), 1..20),
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let env = dfs_env::real::env(runtime.handle().clone());
            let batcher = Arc::<Md5Batcher>::default();
            let hash = async |((pieces, is_dropped), seed): ((Vec<(usize, bool)>, bool), u64)| {
                let hasher = batcher.hasher(&env);
                let len: usize = pieces.iter().map(|(len, _)| len).sum();
                let mut rest = Bytes::from(bytes(len as u64, seed));
                let expected = md5_many::md5(&rest);
                let mut later = Vec::new();
                for (len, awaits) in pieces {
                    let update = hasher.update(rest.split_to(len));
                    tokio::task::yield_now().await;
                    if awaits { update.await } else { later.push(update) }
                }
                if !is_dropped {
                    join_all(later).await;
                    assert_eq!(hasher.digest(), expected);
                }
            };
            runtime.block_on(join_all(plans.into_iter().zip(0..).map(hash)));
            prop_assert!(batcher.messages.lock().by_id.is_empty());
        }
    }
}
