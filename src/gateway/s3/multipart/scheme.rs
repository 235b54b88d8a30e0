//! Pure: derives the checksum of an object from those of its parts, without reading the content.

use crate::headers::checksum::{Algorithm, Checksum};
use bytes::Bytes;
use s3s::{S3Result, dto, s3_error};

/// The algorithms by their stored numbers, from 1. Append, never reorder.
const NUMBERED: [Algorithm; 6] = [
    Algorithm::Crc32,
    Algorithm::Crc32c,
    Algorithm::Crc64Nvme,
    Algorithm::Sha1,
    Algorithm::Sha256,
    Algorithm::Sha512,
];
/// Marks a composite checksum in a label.
const COMPOSITE_BIT: u8 = 0x80;

/// The kind of checksum that an object gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Scheme {
    pub algorithm: Algorithm,
    /// It is the digest of the parts' digests. Otherwise it is that of all bytes, which only a CRC
    /// allows.
    pub is_composite: bool,
}

impl Scheme {
    /// Returns the scheme for an algorithm and a value of `x-amz-checksum-type`, with the defaults
    /// and restrictions of AWS. The error is `InvalidRequest`.
    pub fn new(algorithm: Algorithm, kind: Option<&str>) -> S3Result<Scheme> {
        let may_compose = algorithm != Algorithm::Crc64Nvme;
        let is_composite = match kind {
            None => may_compose,
            Some(dto::ChecksumType::COMPOSITE) if may_compose => true,
            Some(dto::ChecksumType::FULL_OBJECT) if Crc::of(algorithm).is_some() => false,
            Some(kind) => {
                let name = algorithm.name();
                return Err(s3_error!(
                    InvalidRequest,
                    "the checksum type {kind:?} cannot be used with {name}; leave it out"
                ));
            }
        };
        Ok(Scheme {
            algorithm,
            is_composite,
        })
    }

    /// Returns the byte that stands for a scheme in the id of an upload.
    pub fn label(scheme: Option<Scheme>) -> u8 {
        let is_composite = scheme.is_some_and(|scheme| scheme.is_composite);
        number_of(scheme.map(|scheme| scheme.algorithm)) | (u8::from(is_composite) * COMPOSITE_BIT)
    }

    /// The reverse of [`Scheme::label`].
    pub fn of_label(label: u8) -> Option<Scheme> {
        let algorithm = algorithm_of(label & !COMPOSITE_BIT)?;
        Some(Scheme {
            algorithm,
            is_composite: label & COMPOSITE_BIT != 0 || Crc::of(algorithm).is_none(),
        })
    }

    /// Returns the value of `x-amz-checksum-algorithm`.
    pub fn name(self) -> dto::ChecksumAlgorithm {
        dto::ChecksumAlgorithm::from_static(self.algorithm.name())
    }

    /// Returns the value of `x-amz-checksum-type`.
    pub fn kind(self) -> dto::ChecksumType {
        dto::ChecksumType::from_static(if self.is_composite {
            dto::ChecksumType::COMPOSITE
        } else {
            dto::ChecksumType::FULL_OBJECT
        })
    }

    /// Returns the checksum of the object whose parts have these sizes and digests.
    pub fn combine(self, parts: &[(u64, &[u8])]) -> Checksum {
        let algorithm = self.algorithm;
        let (digest, parts) = match Crc::of(algorithm).filter(|_| !self.is_composite) {
            Some(crc) => (crc.concat(parts), 0),
            None => {
                let digests: Vec<&[u8]> = parts.iter().map(|(_, digest)| *digest).collect();
                (algorithm.digest(&digests.concat()), parts.len() as u16)
            }
        };
        Checksum {
            algorithm,
            digest,
            parts,
        }
    }
}

/// Returns the stored number of an algorithm; 0 for none.
pub(super) fn number_of(algorithm: Option<Algorithm>) -> u8 {
    let index = NUMBERED.iter().position(|it| Some(*it) == algorithm);
    index.map_or(0, |index| index as u8 + 1)
}

/// The reverse of [`number_of`].
pub(super) fn algorithm_of(number: u8) -> Option<Algorithm> {
    NUMBERED.get(usize::from(number.checked_sub(1)?)).copied()
}

/// Encodes the checksum of a part: the number of its algorithm, then the digest. Empty for none.
pub(super) fn encode(checksum: Option<&Checksum>) -> Bytes {
    let encode = |sum: &Checksum| [&[number_of(Some(sum.algorithm))], &sum.digest[..]].concat();
    checksum.map(encode).unwrap_or_default().into()
}

