//! Turns the content that is embedded in a request into chunks, unless its file is small enough to
//! stay in the metadata. The shard's leader calls this before it proposes the request.
//!
//! The decision is only about how bytes are stored, so it is made on the leader's applied
//! state without a barrier. The state machine accepts either form. Two attempts of one request may
//! even differ, because the shard recognises a retry by the client's digest.

use crate::chunk::write::ReplicateOptions;
use crate::meta::component::Meta;
use crate::replica::group::Group;
use crate::replica::state_machine::inline_limits::InlineLimits;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{ATOMIC_BATCH_SHARDS_MAX, EMBEDDED_BYTES_MAX};
use dfs_core::types::{
    Ack, ChunkHash, ChunkId, ChunkRange, Compression, DfsPath, Extent, GroupId, Policy, RouteKey,
    Settings,
};
use dfs_proto::{
    Body, Data, Edit, EntryInfo, MultipartStep, Mutation, ObjectStep, Op, Target, Write,
};
use dfs_shard::read::{self, Metered};
use dfs_shard::schema::keys;
use dfs_shard::schema::records::{Entry, decode};
use dfs_shard::txn::call;
use dfs_shard::txn::query::SETTINGS_READS_MAX;
use dfs_store::KeyspaceRead;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Chunks of one request that are stored concurrently.
const WRITE_CONCURRENCY: usize = 16;
/// Timeout for all chunks of one request, unless they wait for a slow link. The client retries.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after a failover, a request may be the retry of one to the previous leader. The
/// largest request takes about half of it at 1 Mbit/s.
const RETRIES_EXPECTED_FOR: Duration = Duration::from_secs(120);

/// The chunks that were cut from a request's embedded content.
pub(crate) type EmbeddedChunks = BTreeMap<ChunkId, (Bytes, Compression)>;

/// The settings of the directories in other shards that a batch writes to; `None`: unknown.
pub(crate) type ForeignSettings = BTreeMap<DfsPath, Option<Settings>>;

impl Meta {
    /// Asks the other shards of an atomic batch for the settings of its embedded content. Returns
    /// `None` in a cluster that stores all chunks alike, where any settings are good enough.
    ///
    /// # Errors
    /// `unavailable` or `busy` if one of the shards does not respond.
    pub(crate) async fn foreign_settings(
        &self,
        own: GroupId,
        mutation: &Mutation,
    ) -> Result<Option<ForeignSettings>> {
        if !self.cluster.view().has_storage_policies() {
            return Ok(None);
        }
        let mut by_shard: BTreeMap<GroupId, BTreeSet<DfsPath>> = BTreeMap::new();
        if mutation.atomic {
            let mut router = self.cluster.path_router();
            let ops = mutation.ops.iter().filter(|op| has_embedded(op));
            for path in ops.filter_map(Op::path) {
                by_shard
                    .entry(router.shard_for(RouteKey::entry(path)))
                    .or_default()
                    .extend(path.parent());
            }
        }
        by_shard.remove(&own);
        let mut queries = Vec::new();
        // A batch with more shards is rejected later.
        for (shard, dirs) in by_shard.iter().take(ATOMIC_BATCH_SHARDS_MAX) {
            let query = call::Settings(dirs.iter().cloned().collect());
            queries.push(self.coordinator.send_query(*shard, query));
        }
        let responses = try_join_all(queries).await?;
        let mut foreign = ForeignSettings::new();
        for (dirs, response) in by_shard.into_values().zip(responses) {
            let mut settings = response.unwrap_or_default().into_iter();
            foreign.extend(dirs.into_iter().map(|dir| (dir, settings.next())));
        }
        Ok(Some(foreign))
    }

