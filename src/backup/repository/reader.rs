//! Reads blobs, and verifies each against its hash. Neighbours in a pack share one request.

use crate::format::frame::{FileCipher, OVERHEAD_BYTES};
use crate::format::{BlobRef, ObjectId};
use crate::repository::files::{CONCURRENT_REQUESTS, Repository, is_loss};
use crate::repository::index::{BlobIndex, BlobLocation};
use crate::repository::index_files::Inventory;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::CHUNK_BYTES_MAX;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::RwLock;
use std::ops::Range;
use std::sync::Arc;

/// A stream reads its blobs in batches of about this size.
const BATCH_BYTES: u64 = 4 << 20;
const BATCH_BLOBS_MAX: usize = 4_096;
/// Batches that a stream holds: one each being read, decoded and consumed.
const CONCURRENT_BATCHES: usize = 3;
/// Unneeded bytes between two frames that cost less than a second request.
const GAP_BYTES_MAX: u64 = 64 << 10;
/// The most copies of a blob that are tried.
const COPIES_TRIED_MAX: usize = 8;

/// Reads the blobs of a repository. It is cheap to clone.
///
/// The error `corrupt` means that one blob is lost. Any other means that the storage has failed.
#[derive(Clone)]
pub struct BlobReader {
    pub(super) repository: Repository,
    pub(super) index: Arc<RwLock<BlobIndex>>,
    pub(super) inventory: Arc<Inventory>,
    /// Held while the index is loaded again. `None`: the index is never replaced.
    reloading: Option<Arc<tokio::sync::Mutex<()>>>,
}

/// A blob of a batch, and the copy to read.
struct WantedBlob {
    position: usize,
    blob: BlobRef,
    location: BlobLocation,
}

/// Blobs that one request reads from one pack.
struct PackRead {
    range: Range<u64>,
    blobs: Vec<WantedBlob>,
}

impl Repository {
    /// Returns a reader for the backups that exist now. It takes no lock, so it works on read-only
    /// storage, and it follows the blobs that a prune moves.
    pub fn reader(&self) -> BoxFuture<'_, Result<BlobReader>> {
        Box::pin(async move {
            self.open().await?;
            let mut reader = self.fixed_reader().await?;
            reader.reloading = Some(Arc::default());
            Ok(reader)
        })
    }

    /// Returns a reader whose blobs keep their numbers, for the holder of a lock.
    pub(super) async fn fixed_reader(&self) -> Result<BlobReader> {
        let (index, inventory) = self.load_index().await?;
        Ok(BlobReader {
            repository: self.clone(),
            index: Arc::new(RwLock::new(index)),
            inventory: Arc::new(inventory),
            reloading: None,
        })
    }
}

