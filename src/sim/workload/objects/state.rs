//! What the clients of the object workload share: the histories of the buckets, all contents, and
//! the multipart uploads that wait for a client to continue them.

use crate::checker::EVENTS_MAX;
use crate::checker::bucket::{Key, KeyEvent, KeyOp, Reply, is_below};
use crate::checker::history::{ContentId, Outcome};
use bytes::Bytes;
use dfs_client::{CallerInfo, MultipartRef};
use dfs_core::types::{ETag, S3Checksum};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The directory of all buckets.
pub const BUCKET_DIR: &str = "/s3";
/// All keys, in byte order. That differs from the order of names in `/` and in `a`.
pub const KEYS: [Key; 8] = ["a", "a-b", "a/", "a/b", "a/b.c", "a/b/", "a/b/c", "b/c"];
/// A bucket is retired after this many events, or with this many changes of unknown outcome. The
/// rest of a history is for the steps in flight and the final reads.
const EVENTS_PER_BUCKET: usize = EVENTS_MAX / 2;
const UNKNOWN_PER_BUCKET: usize = 10;

/// The shared state. Clones share it.
#[derive(Clone, Default)]
pub struct Objects(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    /// Logical clock that orders the events.
    clock: u64,
    /// The last one is in use.
    pub buckets: Vec<BucketState>,
    /// By their ids.
    pub contents: Vec<Content>,
    /// The user behind the access key.
    pub caller: Option<CallerInfo>,
}

#[derive(Default)]
pub struct BucketState {
    /// Its creation was acknowledged.
    pub is_created: bool,
    pub events: Vec<KeyEvent>,
    /// The contents that clients have seen at each key, the latest last. Conditions name them.
    pub seen: BTreeMap<Key, Vec<ContentId>>,
    /// The key of each upload of any kind that was started, and when it is known to have ended.
    uploads: Vec<(Key, u64)>,
    /// The multipart uploads that no client is working on.
    pub waiting: Vec<Multipart>,
}

/// The content of one version or part.
#[derive(Clone)]
pub struct Content {
    pub bytes: Bytes,
    /// The MD5 in it is the content's id; the cluster does not verify it.
    pub checksum: S3Checksum,
    /// Known once a response has reported it.
    pub etag: Option<ETag>,
}

/// A multipart upload whose creation was acknowledged.
pub struct Multipart {
    pub key: Key,
    pub reference: MultipartRef,
    /// The result of [`State::start_upload`].
    pub index: usize,
    /// The client that worked on it last.
    pub client: usize,
    pub parts: BTreeMap<u16, Part>,
}

/// What was sent under one part number.
#[derive(Default)]
pub struct Part {
    /// The latest last.
    pub acknowledged: Vec<ContentId>,
    /// Each of these may replace the part at any time.
    pub in_doubt: Vec<ContentId>,
}

impl Objects {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    pub fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the bucket to work in.
    pub fn current_bucket(&mut self) -> usize {
        let is_full = |bucket: &BucketState| {
            let events = bucket.events.iter();
            let unknown = events.filter(|event| event.outcome == Outcome::Unknown);
            bucket.events.len() >= EVENTS_PER_BUCKET || unknown.count() >= UNKNOWN_PER_BUCKET
        };
        if self.buckets.last().is_none_or(is_full) {
            self.buckets.push(BucketState::default());
        }
        self.buckets.len() - 1
    }

    /// Gives a new id to bytes that are written in this many parts; 0: in one request.
    pub fn add_content(&mut self, bytes: Bytes, parts: u16) -> ContentId {
        let id = self.contents.len() as ContentId;
        let md5 = u128::from(id).to_be_bytes();
        self.contents.push(Content {
            bytes,
            checksum: S3Checksum { md5, parts },
            etag: None,
        });
        id
    }

    /// Records the invocation of an operation, whose outcome is unknown so far. Returns its index.
    pub fn invoke(&mut self, bucket: usize, client: usize, op: KeyOp, invoked: u64) -> usize {
        let events = &mut self.buckets[bucket].events;
        events.push(KeyEvent {
            client,
            op,
            invoked,
            returned: u64::MAX,
            outcome: Outcome::Unknown,
        });
        events.len() - 1
    }

    /// Records the outcome of an operation, and returns its event.
    pub fn complete(&mut self, bucket: usize, at: usize, outcome: Outcome<Reply>) -> KeyEvent {
        let returned = self.tick();
        let bucket = &mut self.buckets[bucket];
        let event = &mut bucket.events[at];
        event.returned = returned;
        event.outcome = outcome;
        match (event.op, &event.outcome) {
            (KeyOp::Put(key, content, _), Outcome::Responded(Reply::Done))
            | (KeyOp::Get(key), &Outcome::Responded(Reply::Current(content))) => {
                let seen = bucket.seen.entry(key).or_default();
                seen.retain(|other| *other != content);
                seen.push(content);
            }
            // An upload keeps a hidden directory from being replaced. The model knows neither.
            (
                KeyOp::Put(key, ..) | KeyOp::Rename(_, (key, _)),
                Outcome::Responded(Reply::Conflict),
            ) => {
                let mut uploads = bucket.uploads.iter();
                if uploads.any(|(other, ended)| is_below(other, key) && *ended > event.invoked) {
                    event.outcome = Outcome::NotDone;
                }
            }
            _ => {}
        }
        event.clone()
    }

    /// Records that a key may have an upload from now on. Returns the index of that record.
    pub fn start_upload(&mut self, bucket: usize, key: Key) -> usize {
        let uploads = &mut self.buckets[bucket].uploads;
        uploads.push((key, u64::MAX));
        uploads.len() - 1
    }

    pub fn end_upload(&mut self, bucket: usize, index: usize) {
        self.buckets[bucket].uploads[index].1 = self.tick();
    }
}
