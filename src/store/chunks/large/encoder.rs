//! Turns the slices of a fragment into its stored form, for a file or a record: hashes and compresses
//! each, and then verifies the fragment and encodes its frame table and hashes.

use crate::chunks::large::file::update_builder;
use crate::chunks::large::frames::FrameEncoder;
use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::large::verifier::Verifier;
use crate::chunks::layout::{Codec, Footer};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::Compression;
use dfs_env::Env;

/// Encodes one fragment. It is unusable after a call was cancelled.
pub struct FragmentEncoder {
    /// Its codec and stored length are set at the end.
    footer: Footer,
    /// `None` if the caller hashes the bytes.
    builder: Option<OutboardBuilder>,
    /// `None` without compression.
    frames: Option<FrameEncoder>,
    /// Bytes of stored data so far.
    stored_len: usize,
}

impl FragmentEncoder {
    pub fn new(footer: Footer, compression: Compression) -> FragmentEncoder {
        let group_bytes = u64::from(footer.group_bytes);
        let start = footer.data_start().unwrap_or(0);
        FragmentEncoder {
            footer,
            builder: Some(OutboardBuilder::starting_at(group_bytes, start)),
            frames: (compression == Compression::Zstd)
                .then(|| FrameEncoder::new(group_bytes, footer.fragment_len())),
            stored_len: 0,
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

    /// Hashes one slice while it is compressed, and adds the stored data that is complete to `out`. All
    /// slices but the last are whole groups.
    pub async fn add(&mut self, env: &Env, slice: Bytes, out: &mut Vec<Bytes>) {
        let builder = self.builder.take();
        let hashing = async { Some(update_builder(env, builder?, slice.clone()).await) };
        let before = out.len();
        let (builder, ()) = tokio::join!(hashing, self.compress(env, slice.clone(), out));
        self.builder = builder;
        self.stored_len += out[before..].iter().map(Bytes::len).sum::<usize>();
    }

    async fn compress(&mut self, env: &Env, slice: Bytes, out: &mut Vec<Bytes>) {
        let Some(mut encoder) = self.frames.take_if(|encoder| !encoder.try_skip(&slice)) else {
            return out.push(slice);
        };
        let completes_frame = encoder.completes_frame(slice.len());
        let work = move || (encoder.encode(&slice), encoder);
        let (frames, encoder) = if completes_frame {
            env.run_blocking(work).await
        } else {
            work()
        };
        self.frames = Some(encoder);
        out.extend(frames);
    }

    /// Verifies the fragment after its last slice. Returns its footer and its hashes.
    ///
    /// # Errors
    /// `corrupt` if the bytes or the trailer do not belong to the fragment.
    pub fn finish(&mut self, trailer: Option<FragmentTrailer>) -> Result<(Footer, Bytes)> {
        let mut footer = self.footer;
        let verifier = Verifier::for_received(&footer, self.builder.take(), trailer)?;
        let mut hashes = Vec::new();
        footer.encoding.stored_len = self.stored_len as u32;
        footer.encoding.codec = match self.frames.take() {
            None => Codec::Off,
            Some(_) if self.stored_len as u64 == footer.fragment_len() => Codec::Incompressible,
            Some(encoder) => {
                hashes = encoder.finish();
                Codec::Zstd
            }
        };
        hashes.extend_from_slice(&verifier.encode());
        assert!(footer.is_valid(), "invariant 1: every byte is stored");
        assert_eq!(hashes.len(), footer.hashes_len());
        Ok((footer, hashes.into()))
    }
}