impl BlobReader {
    /// Reads one blob from any intact copy. A backup that shares this reader's index stores the
    /// blobs again that were found to be corrupt.
    pub fn read(&self, blob: BlobRef) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let mut tried = Vec::new();
            let mut cause = "its pack is missing".to_owned();
            while let Some(copy) = self
                .best_copy(blob, &tried)
                .filter(|_| tried.len() < COPIES_TRIED_MAX)
            {
                let error = match self.read_copy(blob, &copy).await {
                    Err(error) if is_loss(&error) => error,
                    result => return result,
                };
                tried.push(copy.pack.id);
                self.index.write().mark_corrupt(copy.pack.id, [copy.row]);
                cause = format!("{} is corrupt", copy.pack.name());
                if error.code == Code::NotFound {
                    cause = format!("{} is missing", copy.pack.name());
                    self.reload_without(copy.pack.id).await?;
                }
            }
            let error = Error::corrupt(format!("the repository has lost its data ({cause})"));
            Err(error.hint("`dfs backup verify` lists all affected paths"))
        })
    }

    /// Reads blobs ahead of the consumer. Yields one item for each, in order, also after an error.
    pub fn read_many(&self, blobs: Vec<BlobRef>) -> BoxStream<'static, Result<Bytes>> {
        let mut blobs = blobs.into_iter();
        let batches = std::iter::from_fn(move || {
            let mut batch = vec![blobs.next()?];
            let mut bytes = u64::from(batch[0].len);
            while bytes < BATCH_BYTES
                && batch.len() < BATCH_BLOBS_MAX
                && let Some(blob) = blobs.next()
            {
                bytes += u64::from(blob.len);
                batch.push(blob);
            }
            Some(batch)
        });
        let reader = self.clone();
        let start = move |batch| {
            reader
                .repository
                .spawn(reader.clone().read_batch(batch).boxed())
        };
        let batches = stream::iter(batches)
            .map(start)
            .buffered(CONCURRENT_BATCHES);
        batches.flat_map(stream::iter).boxed()
    }

    async fn read_batch(self, blobs: Vec<BlobRef>) -> Vec<Result<Bytes>> {
        let mut contents = vec![None; blobs.len()];
        let reads = stream::iter(self.plan(&blobs)).map(|read| self.read_together(read));
        let mut reads = reads.buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(read) = reads.next().await {
            match read {
                Ok(intact) => {
                    for (position, bytes) in intact {
                        contents[position] = Some(bytes);
                    }
                }
                Err(error) if is_loss(&error) => {}
                Err(error) => return vec![Err(error); blobs.len()],
            }
        }
        let mut results = Vec::with_capacity(blobs.len());
        for (blob, content) in blobs.into_iter().zip(contents) {
            results.push(match content {
                Some(bytes) => Ok(bytes),
                None => self.read(blob).await,
            });
        }
        results
    }

    /// Groups the blobs that the index has into requests.
    fn plan(&self, blobs: &[BlobRef]) -> Vec<PackRead> {
        let locate = |(position, &blob): (usize, &BlobRef)| {
            Some(WantedBlob {
                position,
                blob,
                location: self.best_copy(blob, &[])?,
            })
        };
        let mut wanted: Vec<_> = blobs.iter().enumerate().filter_map(locate).collect();
        wanted.sort_unstable_by_key(|it| (it.location.pack.id, it.location.row));
        let mut reads: Vec<PackRead> = Vec::new();
        for blob in wanted {
            let range = blob.location.range.clone();
            if let Some(last) = reads.last_mut()
                && last.blobs[0].location.pack.id == blob.location.pack.id
                && range.start <= last.range.end + GAP_BYTES_MAX
                && range.end <= last.range.start + BATCH_BYTES
            {
                last.range.end = range.end;
                last.blobs.push(blob);
            } else {
                reads.push(PackRead {
                    range,
                    blobs: vec![blob],
                });
            }
        }
        reads
    }

    /// Returns the intact blobs of one request, with their positions in the batch.
    async fn read_together(&self, read: PackRead) -> Result<Vec<(usize, Bytes)>> {
        if let [only] = &read.blobs[..] {
            return Ok(vec![(
                only.position,
                self.read_copy(only.blob, &only.location).await?,
            )]);
        }
        let pack = read.blobs[0].location.pack;
        let base = read.range.start;
        let bytes = self.repository.get(&pack.name(), read.range).await?;
        let cipher = self.repository.cipher(pack);
        let decode_one = move |wanted: WantedBlob| {
            let Range { start, end } = wanted.location.range;
            let frame = bytes.get((start - base) as usize..(end - base) as usize)?;
            Some((
                wanted.position,
                decode(&cipher, start, frame.to_vec(), wanted.blob).ok()?,
            ))
        };
        let blobs = read.blobs;
        let decode_all = move || blobs.into_iter().filter_map(decode_one).collect();
        Ok(self.repository.env.run_blocking(decode_all).await)
    }

    async fn read_copy(&self, blob: BlobRef, copy: &BlobLocation) -> Result<Bytes> {
        let frame = self
            .repository
            .get(&copy.pack.name(), copy.range.clone())
            .await?;
        let cipher = self.repository.cipher(copy.pack);
        let offset = copy.range.start;
        self.repository
            .env
            .run_blocking(move || decode(&cipher, offset, frame.into(), blob))
            .await
    }

    /// Prefers a copy that is not known to be corrupt. Skips one that is too long to be the blob,
    /// so that the references bound the memory.
    fn best_copy(&self, blob: BlobRef, tried: &[ObjectId]) -> Option<BlobLocation> {
        let frame_bytes_max = u64::from(blob.len) + OVERHEAD_BYTES as u64;
        let index = self.index.read();
        let copies = index.copies(&blob.hash).filter(|copy| {
            copy.range.end - copy.range.start <= frame_bytes_max && !tried.contains(&copy.pack.id)
        });
        copies.min_by_key(|copy| !copy.is_intact)
    }

    /// Loads the index again, unless another task has done that since `missing` was removed.
    async fn reload_without(&self, missing: ObjectId) -> Result<()> {
        let Some(reloading) = self.reloading.clone() else {
            return Ok(());
        };
        let reader = self.clone();
        // A task, because a caller that stops polling must not keep the mutex.
        let reload = async move {
            let _reloading = reloading.lock().await;
            if reader.index.read().pack(missing).is_some() {
                let (index, _) = reader.repository.load_index().await?;
                *reader.index.write() = index;
            }
            Ok(())
        };
        self.repository.spawn(reload.boxed()).await
    }
}

fn decode(cipher: &FileCipher, offset: u64, frame: Vec<u8>, blob: BlobRef) -> Result<Bytes> {
    let bytes = cipher.decode(offset, frame, CHUNK_BYTES_MAX.min(blob.len.into()) as usize)?;
    if BlobRef::of(&bytes) != blob {
        return Err(Error::corrupt("a blob does not match its hash"));
    }
    Ok(bytes)
}
