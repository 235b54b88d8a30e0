//! Repairs a chunk from its own data, without another node. Called by `node` before it fetches a
//! copy. Also tells what is left of a corrupt copy, so that `node` can assemble the chunk from several.

use crate::chunks::index::rows::Location;
use crate::chunks::io::ReadPlan;
use crate::chunks::layout::{Codec, record_data_offset};
use crate::chunks::reader::ChunkReader;
use crate::chunks::store::ChunkStore;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{Compression, FragmentId};
use std::ops::Range;
use std::sync::Arc;

/// Bytes copied at once when a chunk is rewritten from its own data.
const REPAIR_STEP_BYTES: usize = 1 << 20;
/// The longest record that is returned unverified. Longer ones have an outboard, unless they were to
/// be compressed.
const UNVERIFIED_BYTES_MAX: u64 = 4 * GROUP_BYTES;

/// A stored copy of which something can be read.
#[derive(Debug)]
pub struct StoredCopy {
    /// Bytes of the entire chunk.
    pub chunk_len: u32,
    pub compression: Compression,
    pub remains: Remains,
}

/// What is left of a copy.
#[derive(Debug, PartialEq, Eq)]
pub enum Remains {
    /// No corruption is known. The copy was not read.
    NotQuarantined,
    /// A reader returns all groups of `GROUP_BYTES` except those with these numbers.
    AllBut(Vec<u32>),
    /// The data of a small record that no outboard verifies, with zeros where the disk cannot be read.
    /// It must not reach a client.
    Unverified(Bytes),
}

impl ChunkStore {
    /// Describes the copy of a fragment, and reads all of it if it is quarantined. Returns `None` if
    /// there is no copy, or if none of it can be used.
    ///
    /// # Errors
    /// I/O errors that are not corruption.
    pub async fn inspect(&self, id: FragmentId) -> Result<Option<StoredCopy>> {
        let Some(location) = self.core.index.get(id).await? else {
            return Ok(None);
        };
        let remains = if self.core.is_unusable(&id, &location) {
            // Each read stands alone, so that a bad sector fails only its own group.
            let plan = ReadPlan {
                span: 0..0,
                is_background: true,
            };
            match self.open_for(id, &plan).await {
                Ok(reader) => Some(Remains::AllBut(corrupt_groups(&reader).await?)),
                Err(error) if error.code == Code::Corrupt => {
                    let bytes = self.read_small_record(id, location).await;
                    bytes.map(Remains::Unverified)
                }
                Err(error) if error.code == Code::NotFound => None,
                Err(error) => return Err(error),
            }
        } else {
            Some(Remains::NotQuarantined)
        };
        Ok(remains.map(|remains| StoredCopy {
            chunk_len: location.encoding().chunk_len,
            compression: location.encoding().compression(),
            remains,
        }))
    }

    /// Returns the unverified data of a small, uncompressed replica in a pack.
    async fn read_small_record(&self, id: FragmentId, location: Location) -> Option<Bytes> {
        let Location::Pack { address, encoding } = location else {
            return None;
        };
        let len = u64::from(encoding.stored_len);
        let is_plain =
            encoding.codec.in_file() != Codec::Zstd && !id.chunk.redundancy.is_erasure_coded();
        if !is_plain || len > UNVERIFIED_BYTES_MAX {
            return None;
        }
        let file = self.core.packs.file(address.pack).await.ok()?;
        let start = record_data_offset(address.offset, id, encoding);
        let mut data = Vec::new();
        for group in split(0..len, GROUP_BYTES) {
            let read = file.read_once(start + group.start, (group.end - group.start) as usize);
            data.extend_from_slice(&read.await.unwrap_or_default());
            data.resize(group.end as usize, 0);
        }
        Some(data.into())
    }

    /// Rewrites an unusable chunk from its own data. This repairs a corrupt outboard or a transient
    /// read error. Returns false if the data is not intact or the chunk needs no repair. A chunk
    /// whose pack was only temporarily unopenable is not moved, and an adopted one is only verified.
    ///
    /// # Errors
    /// `no_space` and other I/O errors.
    pub async fn repair_locally(self: &Arc<Self>, id: FragmentId) -> Result<bool> {
        let location = self.core.index.get(id).await?;
        if !location.is_some_and(|location| self.core.is_unusable(&id, &location)) {
            return Ok(false);
        }
        if location.is_some_and(|at| self.awaits_verification(&id, at))
            && self.verify(id).await.is_ok()
        {
            self.core.quarantine.record_verified(id);
            return Ok(true);
        }
        // A cached file was verified when it was opened; evict it to read from disk again.
        self.core.large.open.evict(id);
        match self.rewrite(id).await {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the stored copy of a fragment is unverified, and not known to be corrupt.
    pub(super) fn awaits_verification(&self, id: &FragmentId, location: Location) -> bool {
        let quarantine = &self.core.quarantine;
        quarantine.is_unverified(id, location.pack()) && !quarantine.contains(id)
    }

    async fn rewrite(self: &Arc<Self>, id: FragmentId) -> Result<()> {
        let mut reader = self.open_for(id, &ReadPlan::BACKGROUND).await?;
        let mut writer = self
            .begin(id, reader.chunk_len(), reader.compression())
            .await?;
        while let Some(bytes) = reader.next(REPAIR_STEP_BYTES).await? {
            writer.write(bytes).await?;
        }
        writer.finish_with(reader.trailer()).await
    }
}

/// Reads a fragment in long steps, and group by group where one fails. Returns the numbers of the
/// corrupt groups.
async fn corrupt_groups(reader: &ChunkReader) -> Result<Vec<u32>> {
    let mut corrupt = Vec::new();
    for step in split(0..reader.fragment_len(), REPAIR_STEP_BYTES as u64) {
        if reader.read(step.clone()).await.is_ok() {
            continue;
        }
        for group in split(step, GROUP_BYTES) {
            let number = (group.start / GROUP_BYTES) as u32;
            match reader.read(group).await {
                Ok(_) => {}
                Err(error) if error.code == Code::Corrupt => corrupt.push(number),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(corrupt)
}

fn split(range: Range<u64>, part_bytes: u64) -> Vec<Range<u64>> {
    let starts = range.clone().step_by(part_bytes as usize);
    starts
        .map(|at| at..range.end.min(at + part_bytes))
        .collect()
}
