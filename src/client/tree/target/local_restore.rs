//! Writes the files of a backup to a local directory, or one of them to a stream. Neither needs a
//! cluster. Files are placed as in a download: under a temporary name, and never through a link.

use crate::download::cat::output_error;
use crate::download::reader::zeros;
use crate::local::{Attributes, ContentIdentity, Entry, PartFile};
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::transfer::progress::Progress;
use crate::transfer::report::NotKept;
use crate::transfer::restore::{
    PartStore, RestoreEntry, RestoreFile, RestoreOptions, RestorePart, RestoreTree, read_contents,
};
use crate::tree::directory::Item;
use crate::tree::tally::Tally;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{
    ChunkHash, ClusterId, ClusterIncarnation, ETag, FileId, FileVersion, Special,
};
use dfs_env::Env;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Files up to this size are read in batches, and written with one call.
const SMALL_BYTES_MAX: u64 = MIB;
/// Parts of one file in flight: one is fetched, one verified and one written.
const PARTS_IN_FLIGHT: usize = 3;

/// A file of a backup, with its local name and attributes.
type LocalFile<'a> = (&'a Item, &'a RestoreEntry, Entry, Attributes);

/// What the files of one restore share.
pub(in crate::tree) struct LocalRestore<'a> {
    env: &'a Env,
    /// See [`RestoreTree::id`].
    id: [u8; 16],
    store: Arc<dyn PartStore>,
    pacer: Pacer,
    memory: MemoryShare,
}

impl<'a> LocalRestore<'a> {
    pub(in crate::tree) fn new(
        env: &'a Env,
        id: [u8; 16],
        store: Arc<dyn PartStore>,
        options: RestoreOptions,
    ) -> Self {
        LocalRestore {
            env,
            id,
            store,
            pacer: Pacer::new(options.window_bytes, options.bytes_per_second),
            memory: MemoryShare::new(options.window_bytes),
        }
    }

