//! What the nodes of the in-memory test cluster do with content: tickets and proofs, the extents of
//! a version, and the chunks of a change.

use crate::testing::State;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::{
    ChunkHash, ChunkRange, DfsPath, Extent, FileVersion, Mac, NodeId, Pages, PinId, ShardTime,
};
use dfs_proto::{
    Body, ChunkQuery, ChunkResponse, ChunkState, ChunkStates, Edit, ExtentPage, LocatedExtent, Op,
    Proof, ReadTicket, Resolved, Signed, VersionRef,
};
use dfs_shard::read;
use dfs_shard::schema::command::MaintenanceTask;

impl State {
    /// Returns the cluster time, which follows the runtime's clock.
    fn now(&self) -> ShardTime {
        ShardTime(self.started.elapsed().as_millis() as u64)
    }

    pub(crate) fn sign<T>(&self, right: T) -> Signed<T> {
        Signed {
            right,
            expires: self.now().plus_ms(TICKET_TTL_MS),
            key_epoch: self.key_epoch,
            mac: Mac([0; 16]),
        }
    }

    /// Checks a ticket or proof. All expire when the key rotates.
    pub(super) fn verify<T>(&self, signed: &Signed<T>) -> Result<()> {
        if signed.key_epoch == self.key_epoch && signed.expires > self.now() {
            Ok(())
        } else {
            Err(Reason::TicketExpired.into())
        }
    }

    pub(super) fn verify_range(&self, proof: &Proof, range: &ChunkRange) -> Result<()> {
        if range.is_valid() && proof.right.contains(range) {
            self.verify(proof)
        } else {
            Err(Reason::BadProof.into())
        }
    }

    pub(super) fn resolve(
        &self,
        node: NodeId,
        (path, version): &(DfsPath, Option<FileVersion>),
    ) -> Result<Resolved> {
        let mut found = read::resolve(&self.shard_of(node).keyspace, path, *version)?;
        if self.faults.swapped {
            found.extents.swap(0, 1);
        }
        Ok(Resolved {
            file: found.file,
            xattrs: found.xattrs,
            first: self.locate(0, found.extents),
            ticket: found.stored.map(|stored| self.sign(stored)),
        })
    }

    pub(super) fn extents(&self, ticket: &ReadTicket, offset: u64) -> Result<ExtentPage> {
        self.verify(ticket)?;
        let keyspace = &self.shard.keyspace;
        let expired = Reason::VersionExpired;
        let pages = match ticket.right.pages {
            Pages::One(page) => vec![page],
            Pages::Index { id, .. } => read::page_index(keyspace, id)?.ok_or(expired)?.pages,
        };
        let (start, page) = read::page_at(&pages, offset).expect("the offset is in the file");
        let extents = read::page_extents(keyspace, page.id)?.ok_or(expired)?;
        Ok(self.locate(start, extents))
    }

    pub(super) fn pin(&mut self, ticket: &ReadTicket, pin: PinId, release: bool) -> Result<()> {
        if !release {
            self.verify(ticket)?;
        }
        let VersionRef { inode, version, .. } = ticket.right;
        let task = MaintenanceTask::Pin {
            inode,
            version,
            pin,
            user: self.shard.user.uid,
            release,
        };
        self.apply(Vec::new(), vec![task]);
        Ok(())
    }

    fn locate(&self, offset: u64, extents: Vec<Extent>) -> ExtentPage {
        let locate = |extent| match extent {
            Extent::Hole(bytes) => LocatedExtent::Hole(bytes),
            Extent::Inline(bytes) => LocatedExtent::Inline(bytes),
            Extent::Chunk(range) => LocatedExtent::Chunk {
                proof: self.sign(range),
                owners: self.reported_owners(&range.chunk.hash),
            },
        };
        ExtentPage {
            offset,
            extents: extents.into_iter().map(locate).collect(),
            nodes: self.addresses(),
        }
    }

