//! Pure: records how an object was divided into parts, for `?partNumber` and GetObjectAttributes.
//! The record is the extended attribute `user.s3.parts`:
//!
//! ```text
//! MD5 of the ETag, 16 bytes │ number of the algorithm, or 0 │ runs │ the digest of each part
//! run: varint(2 · size + 1), varint(count) for several parts of one size; else varint(2 · size)
//! ```
//!
//! Any user who may write the file can set the attribute, and a write through another interface
//! keeps it. So it counts only if it matches the file's ETag and size.

use crate::headers::checksum::Checksum;
use crate::multipart::scheme::{algorithm_of, number_of};
use dfs_client::limits::PARTS_MAX;
use dfs_client::types::{FileInfo, S3Checksum, Xattrs};

const XATTR: &str = "user.s3.parts";
/// The digests are left out if the record would be larger, because every GET and HEAD reads it.
const WITH_DIGESTS_BYTES_MAX: usize = 32 << 10;

/// A part of a completed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredPart {
    /// Its position from 1, whatever number it was uploaded with.
    pub(crate) number: u16,
    /// Bytes.
    pub(crate) size: u64,
    pub(crate) checksum: Option<Checksum>,
}

/// Returns the parts of a file version; `None` unless a multipart upload has written it.
pub(crate) fn parts_of(file: &FileInfo, xattrs: &Xattrs) -> Option<Vec<StoredPart>> {
    decode(
        xattrs.0.get(XATTR)?,
        file.attrs.extensions.get()?,
        file.size,
    )
}

/// Records the parts of the content with this ETag. Their checksums must have one algorithm, or all
/// be absent.
pub(crate) fn record(xattrs: &mut Xattrs, content: S3Checksum, parts: &[StoredPart]) {
    let mut runs = Vec::new();
    for run in parts.chunk_by(|one, next| one.size == next.size) {
        put_varint(&mut runs, 2 * run[0].size + u64::from(run.len() > 1));
        if run.len() > 1 {
            put_varint(&mut runs, run.len() as u64);
        }
    }
    let checksums = parts.iter().filter_map(|part| part.checksum.as_ref());
    let mut algorithm = checksums.clone().next().map(|first| first.algorithm);
    let mut digests: Vec<u8> = checksums.flat_map(|sum| &sum.digest).copied().collect();
    if runs.len() + digests.len() > WITH_DIGESTS_BYTES_MAX {
        algorithm = None;
        digests = Vec::new();
    }
    let value = [&content.md5[..], &[number_of(algorithm)], &runs, &digests].concat();
    xattrs.0.insert(XATTR.to_owned(), value.into());
    // Only thousands of huge parts of different sizes get here. The object matters more.
    if !xattrs.is_within_limit() {
        xattrs.0.remove(XATTR);
    }
}

fn decode(value: &[u8], content: S3Checksum, size: u64) -> Option<Vec<StoredPart>> {
    let count = usize::from(content.parts);
    let (algorithm, mut rest) = value.strip_prefix(&content.md5[..])?.split_first()?;
    let mut sizes = Vec::new();
    let mut left = size;
    while sizes.len() < count.min(PARTS_MAX) {
        let head = take_varint(&mut rest)?;
        let repeats = match head % 2 {
            1 => u16::try_from(take_varint(&mut rest)?).ok()?,
            _ => 1,
        };
        left = left.checked_sub((head / 2).checked_mul(repeats.into())?)?;
        sizes.extend(std::iter::repeat_n(head / 2, repeats.into()));
    }
    let algorithm = algorithm_of(*algorithm);
    let digest_bytes = algorithm.map_or(0, |algorithm| algorithm.digest_bytes());
    if count == 0 || (sizes.len(), left, rest.len()) != (count, 0, count * digest_bytes) {
        return None;
    }
    let part = |(at, size): (usize, u64)| StoredPart {
        number: at as u16 + 1,
        size,
        checksum: algorithm.map(|algorithm| Checksum {
            algorithm,
            digest: rest[at * digest_bytes..][..digest_bytes].to_vec(),
            parts: 0,
        }),
    };
    Some(sizes.into_iter().enumerate().map(part).collect())
}

/// Appends a number in LEB128: seven bits a byte, the lowest first.
fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::checksum::Algorithm;
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    fn parts(sizes: &[u64], algorithm: Option<Algorithm>) -> Vec<StoredPart> {
        let part = |(size, number): (&u64, u16)| StoredPart {
            number,
            size: *size,
            checksum: algorithm.map(|algorithm| Checksum {
                algorithm,
                digest: vec![number as u8; algorithm.digest_bytes()],
                parts: 0,
            }),
        };
        sizes.iter().zip(1..).map(part).collect()
    }

    fn recorded(parts: &[StoredPart]) -> (Vec<u8>, S3Checksum) {
        let mut xattrs = Xattrs::default();
        let md5 = [7; 16];
        let content = S3Checksum {
            md5,
            parts: parts.len() as u16,
        };
        record(&mut xattrs, content, parts);
        (xattrs.0[XATTR].to_vec(), content)
    }

    #[test]
    fn record_has_stable_bytes_and_describes_only_its_content() {
        let parts = parts(&[100, 100, 3], Some(Algorithm::Crc32));
        let (value, content) = recorded(&parts);
        let rest = [1, 0xc9, 1, 2, 6, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3];
        assert_eq!(value, [&[7; 16][..], &rest].concat());
        assert_eq!(decode(&value, content, 203), Some(parts));
        assert_eq!(decode(&value, content, 204), None);
        let md5 = [8; 16];
        assert_eq!(decode(&value, S3Checksum { md5, ..content }, 203), None);
    }

    #[test]
    fn most_parts_of_different_sizes_fit_without_their_digests() {
        let sizes: Vec<u64> = (0..PARTS_MAX as u64).map(|less| (5 << 30) - less).collect();
        let (value, content) = recorded(&parts(&sizes, Some(Algorithm::Sha256)));
        let decoded = decode(&value, content, sizes.iter().sum());
        assert_eq!(decoded, Some(parts(&sizes, None)));
    }

    proptest! {
        #[test]
        fn forged_record_is_ignored_or_adds_up(
            rest in vec(0_u8..8, 0..6), noise in vec(any::<u8>(), 0..24), parts in 0_u16..4, size in 0_u64..6,
        ) {
            let content = S3Checksum { md5: [7; 16], parts };
            for rest in [rest, noise] {
                if let Some(found) = decode(&[&content.md5[..], &rest].concat(), content, size) {
                    assert_eq!(found.len(), usize::from(parts));
                    assert_eq!(found.iter().map(|part| part.size).sum::<u64>(), size);
                }
            }
        }
    }
}
