//! The object workload: all clients change and scan a few keys of one bucket, as S3 gateways do.
//! Meanwhile its directories are pruned, replaced, split off and merged. Started by the run.
//!
//! - `state`: what the clients share; `session`: the operations on keys
//! - `scans`, `multipart`: listings, and uploads in parts

mod multipart;
mod scans;
mod session;
pub(crate) mod state;

use crate::checker::bucket::{Condition, Key, Reply, is_below};
use crate::checker::history::ContentId;
use crate::workload::batch;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::edits::toggle_shard;
use crate::workload::recorder::Recorder;
use dfs_client::access::KeyActions;
use dfs_client::{Client, OpIds, admin};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{Policy, Xattrs};
use dfs_proto::NewKey;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use session::Session;
use state::{BUCKET_DIR, KEYS, Objects};

/// The client that acts for an access key, with the certificate of a node.
pub const GATEWAY_CLIENT: usize = 2;
/// Tasks per client. Those of one client share requests.
pub const TASKS: u64 = 2;
/// The longest pause between two steps of a task, and between two splits or merges.
const PAUSE_MAX_MS: u64 = 200;
const RESHARD_PAUSE_MAX_MS: u64 = 700;
/// So short that directories lose their trash, and are pruned, while their bucket is in use.
const TRASH_MS: u64 = 200;

/// Returns whether a seed has this workload: those with shards that have no batches, and a few
/// others. That is a third of all.
pub fn is_enabled(seed: u64, is_sharded: bool) -> bool {
    if is_sharded {
        !batch::is_enabled(seed)
    } else {
        seed % 6 == 4
    }
}

/// Creates the directory of the buckets, and an access key that is limited to it.
pub async fn prepare(admin: &Client, objects: &Objects) -> Result<()> {
    let dir = path(BUCKET_DIR);
    admin.objects().create_bucket_dir(&dir).await?;
    let policy = Policy {
        trash_ms: Some(TRASH_MS),
        ..Policy::default()
    };
    (admin
        .fs()
        .set_policy(&dir, policy, false, &OpIds::Automatic))
    .await?;
    let create = admin::CreateKey(NewKey {
        nonce: [1; 16],
        user: None,
        prefix: dir,
        actions: KeyActions::ALL,
        ttl_ms: None,
    });
    let (key, secret) = admin.admin().call(create).await?;
    let check = admin::CheckKey { id: key.id, secret };
    let caller = admin.admin().call(check).await?;
    objects.lock().caller = Some(caller);
    Ok(())
}

/// Makes a client with a node's certificate act for the access key, as a gateway does.
pub fn act_for_key(node: &Client, objects: &Objects) -> Client {
    let caller = objects.lock().caller.clone().expect("it was prepared");
    let key = caller.key.as_ref().expect("the caller has a key");
    node.with_access_key(&key.id, &caller)
}

/// One client's access to the workload.
#[derive(Clone)]
pub struct ObjectWorker {
    pub client: Client,
    /// The number of the client.
    pub number: usize,
    pub recorder: Recorder,
    pub objects: Objects,
}

impl ObjectWorker {
    fn session(&self, bucket: usize) -> Session {
        Session {
            client: self.client.clone(),
            number: self.number,
            recorder: self.recorder.clone(),
            objects: self.objects.clone(),
            bucket,
        }
    }

    fn current_session(&self) -> Session {
        let bucket = self.objects.lock().current_bucket();
        self.session(bucket)
    }

    /// Takes random steps until the run stops.
    pub async fn work(self, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        while !self.recorder.is_stopping() {
            let session = self.current_session();
            let stepping = Box::pin(step(&session, rng));
            let result = self.recorder.in_flight_during(self.number, stepping).await;
            report(&session, result);
            pause(rng, &self.recorder, PAUSE_MAX_MS).await;
        }
    }

    /// Splits off and merges the directories in the bucket until the run stops.
    pub async fn reshard(self, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        while !self.recorder.is_stopping() {
            let dir = (self.current_session()).path(pick(rng, &["a", "a", "a/b", "a/b", "b"]));
            match toggle_shard(&self.client, &dir).await {
                Some(true) => self.recorder.checked("splits in buckets"),
                Some(false) => self.recorder.checked("merges in buckets"),
                None => {}
            }
            pause(rng, &self.recorder, RESHARD_PAUSE_MAX_MS).await;
        }
    }

    /// Adds a last scan of each bucket to its history, and reads all versions and parts.
    pub async fn read_all(&self) -> Result<()> {
        let buckets = self.objects.lock().buckets.len();
        for bucket in 0..buckets {
            if !self.objects.lock().buckets[bucket].is_created {
                continue;
            }
            let session = self.session(bucket);
            scans::scan(&session, "", "", KEYS.len()).await?;
            for key in object_keys() {
                session.versions(key, true).await?;
            }
            let waiting = std::mem::take(&mut self.objects.lock().buckets[bucket].waiting);
            for upload in waiting {
                multipart::check_parts(&session, &upload).await?;
            }
        }
        Ok(())
    }
}

