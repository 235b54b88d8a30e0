//! Asks whether chunks are stored, offline or lost. A reference in the metadata does not tell, so
//! whatever skips a file, or fails to copy it by reference, asks here.

use crate::api::error::{exactly, is_transient};
use crate::client::{Files, Fs};
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::call::Destination;
use crate::version::open::OpenVersion;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{ChunkId, NodeId};
use dfs_proto::call::client as call;
use dfs_proto::{CHUNK_STATES_MAX, ChunkState, LocatedExtent, Proof};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

/// Those of some chunks that are not stored.
#[derive(Default)]
pub(crate) struct UnreadableChunks {
    states: BTreeMap<ChunkId, ChunkState>,
    /// The nodes that may have the offline and undecided ones.
    silent: BTreeSet<NodeId>,
}

impl UnreadableChunks {
    /// Returns whether a chunk is lost or offline.
    pub(crate) fn has_verdict(&self) -> bool {
        self.states.values().any(|it| *it != ChunkState::Undecided)
    }

    pub(crate) fn has_undecided(&self) -> bool {
        self.states.values().any(|it| *it == ChunkState::Undecided)
    }

    /// Takes the undecided chunks for offline ones, because the time to wait for them is over.
    pub(crate) fn give_up(&mut self) {
        self.replace(ChunkState::Undecided, ChunkState::Offline);
    }

    fn replace(&mut self, old: ChunkState, new: ChunkState) {
        for state in self.states.values_mut().filter(|it| **it == old) {
            *state = new;
        }
    }

    /// Returns the error for a chunk that is lost or offline, without a path.
    pub(crate) fn error_of(&self, chunk: ChunkId) -> Option<Error> {
        match self.states.get(&chunk)? {
            ChunkState::Stored | ChunkState::Undecided => None,
            ChunkState::Lost => Some(Reason::ChunkLost.into()),
            ChunkState::Offline => Some(Error::chunk_offline(&Vec::from_iter(self.silent.clone()))),
        }
    }
}

impl Fs<'_> {
    /// Returns whether any chunk of the cluster is known to be lost, or may be offline. It may also be
    /// true while the nodes count their chunks, as after a ring change. Corruption that no read, scrub
    /// or `fsck` has met yet is not known. Every user may ask.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn has_known_damage(self) -> Result<bool> {
        self.rpc.call(Destination::Any, call::Damage).await
    }
}

impl<'a> Files<'a> {
    /// Checks that all chunks of these versions are stored, without reading them. The result for a
    /// version is the error of a lost or offline chunk, or of listing its extents, at its path.
    ///
    /// # Errors
    /// Only what concerns all versions, such as an unavailable cluster.
    pub(crate) fn ensure_stored(
        self,
        versions: &'a [&'a OpenVersion],
    ) -> BoxFuture<'a, Result<Vec<Result<()>>>> {
        Box::pin(async move {
            let mut results = vec![Ok(()); versions.len()];
            let mut batch = Vec::new();
            for (at, version) in versions.iter().enumerate() {
                if version.file.chunks() == 0 {
                    continue;
                }
                version.expect_to_read(0);
                let mut offset = 0;
                while offset < version.file.size && results[at].is_ok() {
                    match version.extent_at(offset).await {
                        Ok(placed) => {
                            offset = placed.bytes.end;
                            if let LocatedExtent::Chunk { proof, .. } = placed.extent {
                                batch.push((at, proof));
                            }
                        }
                        Err(error) if is_transient(&error) => return Err(error),
                        Err(error) => results[at] = Err(error),
                    }
                    if batch.len() == CHUNK_STATES_MAX {
                        self.check_batch(std::mem::take(&mut batch), &mut results)
                            .await?;
                    }
                }
            }
            self.check_batch(batch, &mut results).await?;
            let named = results.into_iter().zip(versions);
            Ok(named
                .map(|(result, version)| result.map_err(|error| error.at(&version.path)))
                .collect())
        })
    }

    /// Records the lost and offline chunks among these, each given with the position of its result.
    /// Waits for nodes that may be restarting.
    async fn check_batch(
        self,
        batch: Vec<(usize, Proof)>,
        results: &mut [Result<()>],
    ) -> Result<()> {
        let proofs = Vec::from_iter(batch.iter().map(|(_, proof)| *proof));
        let mut retry = Retry::within(self.rpc.timeout());
        let mut unreadable = self.unreadable_chunks(&proofs).await?;
        while unreadable.has_undecided() {
            let cause = Reason::ChunkOffline.into();
            let paused = retry.pause(&*self.rpc.env().rng, cause, Backoff::Normal);
            match paused.await {
                Ok(()) => unreadable = self.unreadable_chunks(&proofs).await?,
                Err(_) => unreadable.give_up(),
            }
        }
        for (at, proof) in batch {
            if let Some(error) = unreadable.error_of(proof.right.chunk) {
                results[at] = Err(error);
            }
        }
        Ok(())
    }

    /// Asks once for the state of the chunks of these proofs. For a client that waits for a quorum, an
    /// offline chunk is undecided. Any other client then waits no more for the nodes that are down.
    pub(crate) async fn unreadable_chunks(self, proofs: &[Proof]) -> Result<UnreadableChunks> {
        let mut found = UnreadableChunks::default();
        for part in proofs.chunks(CHUNK_STATES_MAX) {
            let request = call::States(part.to_vec());
            let response = self.rpc.call(Destination::Any, request).await?;
            if response.states.contains(&ChunkState::Offline) {
                self.rpc.pool().record_down(&response.silent);
            }
            found.silent.extend(response.silent);
            for (proof, state) in part.iter().zip(exactly(part.len(), response.states)?) {
                if state != ChunkState::Stored {
                    found.states.insert(proof.right.chunk, state);
                }
            }
        }
        if self.rpc.pool().waits_for_quorum {
            found.replace(ChunkState::Offline, ChunkState::Undecided);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use crate::PutOptions;
    use crate::testing::{CHUNK, TestCluster};
    use crate::tests::{bytes, path, put};
    use dfs_core::error::Reason;
    use dfs_core::types::{ChunkHash, ReadLevel};

    #[tokio::test(start_paused = true)]
    async fn only_the_version_with_a_lost_chunk_is_not_stored() {
        let cluster = TestCluster::new(1).with_uploads();
        let client = cluster.client(None).await;
        let mut versions = Vec::new();
        for (seed, (name, size)) in
            (1..).zip([("/d/a", 2 * CHUNK), ("/d/b", 3 * CHUNK), ("/d/c", 1)])
        {
            let data = bytes(size, seed);
            put(&client, &data, name, &PutOptions::default())
                .await
                .unwrap();
            let open = client
                .files()
                .open_version(path(name), None, ReadLevel::Linearizable);
            versions.push(open.await.unwrap());
        }
        let lost = ChunkHash::of(&bytes(3 * CHUNK, 2)[2 * CHUNK as usize..]);
        cluster.state().node(1).chunks.remove(&lost);
        let versions = Vec::from_iter(&versions);
        let results = client.files().ensure_stored(&versions).await.unwrap();
        assert_eq!(results, [Ok(()), Err(Reason::ChunkLost.at("/d/b")), Ok(())]);
    }
}