/// The reverse of [`encode`].
pub(super) fn decode(bytes: &[u8]) -> Option<Checksum> {
    let (number, digest) = bytes.split_first()?;
    let algorithm = algorithm_of(*number)?;
    (digest.len() == algorithm.digest_bytes()).then(|| Checksum {
        algorithm,
        digest: digest.to_vec(),
        parts: 0,
    })
}

/// A reflected CRC whose initial value equals its final XOR. Its values are polynomials over GF(2),
/// with the constant term in the highest bit, and crc(A B) = crc(A) · x^(bits of B) + crc(B).
#[derive(Clone, Copy)]
struct Crc {
    polynomial: u64,
    bits: u32,
}

impl Crc {
    /// The polynomials are those of ISO 3309, RFC 3720 and the NVM Command Set Specification.
    fn of(algorithm: Algorithm) -> Option<Crc> {
        let (polynomial, bits) = match algorithm {
            Algorithm::Crc32 => (0xedb8_8320, 32),
            Algorithm::Crc32c => (0x82f6_3b78, 32),
            Algorithm::Crc64Nvme => (0x9a6c_9329_ac4b_c9b5, 64),
            Algorithm::Sha1 | Algorithm::Sha256 | Algorithm::Sha512 => return None,
        };
        Some(Crc { polynomial, bits })
    }

    /// Returns the big-endian CRC of consecutive pieces, from their sizes and big-endian CRCs.
    fn concat(self, pieces: &[(u64, &[u8])]) -> Vec<u8> {
        let mut crc = 0;
        for equal in pieces.chunk_by(|one, next| one.0 == next.0) {
            let shift = self.shift(equal[0].0);
            for (_, digest) in equal {
                let next = (digest.iter()).fold(0, |value, byte| (value << 8) | u64::from(*byte));
                crc = self.multiply(crc, shift) ^ next;
            }
        }
        crc.to_be_bytes()[(u64::BITS - self.bits) as usize / 8..].to_vec()
    }

    /// Returns x^(8 · bytes), by repeated squaring.
    fn shift(self, mut bytes: u64) -> u64 {
        let one = 1_u64 << (self.bits - 1);
        let mut result = one;
        let mut power = one >> 8;
        while bytes > 0 {
            if bytes & 1 == 1 {
                result = self.multiply(result, power);
            }
            power = self.multiply(power, power);
            bytes >>= 1;
        }
        result
    }

    fn multiply(self, left: u64, mut right: u64) -> u64 {
        let mut product = 0;
        for bit in (0..self.bits).rev() {
            product ^= right * ((left >> bit) & 1);
            right = (right >> 1) ^ (self.polynomial * (right & 1));
        }
        product
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    proptest! {
        #[test]
        fn full_object_checksum_is_the_crc_of_all_bytes(parts in vec(vec(any::<u8>(), 0..300), 1..6)) {
            for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
                let digests: Vec<Vec<u8>> = parts.iter().map(|it| algorithm.digest(it)).collect();
                let sizes = parts.iter().map(|part| part.len() as u64);
                let sized: Vec<(u64, &[u8])> = sizes.zip(digests.iter().map(Vec::as_slice)).collect();
                let scheme = Scheme::new(algorithm, Some("FULL_OBJECT")).unwrap();
                assert_eq!(scheme.combine(&sized).digest, algorithm.digest(&parts.concat()));
            }
        }
    }

    #[test]
    fn labels_keep_their_meaning() {
        let label = |algorithm, kind| {
            Scheme::new(algorithm, kind).ok().map(|scheme| {
                assert_eq!(Scheme::of_label(Scheme::label(Some(scheme))), Some(scheme));
                Scheme::label(Some(scheme))
            })
        };
        let defaults = NUMBERED.map(|algorithm| label(algorithm, None).unwrap());
        assert_eq!(defaults, [0x81, 0x82, 0x03, 0x84, 0x85, 0x86]);
        assert_eq!(label(Algorithm::Crc32, Some("FULL_OBJECT")), Some(1));
        assert_eq!(label(Algorithm::Sha256, Some("FULL_OBJECT")), None);
        assert_eq!(label(Algorithm::Crc64Nvme, Some("COMPOSITE")), None);
        assert_eq!(Scheme::of_label(Scheme::label(None)), None);
    }
}