    /// Stores chunks on as many nodes as `ack` requires.
    ///
    /// # Errors
    /// `unavailable` if too few nodes store one of them in time; `no_space`.
    pub(crate) async fn store_embedded(
        &self,
        shard: &Group,
        chunks: EmbeddedChunks,
        ack: Ack,
    ) -> Result<()> {
        // Asking costs a round trip, so it takes a sign that the previous leader has stored them.
        let replicas = || chunks.keys().map(|chunk| chunk.fragment(0)).collect();
        let asks_first = shard.raft.since_following() < RETRIES_EXPECTED_FOR
            && self.chunks.has_any(replicas()).await;
        let stored = stream::iter(chunks)
            .map(|(chunk, (data, compression))| {
                let options = ReplicateOptions {
                    ack,
                    compression,
                    // A stored copy may be uncompressed, and must then be replaced.
                    asks_first: asks_first && compression == Compression::Off,
                };
                self.chunks.store_from_memory(chunk, data, options)
            })
            .buffer_unordered(WRITE_CONCURRENCY)
            .try_collect::<()>();
        let peers = self.cluster.peers();
        let link = peers.link();
        let limit = peers.with_round_trips(STORE_TIMEOUT);
        link.timeout(limit, stored).await.unwrap_or_else(|| {
            let why = format!("the content was not stored within {STORE_TIMEOUT:.1?}");
            Err(Error::unavailable(why).hint("try again"))
        })
    }
}

/// Replaces the embedded content that does not belong in the metadata with references to chunks.
/// Returns those chunks, which the caller must store.
///
/// # Errors
/// `Reason::HashMismatch` if such a content does not have the hash that its writer claims.
pub(crate) fn cut_embedded(
    shard: &Group,
    ops: &mut [Op],
    foreign: Option<&ForeignSettings>,
) -> Result<EmbeddedChunks> {
    let mut ops = Vec::from_iter(ops.iter_mut().filter(|op| has_embedded(op)));
    let limits = shard.machine.inline_limits.current();
    let is_local = foreign.is_none_or(ForeignSettings::is_empty);
    if ops.iter().all(|op| is_local && stays_inline(op, &limits)) {
        return Ok(EmbeddedChunks::new());
    }
    let view = shard.machine.view()?;
    let mut cutter = Cutter {
        view: Metered::new(&view),
        foreign,
        limits: &limits,
        last_dir: None,
        settings: Policy::default().settings(),
        chunks: EmbeddedChunks::new(),
    };
    let cut = ops.iter_mut().try_for_each(|op| cutter.cut_op(op));
    cut.map_err(|error| {
        if error.is(Reason::HashMismatch) {
            error
        } else {
            shard.handle_read_error(error)
        }
    })?;
    Ok(cutter.chunks)
}

/// Returns true if the operation writes an entire file that is within the cached limit of its directory.
fn stays_inline(op: &Op, limits: &InlineLimits) -> bool {
    let data = match op {
        Op::Write(write) if let Body::Replace { data, .. } = &write.body => data,
        Op::Object(op) if let ObjectStep::Put(put) = &op.step => &put.data,
        _ => return false,
    };
    let limit = (op.path().and_then(DfsPath::parent)).and_then(|dir| limits.get(&dir));
    limit.is_some_and(|limit| size_of_data(data) <= limit)
}

/// Cuts the embedded content of one request.
struct Cutter<'v> {
    view: Metered<'v>,
    /// See [`Meta::foreign_settings`].
    foreign: Option<&'v ForeignSettings>,
    limits: &'v InlineLimits,
    /// The directory of the previous write, if it named a path. Most requests have only one.
    last_dir: Option<DfsPath>,
    /// The settings of the previous write.
    settings: Settings,
    chunks: EmbeddedChunks,
}

