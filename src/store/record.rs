//! Checksums of metadata records: XXH3-64 over the key (without its keyspace) and the value, so
//! that a value under the wrong key is detected too. The checksum follows the value as eight
//! little-endian bytes. Subtree checksums add up the same hash.

use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Bytes a checksum adds to a value.
pub const CHECKSUM_BYTES: usize = 8;

/// A record of up to this size is copied and hashed in one call, which is faster than setting up a
/// streaming hash.
const SHORT_BYTES_MAX: usize = 256;

/// Returns the hash of a record. The key's length is hashed first, so that the boundary between key
/// and value is unambiguous.
pub fn record_hash(key: &[u8], value: &[u8]) -> u64 {
    let parts = [&(key.len() as u32).to_le_bytes()[..], key, value];
    if parts.iter().map(|part| part.len()).sum::<usize>() > SHORT_BYTES_MAX {
        let mut hash = Xxh3::new();
        parts.iter().for_each(|part| hash.update(part));
        return hash.digest();
    }
    let mut joined = [0; SHORT_BYTES_MAX];
    let mut len = 0;
    for part in parts {
        joined[len..len + part.len()].copy_from_slice(part);
        len += part.len();
    }
    xxh3_64(&joined[..len])
}

/// Returns the stored form of a value: the value followed by its checksum.
pub fn with_checksum(key: &[u8], value: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(value.len() + CHECKSUM_BYTES);
    out.extend_from_slice(value);
    out.extend_from_slice(&record_hash(key, value).to_le_bytes());
    out.freeze()
}

/// Verifies a stored form and returns its value.
///
/// # Errors
/// `corrupt`, with the key, if the checksum does not match.
pub fn verify<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8]> {
    let corrupt = || {
        let shown: String = key.iter().take(64).map(|b| format!("{b:02x}")).collect();
        Error::new(
            Code::Corrupt,
            format!("metadata record {shown} is corrupt (checksum mismatch)"),
        )
    };
    let value_len = stored
        .len()
        .checked_sub(CHECKSUM_BYTES)
        .ok_or_else(corrupt)?;
    let (value, sum) = stored.split_at(value_len);
    if sum != record_hash(key, value).to_le_bytes() {
        return Err(corrupt());
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_records_have_the_streaming_hash() {
        for len in 0..2 * SHORT_BYTES_MAX {
            let value: Vec<u8> = (0..len).map(|at| at as u8).collect();
            let mut hash = Xxh3::new();
            for part in [&3u32.to_le_bytes()[..], b"key", &value] {
                hash.update(part);
            }
            assert_eq!(record_hash(b"key", &value), hash.digest());
        }
    }

    #[test]
    fn detects_every_flipped_bit_and_a_wrong_key() {
        let stored = with_checksum(b"key", b"value");
        assert_eq!(verify(b"key", &stored).unwrap(), b"value");
        assert!(verify(b"kez", &stored).is_err());
        assert!(verify(b"key", b"short").is_err());
        for bit in 0..stored.len() * 8 {
            let mut bytes = stored.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(verify(b"key", &bytes).is_err());
        }
    }
}
