//! Pure: the checksums of the headers `x-amz-checksum-*`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256, Sha512};
use s3s::{S3Result, dto, s3_error};

use crate::error::not_implemented;

/// A checksum algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
    Sha512,
}

impl Algorithm {
    /// Each algorithm with its name, its header and the bytes of its digest.
    const TABLE: [(Algorithm, &'static str, &'static str, usize); 6] = [
        (Self::Crc32, "CRC32", "x-amz-checksum-crc32", 4),
        (Self::Crc32c, "CRC32C", "x-amz-checksum-crc32c", 4),
        (Self::Crc64Nvme, "CRC64NVME", "x-amz-checksum-crc64nvme", 8),
        (Self::Sha1, "SHA1", "x-amz-checksum-sha1", 20),
        (Self::Sha256, "SHA256", "x-amz-checksum-sha256", 32),
        (Self::Sha512, "SHA512", "x-amz-checksum-sha512", 64),
    ];

    fn all() -> impl Iterator<Item = Algorithm> {
        Self::TABLE.iter().map(|row| row.0)
    }

    /// Parses a name such as `CRC32`, in any case. The error is 501.
    pub(crate) fn parse(name: &str) -> S3Result<Algorithm> {
        let found = Self::all().find(|known| known.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| not_implemented(format_args!("the checksum algorithm {name:?}")))
    }

    /// Returns the algorithm whose digest a header or trailer of this name carries.
    pub(crate) fn of_header(name: &str) -> Option<Algorithm> {
        Self::all().find(|known| known.header().eq_ignore_ascii_case(name))
    }

    /// Returns the name, such as `CRC32`.
    pub(crate) fn name(self) -> &'static str {
        Self::TABLE[self as usize].1
    }

    /// Returns the name of the header, such as `x-amz-checksum-crc32`.
    pub(crate) fn header(self) -> &'static str {
        Self::TABLE[self as usize].2
    }

    /// Returns the length of a digest.
    pub(crate) fn digest_bytes(self) -> usize {
        Self::TABLE[self as usize].3
    }

    /// Returns the digest of `bytes`. That of a CRC is big-endian.
    pub(crate) fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let mut hasher = Hasher::new(self);
        hasher.update(bytes);
        hasher.finish().digest
    }
}

/// The checksum of an object or of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    pub(crate) digest: Vec<u8>,
    /// 0: the digest of all bytes. Otherwise the digest of the digests of this many parts.
    pub(crate) parts: u16,
}

impl Checksum {
    /// Parses the text that [`Checksum::text`] writes. The error is `BadDigest`.
    pub(crate) fn parse(algorithm: Algorithm, text: &[u8]) -> S3Result<Checksum> {
        let parsed = || {
            let text = str::from_utf8(text).ok()?;
            let (digest, parts) = text.split_once('-').unwrap_or((text, "0"));
            let digest = BASE64.decode(digest).ok()?;
            (digest.len() == algorithm.digest_bytes()).then_some(Checksum {
                algorithm,
                digest,
                parts: parts.parse().ok()?,
            })
        };
        parsed().ok_or_else(|| {
            s3_error!(
                BadDigest,
                "{} is not the base64 of {} bytes",
                algorithm.header(),
                algorithm.digest_bytes()
            )
        })
    }

    /// Returns the checksum among a request's headers or trailers, if there is one.
    pub(crate) fn from_headers(headers: &HeaderMap) -> S3Result<Option<Checksum>> {
        let mut found = Algorithm::all().flat_map(|algorithm| {
            let values = headers.get_all(algorithm.header()).into_iter();
            values.map(move |value| Checksum::parse(algorithm, value.as_bytes()))
        });
        match (found.next(), found.next()) {
            (first, None) => first.transpose(),
            (_, Some(_)) => Err(s3_error!(
                InvalidRequest,
                "the request has several x-amz-checksum headers; send only one"
            )),
        }
    }

    /// Returns the digest in base64, followed by `-N` if it is composed of N parts.
    pub(crate) fn text(&self) -> String {
        let digest = BASE64.encode(&self.digest);
        match self.parts {
            0 => digest,
            parts => format!("{digest}-{parts}"),
        }
    }

    /// Returns the value of `x-amz-checksum-type`.
    pub(crate) fn kind(&self) -> dto::ChecksumType {
        dto::ChecksumType::from_static(match self.parts {
            0 => dto::ChecksumType::FULL_OBJECT,
            _ => dto::ChecksumType::COMPOSITE,
        })
    }

