//! Pure: verifies the content of an imported object, and chooses the ETag of its copy.
//!
//! One digest that matches is enough. If none does, the content is corrupt only if one of them had
//! to match. An ETag need not: that of an encrypted object is no MD5, and servers append `-1` to
//! random ones.

use dfs_client::limits::PARTS_MAX;
use dfs_client::types::{S3Checksum, Xattrs};
use dfs_client::{Error, ObjectAttrs, Result};
use http::HeaderMap;
use md5_many::Md5State;

use crate::headers::checksum::{Checksum, Hasher};
use crate::headers::{etag, metadata};
use crate::multipart::{StoredPart, record_parts};

/// Returns the number of parts that an ETag without quotes names; 0 unless it is a multipart one.
pub fn part_count(etag: &str) -> u16 {
    parse(etag).map_or(0, |etag| etag.parts)
}

/// Computes the digests of an object piece by piece. The caller checks its length.
pub struct Verifier {
    /// The source's ETag, if it has a form that a file can store.
    etag: Option<S3Checksum>,
    is_encrypted: bool,
    checksum: Option<Checksum>,
    /// Computes the checksum of all bytes, unless that of the source is composite.
    whole: Option<Hasher>,
    /// The sizes of the parts. An object whose parts are unknown is one part.
    sizes: Vec<u64>,
    finished: Vec<StoredPart>,
    finished_md5s: Vec<u8>,
    /// The length and the digests of the current part so far.
    part_bytes: u64,
    part_md5: Md5State,
    part_hasher: Option<Hasher>,
}

/// Content that is not known to be corrupt.
pub struct Verified {
    /// What to commit with it.
    pub attrs: ObjectAttrs,
    /// The ETag or the checksum of the source matches it.
    pub has_match: bool,
}

impl Verifier {
    /// `etag` has no quotes, and `headers` describe the entire object. `sizes` are those of its
    /// [`part_count`] parts, or else only its own size.
    pub fn new(etag: &str, headers: &HeaderMap, sizes: Vec<u64>) -> Verifier {
        let etag = parse(etag);
        let checksum = Checksum::from_headers(headers).ok().flatten();
        let hasher = |checksum: &Checksum| Hasher::new(checksum.algorithm);
        let has_parts = etag.is_some_and(|etag| usize::from(etag.parts) == sizes.len());
        Verifier {
            etag,
            is_encrypted: headers.contains_key("x-amz-server-side-encryption"),
            whole: checksum.as_ref().filter(|it| it.parts == 0).map(hasher),
            part_hasher: checksum.as_ref().filter(|_| has_parts).map(hasher),
            checksum,
            sizes,
            finished: Vec::new(),
            finished_md5s: Vec::new(),
            part_bytes: 0,
            part_md5: Md5State::new(),
        }
    }

    /// Adds the next bytes.
    pub fn update(&mut self, mut bytes: &[u8]) {
        if let Some(hasher) = &mut self.whole {
            hasher.update(bytes);
        }
        while let Some(&size) = self.sizes.get(self.finished.len()) {
            let len = (size - self.part_bytes).min(bytes.len() as u64);
            let (own, rest) = bytes.split_at(len as usize);
            self.part_md5.update(own);
            if let Some(hasher) = &mut self.part_hasher {
                hasher.update(own);
            }
            self.part_bytes += len;
            if self.part_bytes < size {
                return;
            }
            self.finish_part();
            bytes = rest;
        }
    }

    /// Compares the digests, and adds the checksum and the parts to `xattrs`.
    ///
    /// # Errors
    /// `corrupt`.
    pub fn finish(mut self, mut xattrs: Xattrs) -> Result<Verified> {
        // An empty object has had no update.
        self.update(&[]);
        let parts = self.etag.map_or(0, |etag| usize::from(etag.parts));
        let has_parts = parts == self.sizes.len();
        let etag_matches = self.etag.is_some_and(|etag| self.matches(etag));
        let etag_must_match =
            self.etag.is_some() && !self.is_encrypted && (parts == 0 || has_parts && parts > 1);
        let checksum_must_match = parts == 0 && self.whole.is_some() || self.part_hasher.is_some();
        let checksum = self.matching_checksum();
        let has_match = etag_matches || checksum.is_some();
        if !has_match && (etag_must_match || checksum_must_match) {
            let what = if etag_must_match { "ETag" } else { "checksum" };
            let why = format!("its content does not match its {what}, and was not stored");
            return Err(Error::corrupt(why).hint("sync again; if that fails too, check the source"));
        }
        // Clients take an ETag without parts for an MD5, so it must be the real one.
        let content = match self.etag {
            Some(etag) if parts > 0 => etag,
            _ => S3Checksum {
                md5: (self.finished_md5s.try_into())
                    .map_err(|_| Error::corrupt("its content is incomplete"))?,
                parts: 0,
            },
        };
        if let Some(checksum) = &checksum {
            metadata::set_checksum(&mut xattrs, checksum, content);
        }
        if has_parts {
            record_parts(&mut xattrs, content, &self.finished);
        }
        let checksum = Some(content);
        let attrs = ObjectAttrs {
            xattrs,
            checksum,
            ..ObjectAttrs::default()
        };
        Ok(Verified { attrs, has_match })
    }

    fn finish_part(&mut self) {
        let md5 = std::mem::take(&mut self.part_md5);
        self.finished_md5s.extend(md5.finalize());
        let checksum = self.part_hasher.take().map(Hasher::finish);
        self.part_hasher = checksum.as_ref().map(|it| Hasher::new(it.algorithm));
        self.finished.push(StoredPart {
            number: self.finished.len() as u16 + 1,
            size: std::mem::take(&mut self.part_bytes),
            checksum,
        });
    }

    fn matches(&self, etag: S3Checksum) -> bool {
        let md5s = &self.finished_md5s;
        if etag.parts == 0 {
            return *md5s == etag.md5;
        }
        md5_many::md5(md5s) == etag.md5
    }

    /// Returns the source's checksum if it is that of all bytes, or of the parts' checksums. Not all
    /// servers say which.
    fn matching_checksum(&mut self) -> Option<Checksum> {
        let declared = self.checksum.take()?;
        if self
            .whole
            .take()
            .is_some_and(|hasher| hasher.finish() == declared)
        {
            return Some(declared);
        }
        let mut digests = Vec::new();
        for part in &self.finished {
            digests.extend_from_slice(&part.checksum.as_ref()?.digest);
        }
        let parts = self.finished.len() as u16;
        (declared.algorithm.digest(&digests) == declared.digest)
            .then_some(Checksum { parts, ..declared })
    }
}

fn parse(etag: &str) -> Option<S3Checksum> {
    let etag = etag::parse_checksum(&etag.to_ascii_lowercase());
    etag.filter(|etag| usize::from(etag.parts) <= PARTS_MAX)
}