/// Reports an error unless the faults explain it.
fn report<T>(session: &Session, result: Result<T>) {
    // The node whose certificate the gateway uses may be removed.
    let is_gateway = session.number == GATEWAY_CLIENT;
    if let Err(error) = result
        && !session.recorder.is_excused(&error)
        && !(is_gateway && error.is(Reason::NodeRemoved))
    {
        session.violation(&format!("{:?} {:?} {error}", error.code, error.reason));
    }
}

fn object_keys() -> Vec<Key> {
    KEYS.into_iter().filter(|key| !key.ends_with('/')).collect()
}

fn pick<T: Copy>(rng: &mut StdRng, among: &[T]) -> T {
    among[rng.random_range(0..among.len())]
}

/// Returns a content that a client has seen at a key; mostly the latest.
fn seen_at(session: &Session, rng: &mut StdRng, key: Key) -> Option<ContentId> {
    let state = session.objects.lock();
    let seen = state.buckets[session.bucket].seen.get(key)?;
    let age: usize = pick(rng, &[0, 0, 0, 1]);
    seen.iter().rev().nth(age).copied()
}

/// Returns a random condition for a write.
fn condition_for(session: &Session, rng: &mut StdRng, key: Key) -> Condition {
    match (rng.random_range(0..10), seen_at(session, rng, key)) {
        (0..2, Some(seen)) => Condition::Is(seen),
        (2, Some(seen)) => Condition::IsNot(seen),
        (3, _) => Condition::Exists,
        (4..6, _) => Condition::Absent,
        _ => Condition::Any,
    }
}

async fn step(session: &Session, rng: &mut StdRng) -> Result<()> {
    if !session.objects.lock().buckets[session.bucket].is_created {
        let dir = session.dir();
        match session
            .client
            .objects()
            .create_bucket(&dir, Xattrs::default(), None, &OpIds::Automatic)
            .await
        {
            Err(error) if error.code == Code::Exists => {}
            created => drop(created?),
        }
        session.objects.lock().buckets[session.bucket].is_created = true;
    }
    let key = pick(rng, &object_keys());
    let other = pick(rng, &object_keys());
    let marker = pick(rng, &["a/", "a/b/"]);
    let seen = seen_at(session, rng, key);
    let target = (key, condition_for(session, rng, key));
    let are_apart = key != other && !is_below(key, other) && !is_below(other, key);
    match (rng.random_range(0..36), seen) {
        (0..6, _) => {
            let content = session.new_content(rng);
            session.put(target, content, None).await.map(drop)
        }
        (6..8, _) => race(session, rng, key).await,
        (8, _) => session.copy(other, target).await,
        (9..13, _) if are_apart => {
            let seen = seen_at(session, rng, other).filter(|_| rng.random_ratio(1, 3));
            let source = (other, seen.map_or(Condition::Any, Condition::Is));
            session.rename(source, target).await.map(drop)
        }
        (13..16, Some(seen)) => session.delete_version(key, seen).await.map(drop),
        (16, Some(seen)) => session.delete(key, Condition::Is(seen)).await.map(drop),
        (17, _) => {
            let condition = pick(rng, &[Condition::Any, Condition::Absent]);
            session.put_marker(marker, condition).await.map(drop)
        }
        (18..21, _) => session.delete_marker(marker).await.map(drop),
        (21..24, _) => match multipart::take(session) {
            Some(upload) => {
                let condition = condition_for(session, rng, upload.key);
                multipart::resume(session, rng, upload, condition).await
            }
            None => multipart::start(session, rng, key).await,
        },
        (24..27, _) => {
            let prefix = pick(rng, &["", "", "", "a", "a/", "a/b"]);
            let delimiter = pick(rng, &["", "", "/", "/", "b"]);
            let limit = pick(rng, &[1, 2, KEYS.len()]);
            scans::scan(session, prefix, delimiter, limit).await
        }
        (27..29, _) => session.get(key).await.map(drop),
        (29, _) => session.versions(key, false).await,
        _ => session.delete(key, Condition::Any).await.map(drop),
    }
}

/// Sends two puts at once, on the condition that a key stays as it was just read.
async fn race(session: &Session, rng: &mut StdRng, key: Key) -> Result<()> {
    let current = session.get(key).await?.map(|(_, content)| content);
    let target = (key, current.map_or(Condition::Absent, Condition::Is));
    let one = session.new_content(rng);
    let other = session.new_content(rng);
    let (one, other) = tokio::join!(
        session.put(target, one, None),
        session.put(target, other, None)
    );
    for result in [one, other] {
        if matches!(result, Ok(Reply::Done)) {
            session.recorder.checked("races won");
        }
        report(session, result);
    }
    Ok(())
}