    /// Adds the checksum and its type to the headers of a response.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let value = |text: &str| text.parse().expect("the text is printable ASCII");
        headers.insert(self.algorithm.header(), value(&self.text()));
        headers.insert("x-amz-checksum-type", value(self.kind().as_str()));
    }
}

/// Sets the field `checksum_ALGORITHM` of an output from an `Option<&Checksum>`.
macro_rules! set_checksum {
    ($output:expr, $checksum:expr) => {{
        use $crate::headers::checksum::{Algorithm as A, Checksum as C};
        let checksum: Option<&C> = $checksum;
        if let Some(checksum) = checksum {
            let text = Some(checksum.text());
            match checksum.algorithm {
                A::Crc32 => $output.checksum_crc32 = text,
                A::Crc32c => $output.checksum_crc32c = text,
                A::Crc64Nvme => $output.checksum_crc64nvme = text,
                A::Sha1 => $output.checksum_sha1 = text,
                A::Sha256 => $output.checksum_sha256 = text,
                A::Sha512 => $output.checksum_sha512 = text,
            }
        }
    }};
}
pub(crate) use set_checksum;

/// Computes a checksum piece by piece.
pub(crate) enum Hasher {
    Crc32(Crc32),
    Crc32c(Crc32c),
    Crc64Nvme(Crc64Nvme),
    Sha1(Sha1),
    Sha256(Sha256),
    Sha512(Sha512),
}

impl Hasher {
    pub(crate) fn new(algorithm: Algorithm) -> Hasher {
        match algorithm {
            Algorithm::Crc32 => Hasher::Crc32(Crc32::new()),
            Algorithm::Crc32c => Hasher::Crc32c(Crc32c::new()),
            Algorithm::Crc64Nvme => Hasher::Crc64Nvme(Crc64Nvme::new()),
            Algorithm::Sha1 => Hasher::Sha1(Sha1::new()),
            Algorithm::Sha256 => Hasher::Sha256(Sha256::new()),
            Algorithm::Sha512 => Hasher::Sha512(Sha512::new()),
        }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Hasher::Crc32(state) => state.update(bytes),
            Hasher::Crc32c(state) => state.update(bytes),
            Hasher::Crc64Nvme(state) => state.update(bytes),
            Hasher::Sha1(state) => state.update(bytes),
            Hasher::Sha256(state) => state.update(bytes),
            Hasher::Sha512(state) => state.update(bytes),
        }
    }

    pub(crate) fn finish(self) -> Checksum {
        let (algorithm, digest) = match self {
            Hasher::Crc32(state) => (Algorithm::Crc32, state.finalize().to_vec()),
            Hasher::Crc32c(state) => (Algorithm::Crc32c, state.finalize().to_vec()),
            Hasher::Crc64Nvme(state) => (Algorithm::Crc64Nvme, state.finalize().to_vec()),
            Hasher::Sha1(state) => (Algorithm::Sha1, state.finalize().to_vec()),
            Hasher::Sha256(state) => (Algorithm::Sha256, state.finalize().to_vec()),
            Hasher::Sha512(state) => (Algorithm::Sha512, state.finalize().to_vec()),
        };
        Checksum {
            algorithm,
            digest,
            parts: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_crcs_have_their_published_check_values() {
        let check = |algorithm: Algorithm| algorithm.digest(b"123456789");
        assert_eq!(check(Algorithm::Crc32), 0xcbf4_3926_u32.to_be_bytes());
        assert_eq!(check(Algorithm::Crc32c), 0xe306_9283_u32.to_be_bytes());
        let nvme = 0xae8b_1486_0a79_9888_u64;
        assert_eq!(check(Algorithm::Crc64Nvme), nvme.to_be_bytes());
    }

    proptest! {
        #[test]
        fn a_checksum_survives_its_header(bytes: Vec<u8>, parts: u16) {
            for algorithm in Algorithm::all() {
                let checksum = Checksum { algorithm, digest: algorithm.digest(&bytes), parts };
                let mut headers = HeaderMap::new();
                checksum.add_to(&mut headers);
                prop_assert_eq!(Checksum::from_headers(&headers).unwrap(), Some(checksum));
            }
        }

        #[test]
        fn only_a_digest_of_the_right_length_is_accepted(text in "[A-C=\\-0-9]{0,12}") {
            if let Ok(checksum) = Checksum::parse(Algorithm::Crc32, text.as_bytes()) {
                prop_assert_eq!(checksum.digest.len(), 4);
            }
        }
    }
}
