//! Writes a chunk file under its temporary name: hashes, compresses and writes each slice, and then
//! verifies the fragment and appends the frame table, the hashes and the footer.

use crate::chunks::fail_stop::FailStop;
use crate::chunks::large::file::update_builder;
use crate::chunks::large::frames::FrameEncoder;
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::large::verifier::Verifier;
use crate::chunks::layout::{Codec, Encoding, Footer};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::Compression;
use dfs_env::{DiskFile, Env};
use std::path::PathBuf;
use std::sync::Arc;

/// A chunk file that is being written.
pub struct TemporaryFile {
    pub path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Its codec and stored length are set at the end.
    footer: Footer,
    /// `None` if the caller hashes the bytes.
    builder: Option<OutboardBuilder>,
    /// `None` without compression.
    encoder: Option<FrameEncoder>,
    /// Bytes in the file.
    written: u64,
    /// The bytes that follow them. They are written once they reach `write_bytes`.
    unwritten: Vec<Bytes>,
    write_bytes: usize,
    /// Bytes of the fragment that have not arrived.
    missing_bytes: u64,
    /// Set during a write, so it stays set if that fails or is cancelled.
    is_poisoned: bool,
}

impl TemporaryFile {
    pub fn new(
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        footer: Footer,
        compression: Compression,
        write_bytes: usize,
    ) -> TemporaryFile {
        let group_bytes = u64::from(footer.group_bytes);
        let start = footer.data_start().unwrap_or(0);
        TemporaryFile {
            path,
            file,
            footer,
            builder: Some(OutboardBuilder::starting_at(group_bytes, start)),
            encoder: (compression == Compression::Zstd)
                .then(|| FrameEncoder::new(group_bytes, footer.fragment_len())),
            written: 0,
            unwritten: Vec::new(),
            write_bytes,
            missing_bytes: footer.fragment_len(),
            is_poisoned: false,
        }
    }

    pub fn group_bytes(&self) -> usize {
        self.footer.group_bytes as usize
    }

    /// Stops hashing a data fragment. Replicas and parity need their own outboard.
    pub fn skip_hashing(&mut self) {
        let id = self.footer.id;
        if id.chunk.redundancy.is_erasure_coded() && !id.is_parity() {
            self.builder = None;
        }
    }

    /// Hashes one slice while it is compressed and written. All slices but the last are whole groups.
    pub async fn write(&mut self, env: &Env, guard: &FailStop, slice: Bytes) -> Result<()> {
        self.poison()?;
        let builder = self.builder.take();
        let hashing = async { Some(update_builder(env, builder?, slice.clone()).await) };
        let (builder, written) = tokio::join!(hashing, self.append(env, slice.clone()));
        written.map_err(|e| guard.failed_write("write chunk", &self.path, &e))?;
        self.builder = builder;
        self.is_poisoned = false;
        Ok(())
    }

    async fn append(&mut self, env: &Env, slice: Bytes) -> std::io::Result<()> {
        self.missing_bytes -= slice.len() as u64;
        let mut must_write = self.missing_bytes == 0;
        match self.encoder.take_if(|encoder| !encoder.try_skip(&slice)) {
            None => self.unwritten.push(slice),
            Some(mut encoder) => {
                let completes_frame = encoder.completes_frame(slice.len());
                let work = move || (encoder.encode(&slice), encoder);
                let (frames, encoder) = if completes_frame {
                    env.run_blocking(work).await
                } else {
                    work()
                };
                self.encoder = Some(encoder);
                self.unwritten.extend(frames);
                // A small frame may keep the encoder's entire buffer alive.
                must_write |= completes_frame;
            }
        }
        let len: usize = self.unwritten.iter().map(Bytes::len).sum();
        if must_write || len >= self.write_bytes {
            let parts = std::mem::take(&mut self.unwritten);
            self.file.write_behind(self.written, parts).await?;
            self.written += len as u64;
        }
        Ok(())
    }

    /// Verifies the fragment, and completes and syncs the file.
    ///
    /// # Errors
    /// `corrupt` if the bytes or the trailer do not belong to the fragment; `no_space`.
    pub async fn finish(
        &mut self,
        guard: &FailStop,
        trailer: Option<FragmentTrailer>,
    ) -> Result<Encoding> {
        self.poison()?;
        let mut footer = self.footer;
        let verifier = Verifier::for_received(&footer, self.builder.take(), trailer)?;
        let end = self.written;
        let mut parts = Vec::new();
        footer.encoding.stored_len = end as u32;
        footer.encoding.codec = match self.encoder.take() {
            None => Codec::Off,
            Some(_) if end == footer.fragment_len() => Codec::Incompressible,
            Some(encoder) => {
                parts.push(Bytes::from(encoder.finish()));
                Codec::Zstd
            }
        };
        assert!(footer.is_valid(), "invariant 1: the file has every byte");
        parts.push(verifier.encode());
        parts.push(Bytes::copy_from_slice(&footer.encode()));
        let synced = self.file.write_bulk_sync(end, parts).await;
        synced.map_err(|e| guard.failed_write("sync chunk", &self.path, &e))?;
        self.file.drop_cache(0, end);
        Ok(footer.encoding)
    }

    /// Marks the start of a write. Fails if an earlier one did not complete.
    fn poison(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_poisoned, true) {
            return Err(Error::failed("the chunk's writer has failed"));
        }
        Ok(())
    }
}