impl Cutter<'_> {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn cut_op(&mut self, op: &mut Op) -> Result<()> {
        match op {
            Op::Write(write) => self.cut_write(write),
            Op::Object(op) => {
                let put = match &mut op.step {
                    ObjectStep::Put(put) => put,
                    ObjectStep::Reserve { .. }
                    | ObjectStep::Delete { .. }
                    | ObjectStep::PutDirMarker { .. }
                    | ObjectStep::DeleteDirMarker
                    | ObjectStep::MakeImplicit(_)
                    | ObjectStep::DeleteBucket
                    | ObjectStep::Version(..) => return Ok(()),
                };
                let Some(settings) = self.settings_of(&Target::Path(op.path.clone()))? else {
                    return Ok(());
                };
                if size_of_data(&put.data) <= settings.inline_bytes
                    || self.cut_whole(&mut put.data, put.hash, &settings)
                {
                    Ok(())
                } else {
                    Err(Reason::HashMismatch.at(&op.path))
                }
            }
            // A small part is nearly always all of its object.
            Op::Multipart(op) => {
                let data = match &mut op.step {
                    MultipartStep::PutPart { data, .. } => data,
                    MultipartStep::Create { .. }
                    | MultipartStep::ReservePart { .. }
                    | MultipartStep::Complete(..)
                    | MultipartStep::Abort => return Ok(()),
                };
                let Some(settings) = self.settings_of(&Target::Path(op.path.clone()))? else {
                    return Ok(());
                };
                if size_of_data(data) > settings.inline_bytes {
                    self.cut(&mut data.extents, &settings);
                }
                Ok(())
            }
            // The size of the file is not known yet, but small files need no upload.
            Op::Stage {
                upload, extents, ..
            } => {
                let Some(settings) = self.settings_of(&Target::Entry(upload.entry.clone()))? else {
                    return Ok(());
                };
                self.cut(extents, &settings);
                Ok(())
            }
            Op::Mkdir { .. }
            | Op::Reserve { .. }
            | Op::Abort(_)
            | Op::Remove { .. }
            | Op::Rename { .. }
            | Op::SetAttrs { .. }
            | Op::SetPolicy { .. }
            | Op::SetDocument { .. }
            | Op::SetQuota { .. }
            | Op::Administer { .. }
            | Op::Link { .. }
            | Op::Undelete { .. }
            | Op::Check { .. }
            | Op::Lease(_)
            | Op::Snapshot(_)
            | Op::Skip => Ok(()),
        }
    }

    fn cut_write(&mut self, write: &mut Write) -> Result<()> {
        let Some(settings) = self.settings_of(&write.target)? else {
            return Ok(());
        };
        let size = match &write.body {
            Body::Replace { data, .. } | Body::Rewrite { data, .. } => size_of_data(data),
            Body::Edit(edits) => edits.iter().fold(self.size_of(&write.target)?, size_after),
            Body::Special(_) => 0,
        };
        if size <= settings.inline_bytes {
            return Ok(());
        }
        match &mut write.body {
            Body::Replace { data, hash, .. } => {
                if !self.cut_whole(data, *hash, &settings) {
                    return Err(match &write.target {
                        Target::Path(path) => Reason::HashMismatch.at(path),
                        Target::Entry(_) => Reason::HashMismatch.into(),
                    });
                }
            }
            Body::Edit(edits) => {
                for edit in edits {
                    if let Edit::Write { data, .. } | Edit::Append(data) = edit {
                        self.cut(&mut data.extents, &settings);
                    }
                }
            }
            Body::Rewrite { data, .. } => self.cut(&mut data.extents, &settings),
            Body::Special(_) => {}
        }
        Ok(())
    }

    /// Cuts the entire content of a file. Returns false if it does not have the claimed hash.
    fn cut_whole(
        &mut self,
        data: &mut Data,
        claim: Option<ChunkHash>,
        settings: &Settings,
    ) -> bool {
        let content = whole_content(data);
        self.cut(&mut data.extents, settings);
        // The state machine compares the hash of a single chunk, but cannot see the bytes.
        claim
            .zip(content)
            .is_none_or(|(claim, content)| match &data.extents[..] {
                [Extent::Chunk(only)] => claim == only.chunk.hash,
                _ => claim == ChunkHash::of(&content),
            })
    }

    /// Replaces each run of inline extents with chunks.
    fn cut(&mut self, extents: &mut Vec<Extent>, settings: &Settings) {
        // A chunk is forwarded in one piece, so it must stay small whatever the policy.
        let chunk_bytes = settings.chunk_bytes.min(EMBEDDED_BYTES_MAX) as usize;
        let original = std::mem::take(extents);
        for run in original.chunk_by(|one, next| is_inline(one) && is_inline(next)) {
            let Some(mut rest) = joined(run) else {
                extents.extend_from_slice(run);
                continue;
            };
            while !rest.is_empty() {
                let chunk = rest.split_to(chunk_bytes.min(rest.len()));
                let len = chunk.len() as u32;
                let id = ChunkId {
                    hash: ChunkHash::of(&chunk),
                    redundancy: settings.redundancy_of(len),
                };
                extents.push(Extent::Chunk(ChunkRange::entire(id, len)));
                let (_, compression) = self.chunks.entry(id).or_insert((chunk, Compression::Off));
                if settings.compression != Compression::Off {
                    *compression = settings.compression;
                }
            }
        }
    }

    /// Returns the settings for a write, or `None` if its content must stay inline because its
    /// redundancy is unknown.
    fn settings_of(&mut self, target: &Target) -> Result<Option<Settings>> {
        match target {
            _ if self.view.lookups() > SETTINGS_READS_MAX => {
                return Ok(self.foreign.is_none().then_some(self.settings));
            }
            Target::Path(path) => {
                let dir = path.parent().unwrap_or_else(DfsPath::root);
                if let Some(settings) = self.foreign.and_then(|foreign| foreign.get(&dir)) {
                    return Ok(*settings);
                }
                if self.last_dir.as_ref() != Some(&dir) {
                    self.settings = read::settings_at(&self.view, &dir)?;
                    self.limits.insert(dir.clone(), self.settings.inline_bytes);
                    self.last_dir = Some(dir);
                }
            }
            Target::Entry(entry) => {
                self.settings = read::settings_in(&self.view, entry.dir)?;
                self.last_dir = None;
            }
        }
        Ok(Some(self.settings))
    }

    /// Returns the current size of a file; 0 if this shard cannot tell.
    fn size_of(&self, target: &Target) -> Result<u64> {
        Ok(match target {
            _ if self.view.lookups() > SETTINGS_READS_MAX => 0,
            Target::Path(path) => match read::stat(&self.view, path) {
                Ok(EntryInfo::File(file)) => file.size,
                Err(error) if error.code == Code::Corrupt => return Err(error),
                Ok(_) | Err(_) => 0,
            },
            Target::Entry(entry) => match self.view.get(&keys::entry(entry.dir, &entry.name))? {
                Some(row) => decode::<Entry>(&row)?.file().map_or(0, |file| file.size),
                None => 0,
            },
        })
    }
}

