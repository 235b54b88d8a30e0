//! Pure: frames, the unit of compression, encryption and verification.
//!
//! ```text
//! method (0: plain, 1: zstd) | payload | tag (16 bytes)
//! ```
//!
//! Each file has its own key, derived from its random name, and a frame's nonce is its offset. No
//! name is written twice, so no nonce is reused, and a frame is valid in only one place. Without
//! encryption, the tag is a checksum.

use crate::format::key::RepositoryKey;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use std::cell::RefCell;
use zstd::bulk::{Compressor, Decompressor};

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
const TAG_BYTES: usize = 16;
/// A frame is at most this much longer than its plain bytes.
pub const OVERHEAD_BYTES: usize = 1 + TAG_BYTES;
const FILE_KEY_CONTEXT: &str = "dfs backup 1 file key";
/// The fastest regular level, because compression is most of a backup's processor time.
const ZSTD_LEVEL: i32 = 1;
/// zstd's headers outweigh its gain on anything shorter.
const COMPRESSED_BYTES_MIN: usize = 64;

thread_local! {
    // Creating a context costs more than processing a small file.
    static COMPRESSOR: RefCell<Compressor<'static>> =
        RefCell::new(Compressor::new(ZSTD_LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> =
        RefCell::new(Decompressor::new().expect("there is no dictionary to reject"));
}

/// Returns an uncompressed frame that still needs [`FileCipher::protect`].
pub fn plain(bytes: &[u8]) -> Vec<u8> {
    [&[PLAIN][..], bytes, &[0; TAG_BYTES][..]].concat()
}

/// Like [`plain`], but compresses the bytes if that makes them shorter.
pub fn compressed(bytes: &[u8]) -> Vec<u8> {
    if bytes.len() < COMPRESSED_BYTES_MIN {
        return plain(bytes);
    }
    let mut frame = vec![0; bytes.len() + OVERHEAD_BYTES];
    let payload = &mut frame[1..=bytes.len()];
    match COMPRESSOR.with_borrow_mut(|zstd| zstd.compress_to_buffer(bytes, &mut *payload)) {
        Ok(len) => {
            frame[0] = ZSTD;
            frame.truncate(len + OVERHEAD_BYTES);
        }
        // The result does not fit.
        Err(_) => payload.copy_from_slice(bytes),
    }
    frame
}

/// Protects and verifies the frames of one file.
pub enum FileCipher {
    Checksum([u8; 32]),
    Encryption(Box<LessSafeKey>),
}

impl FileCipher {
    /// Derives the cipher of the file with this name within the repository, such as `packs/ID`.
    pub fn new(key: Option<&RepositoryKey>, name: &str) -> FileCipher {
        let mut hasher = blake3::Hasher::new_derive_key(FILE_KEY_CONTEXT);
        hasher.update(key.map(RepositoryKey::secret).unwrap_or_default());
        let file_key = *hasher.update(name.as_bytes()).finalize().as_bytes();
        if key.is_none() {
            return FileCipher::Checksum(file_key);
        }
        let key = UnboundKey::new(&CHACHA20_POLY1305, &file_key).expect("the key has 32 bytes");
        FileCipher::Encryption(Box::new(LessSafeKey::new(key)))
    }

    /// Sets the tag of the frame that starts at `offset` of the file, and encrypts it in place.
    pub fn protect(&self, offset: u64, frame: &mut [u8]) {
        let (body, tag) = frame.split_at_mut(frame.len() - TAG_BYTES);
        match self {
            FileCipher::Checksum(key) => tag.copy_from_slice(&checksum(key, body)),
            FileCipher::Encryption(key) => {
                let sealed = key.seal_in_place_separate_tag(nonce(offset), Aad::empty(), body);
                tag.copy_from_slice(sealed.expect("a frame is far below 256 GiB").as_ref());
            }
        }
    }

    /// Verifies the frame that starts at `offset` of the file, and returns its plain bytes.
    ///
    /// # Errors
    /// `corrupt` if the frame was changed or moved, or holds more than `bytes_max`.
    pub fn decode(&self, offset: u64, mut frame: Vec<u8>, bytes_max: usize) -> Result<Bytes> {
        self.unprotect(offset, &mut frame)?;
        content(&frame.into(), bytes_max)
    }

    /// Verifies and decrypts a frame in place, after which it can be protected for another file.
    ///
    /// # Errors
    /// `corrupt` if the frame was changed or moved.
    pub fn unprotect(&self, offset: u64, frame: &mut [u8]) -> Result<()> {
        if frame.len() < OVERHEAD_BYTES {
            return Err(corrupt("it is truncated"));
        }
        let body_len = frame.len() - TAG_BYTES;
        let is_intact = match self {
            FileCipher::Checksum(key) => frame[body_len..] == checksum(key, &frame[..body_len]),
            FileCipher::Encryption(key) => key
                .open_in_place(nonce(offset), Aad::empty(), frame)
                .is_ok(),
        };
        if !is_intact {
            return Err(corrupt("its checksum does not match"));
        }
        Ok(())
    }
}

/// Returns the plain bytes of an unprotected frame.
///
/// # Errors
/// `corrupt` if it is malformed or holds more than `bytes_max`.
pub fn content(frame: &Bytes, bytes_max: usize) -> Result<Bytes> {
    let bytes = match &frame[..frame.len().saturating_sub(TAG_BYTES)] {
        [PLAIN, payload @ ..] if payload.len() <= bytes_max => Some(frame.slice_ref(payload)),
        [ZSTD, payload @ ..] => decompress(payload, bytes_max),
        _ => None,
    };
    bytes.ok_or_else(|| corrupt("it is malformed or too large"))
}

fn decompress(payload: &[u8], bytes_max: usize) -> Option<Bytes> {
    let len = zstd::zstd_safe::get_frame_content_size(payload).ok()??;
    if len > bytes_max as u64 {
        return None;
    }
    let mut bytes: Vec<u8> = Vec::with_capacity(len as usize);
    DECOMPRESSOR
        .with_borrow_mut(|zstd| zstd.decompress_to_buffer(payload, &mut bytes))
        .ok()?;
    Some(bytes.into())
}

fn checksum(key: &[u8; 32], body: &[u8]) -> [u8; TAG_BYTES] {
    let hash = blake3::keyed_hash(key, body);
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn nonce(offset: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn corrupt(cause: &str) -> Error {
    Error::corrupt(format!("data in the repository is corrupt ({cause})"))
}