    fn reported_owners(&self, hash: &ChunkHash) -> Vec<NodeId> {
        let owners = self.owners(hash);
        if !self.faults.stale_owners {
            return owners;
        }
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node| !owners.contains(node)).collect()
    }

    /// Returns a fresh proof if this one is valid and its chunk is stored.
    pub(super) fn confirm(&self, proof: &Proof) -> Option<Proof> {
        let passes = self.verify(proof).is_ok() && self.is_stored(&proof.right.chunk.hash);
        passes.then(|| self.sign(proof.right))
    }

    /// Tells the state of chunks from what all nodes store, whether they run or not.
    pub(super) fn query_chunks(&self, query: ChunkQuery) -> Result<ChunkResponse> {
        match query {
            ChunkQuery::States(proofs) => {
                let mut found = ChunkStates::default();
                for proof in &proofs {
                    self.verify(proof)?;
                    found
                        .states
                        .push(if self.is_stored(&proof.right.chunk.hash) {
                            ChunkState::Stored
                        } else {
                            ChunkState::Lost
                        });
                }
                Ok(ChunkResponse::States(found))
            }
            ChunkQuery::Damage => Ok(ChunkResponse::Damage(false)),
            ChunkQuery::Losses(..) | ChunkQuery::RepairTicket => Err(Reason::UnknownRequest.into()),
        }
    }

    /// Checks that each chunk of a change has a proof and is stored.
    pub(super) fn check_chunks(&mut self, ops: &[Op], proofs: &[Proof]) -> Result<()> {
        let ranges: Vec<&ChunkRange> = ops.iter().flat_map(Op::chunks).collect();
        assert_eq!(ranges.len(), proofs.len(), "one proof per range");
        for (range, proof) in ranges.iter().zip(proofs) {
            self.verify_range(proof, range)?;
        }
        let last = ranges.last().map(|range| range.chunk.hash);
        if let Some(hash) = last.filter(|hash| self.faults.chunks_lost > 0 && self.is_stored(hash))
        {
            self.faults.chunks_lost -= 1;
            for node in self.nodes.values_mut() {
                node.chunks.remove(&hash);
            }
        }
        if ranges.iter().all(|range| self.is_stored(&range.chunk.hash)) {
            Ok(())
        } else {
            Err(Error::new(Code::NotStored, "a chunk is on 0 of 1 nodes"))
        }
    }

    /// Turns the embedded content of an operation into chunks, unless it is small.
    pub(super) fn store_embedded(&mut self, op: &mut Op) {
        let lists = match op {
            Op::Stage { extents, .. } => vec![extents],
            Op::Write(write) => match &mut write.body {
                Body::Replace { data, .. } | Body::Rewrite { data, .. } => vec![&mut data.extents],
                Body::Edit(edits) => {
                    Vec::from_iter(edits.iter_mut().filter_map(|edit| match edit {
                        Edit::Write { data, .. } | Edit::Append(data) => Some(&mut data.extents),
                        Edit::Truncate(_) => None,
                    }))
                }
                Body::Special(_) => Vec::new(),
            },
            Op::Object(op) => match &mut op.step {
                dfs_proto::ObjectStep::Put(put) => {
                    vec![&mut put.data.extents]
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let settings = read::settings_at(&self.shard.keyspace, &DfsPath::root()).unwrap();
        for list in lists {
            for extent in std::mem::take(list) {
                match extent {
                    Extent::Inline(bytes) if bytes.len() as u64 > settings.inline_bytes => {
                        let pieces = bytes.chunks(settings.chunk_bytes as usize);
                        list.extend(pieces.map(|piece| self.store(bytes.slice_ref(piece))));
                    }
                    other => list.push(other),
                }
            }
        }
    }

    fn store(&mut self, chunk: Bytes) -> Extent {
        let hash = ChunkHash::of(&chunk);
        for owner in self.owners(&hash) {
            self.node(owner.0).chunks.insert(hash, chunk.clone());
        }
        Extent::Chunk(ChunkRange::entire(hash, chunk.len() as u32))
    }

    fn is_stored(&self, hash: &ChunkHash) -> bool {
        let has = |node: &NodeId| self.nodes[node].chunks.contains_key(hash);
        self.owners(hash).iter().any(has)
    }
}