fn has_embedded(op: &Op) -> bool {
    op.extents().into_iter().any(is_inline)
}

fn is_inline(extent: &Extent) -> bool {
    matches!(extent, Extent::Inline(_))
}

/// Returns the bytes of these extents, if all are inline.
fn joined(extents: &[Extent]) -> Option<Bytes> {
    let parts = extents.iter().map(|extent| match extent {
        Extent::Inline(data) => Some(data.clone()),
        Extent::Hole(_) | Extent::Chunk(_) => None,
    });
    match &parts.collect::<Option<Vec<Bytes>>>()?[..] {
        [only] => Some(only.clone()),
        parts => Some(parts.concat().into()),
    }
}

/// Returns the bytes of the data, if all of them are embedded.
fn whole_content(data: &Data) -> Option<Bytes> {
    joined(&data.extents).filter(|_| data.staged.is_none_or(|staged| staged.size == 0))
}

fn size_of_data(data: &Data) -> u64 {
    let staged = data.staged.map_or(0, |staged| staged.size);
    let extents = data.extents.iter().map(Extent::bytes);
    extents.fold(staged, u64::saturating_add)
}

fn size_after(size: u64, edit: &Edit) -> u64 {
    match edit {
        Edit::Write { offset, data } => size.max(offset.saturating_add(size_of_data(data))),
        Edit::Append(data) => size.saturating_add(size_of_data(data)),
        Edit::Truncate(size) => *size,
    }
}
