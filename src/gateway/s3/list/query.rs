//! The parameters that all listings have, and the fields that all of them show for a key.

use crate::context::Context;
use crate::error::to_s3;
use crate::headers::etag;
use crate::list::encoding::Encoding;
use dfs_client::types::{DfsPath, Uid};
use dfs_client::{KeyPage, ScanEntry, ScanOptions};
use s3s::dto::{CommonPrefix, ETag, EncodingType, Timestamp};
use s3s::{S3Result, s3_error};

/// Keys and common prefixes in one response, by default and at most, as in S3.
const KEYS_MAX: i32 = 1_000;

/// A validated request for a listing.
pub(super) struct Query {
    pub bucket: DfsPath,
    pub prefix: String,
    /// Empty: none.
    pub delimiter: String,
    /// The parameter `max-keys`, which the response echoes.
    pub max_keys: i32,
    pub encoding: Encoding,
}

impl Query {
    pub fn new(
        bucket: DfsPath,
        prefix: Option<String>,
        delimiter: Option<String>,
        max_keys: Option<i32>,
        encoding: Option<&EncodingType>,
    ) -> S3Result<Query> {
        let max_keys = max_keys.unwrap_or(KEYS_MAX);
        if max_keys < 0 {
            return Err(s3_error!(
                InvalidArgument,
                "max-keys is negative; use 0 to {KEYS_MAX}"
            ));
        }
        Ok(Query {
            bucket,
            prefix: prefix.unwrap_or_default(),
            delimiter: delimiter.unwrap_or_default(),
            max_keys,
            encoding: Encoding::parse(encoding)?,
        })
    }

    /// Returns the maximum number of items in the response.
    pub fn limit(&self) -> usize {
        self.max_keys.min(KEYS_MAX) as usize
    }

    /// Returns the parameters of the page that follows the key `after`.
    pub fn options(&self, after: &str) -> ScanOptions {
        ScanOptions {
            prefix: self.prefix.clone(),
            after: after.to_owned(),
            delimiter: self.delimiter.clone(),
            limit: self.limit(),
            ..ScanOptions::default()
        }
    }

    /// Returns the page that follows the key `after`. A truncated page is never empty: clients
    /// would take the prefix for missing, or ask for the same page forever.
    pub async fn scan(&self, cx: &Context, after: &str) -> S3Result<KeyPage> {
        let page = cx.objects().scan(&self.bucket, &self.options(after)).await;
        let mut page = page.map_err(|error| to_s3(error, &self.bucket))?;
        page.is_truncated &= !page.items.is_empty();
        Ok(page)
    }

    /// Returns the delimiter as the response shows it.
    pub fn shown_delimiter(&self) -> Option<String> {
        (!self.delimiter.is_empty()).then(|| self.encoding.apply(self.delimiter.clone()))
    }

    /// Returns a common prefix as the response shows it.
    pub fn common_prefix(&self, key: String) -> CommonPrefix {
        let prefix = Some(self.encoding.apply(key));
        CommonPrefix { prefix }
    }
}

/// What a listing says about an object or a marker.
pub(super) struct Summary {
    pub etag: ETag,
    pub modified: Timestamp,
    pub size: i64,
    pub owner: Uid,
}

impl Summary {
    /// Returns `None` for a common prefix.
    pub fn of(entry: &ScanEntry) -> Option<Summary> {
        match entry {
            ScanEntry::Object { file, .. } | ScanEntry::Version { file, .. } => Some(Summary {
                etag: etag::of(file),
                modified: etag::modified(file),
                // At most `FILE_BYTES_MAX`.
                size: file.size as i64,
                owner: file.attrs.uid,
            }),
            ScanEntry::Marker(attrs) => Some(Summary {
                etag: etag::of_marker(),
                modified: etag::time(attrs.created),
                size: 0,
                owner: attrs.uid,
            }),
            ScanEntry::CommonPrefix | ScanEntry::Subdir { .. } => None,
        }
    }
}