    pub(super) fn write<'s>(
        &'s self,
        files: Vec<LocalFile<'s>>,
        tally: &'s Tally<'_>,
    ) -> BoxFuture<'s, Result<()>> {
        let is_large = |file: &LocalFile<'_>| file.1.large_file(SMALL_BYTES_MAX).is_some();
        let (large, small): (Vec<_>, Vec<_>) = files.into_iter().partition(is_large);
        Box::pin(async move {
            self.write_small(small, tally).await?;
            for (item, entry, name, attributes) in large {
                let file = entry.file().expect("only a regular file is large");
                let path = name.path();
                let written = self.write_large(entry, file, name, attributes, tally.progress);
                match written.await {
                    Ok((sent, not_kept)) => {
                        let bytes = [file.size, sent, file.stored_bytes() - sent];
                        tally.count_copy(item, bytes, not_kept);
                    }
                    Err(error) => tally.fail_item(item, error.at(path.display()))?,
                }
            }
            Ok(())
        })
    }

    async fn write_small(&self, files: Vec<LocalFile<'_>>, tally: &Tally<'_>) -> Result<()> {
        let bytes = files.iter().map(|file| file.1.size()).sum();
        let _memory = self.memory.acquire(bytes).await;
        self.pacer.throttle(bytes).await;
        let contents = read_contents(&*self.store, files.iter().map(|it| it.1).collect()).await;
        let mut items = Vec::new();
        let mut writes = Vec::new();
        for ((item, entry, name, attributes), content) in files.into_iter().zip(contents) {
            let special = entry.special().cloned();
            let tag = self.part_tag(entry);
            items.push(item);
            writes.push(move || {
                let placed = content.and_then(|it| place(&name, &attributes, tag, special, &it));
                placed.map_err(|error| error.at(name.path().display()))
            });
        }
        let write_all = move || Vec::from_iter(writes.into_iter().map(|write| write()));
        for (item, placed) in items
            .into_iter()
            .zip(self.env.run_blocking(write_all).await)
        {
            let size = item.pair.source().size;
            match placed {
                Ok(Some(not_kept)) => tally.count_copy(item, [size, size, 0], not_kept),
                Ok(None) => tally.report.lock().not_kept.special_files += 1,
                Err(error) => tally.fail_item(item, error)?,
            }
        }
        tally.progress.advance(bytes);
        Ok(())
    }

    /// Writes a file through a part file that a later run continues, unless the content is corrupt.
    /// Returns the number of bytes that it has read from the backup.
    async fn write_large(
        &self,
        entry: &RestoreEntry,
        file: &RestoreFile,
        name: Entry,
        attributes: Attributes,
        progress: &dyn Progress,
    ) -> Result<(u64, NotKept)> {
        // The id and the path determine the content, so there is only one version.
        let identity = ContentIdentity {
            cluster: ClusterId(self.id),
            path: entry.path.clone(),
            etag: ETag {
                id: FileId(0),
                version: FileVersion(1),
                incarnation: ClusterIncarnation::default(),
            },
        };
        let tag = self.part_tag(entry);
        let size = file.size;
        let open = move || {
            let part_file = match PartFile::resumable(&name, &identity)? {
                Some(part_file) => part_file,
                None => name.replacing_part(tag, || PartFile::temporary(&name, tag))?,
            };
            part_file.set_len(size).map(|()| part_file)
        };
        let part_file = Arc::new(self.env.run_blocking(open).await?);
        progress.advance(file.size - file.stored_bytes());
        let write = |index: usize| {
            let part = &file.parts[index];
            let written = self.write_part(&part_file, index as u64, part);
            written
                .inspect(move |_| progress.advance(part.bytes()))
                .boxed()
        };
        let writes = stream::iter(0..file.parts.len()).map(write);
        let writes = writes.buffer_unordered(PARTS_IN_FLIGHT).boxed();
        let sent = writes.try_fold(0, async |sum, bytes| Ok(sum + bytes)).await;
        let finish = move || {
            if sent.as_ref().is_err_and(|it| it.code == Code::Corrupt) {
                part_file.discard();
            }
            let sent = sent?;
            let in_flight = || Error::failed("a write to the local file is in flight");
            let part_file = Arc::into_inner(part_file).ok_or_else(in_flight)?;
            Ok((sent, part_file.finish(&attributes, false)?))
        };
        self.env.run_blocking(finish).await
    }

    /// Returns the number of bytes that it has read: none if an earlier run has written the part.
    async fn write_part(&self, to: &Arc<PartFile>, index: u64, part: &RestorePart) -> Result<u64> {
        let _memory = self.memory.acquire(part.bytes()).await;
        let is_present = to.is_resumed() && {
            let to = to.clone();
            let part = part.clone();
            let check = move || to.is_marked(index) && part.is_in(&to.file);
            self.env.run_blocking(check).await
        };
        if is_present {
            return Ok(0);
        }
        self.pacer.throttle(part.bytes()).await;
        let bytes = part.read(&self.store).await?;
        let to = to.clone();
        let span = part.span.clone();
        let write = move || {
            let written = to.file.write_all_at(&bytes, span.start);
            written.map_err(|e| to.file.write_error(e))?;
            to.file.finish_range(span.start, span.end);
            to.mark(index)
        };
        self.env.run_blocking(write).await.map(|()| part.bytes())
    }

    /// Returns the tag of an entry's temporary name. It is the same in each run, so that the next
    /// run removes what a killed one has left.
    fn part_tag(&self, entry: &RestoreEntry) -> u64 {
        let hash = ChunkHash::of(&[&self.id[..], entry.path.as_str().as_bytes()].concat());
        u64::from_le_bytes(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Places a small or special file. `None`: this process may not create such a file. Blocking.
fn place(
    name: &Entry,
    attributes: &Attributes,
    tag: u64,
    special: Option<Special>,
    bytes: &Bytes,
) -> Result<Option<NotKept>> {
    if let Some(special) = special {
        return name.replacing_part(tag, || name.place_special(&special, attributes, false, tag));
    }
    let part_file = name.replacing_part(tag, || PartFile::temporary(name, tag))?;
    let written = part_file.file.write_all_at(bytes, 0);
    written.map_err(|e| part_file.file.write_error(e))?;
    part_file.finish(attributes, false).map(Some)
}

impl<'a> RestoreTree<'a> {
    /// Writes the root, which must be a regular file, to `to`. Holes are written as zeros.
    ///
    /// # Errors
    /// `conflict` for another type; the store's error, after the parts before it were written.
    pub fn write_stream(
        mut self,
        to: &'a mut (dyn AsyncWrite + Send + Unpin),
        options: RestoreOptions,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let root = self.entries.try_next().await?;
            let Some(file) = root.as_ref().and_then(RestoreEntry::file) else {
                return Err(Error::new(Code::Conflict, "it is not a regular file"));
            };
            let pacer = Pacer::new(options.window_bytes, options.bytes_per_second);
            let mut offset = 0;
            // Nothing is read ahead, because a request would time out while the consumer pauses.
            for part in &file.parts {
                write_zeros(to, part.span.start - offset).await?;
                pacer.throttle(part.bytes()).await;
                let bytes = part.read(&self.store).await?;
                to.write_all(&bytes).await.map_err(output_error)?;
                offset = part.span.end;
            }
            write_zeros(to, file.size - offset).await?;
            to.flush().await.map_err(output_error)
        })
    }
}

async fn write_zeros(to: &mut (dyn AsyncWrite + Send + Unpin), mut bytes: u64) -> Result<()> {
    while bytes > 0 {
        for piece in zeros(bytes.min(MIB) as usize) {
            to.write_all(&piece).await.map_err(output_error)?;
            bytes -= piece.len() as u64;
        }
    }
    Ok(())
}
