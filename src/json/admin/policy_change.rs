//! Pure: parses the values of a policy that users write.

use crate::values::parse_ms;
use dfs_core::config::units::{exact_size, parse_size};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, INLINE_BYTES_MAX, VERSIONS_MAX};
use dfs_core::types::{Compression, Policy};
use serde::Deserialize;
use std::ops::RangeInclusive;
use utoipa::ToSchema;

/// A change of a directory's policy. Each setting is a text as `dfs policy get` shows it, or
/// `inherit`. Those that are left out stay.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PolicyChange {
    /// Copies such as `3x`, or an erasure code such as `4+2`. Only for administrators.
    redundancy: Option<String>,
    /// `zstd` or `off`.
    compression: Option<String>,
    keep_versions: Option<String>,
    keep_for: Option<String>,
    max_versions: Option<String>,
    trash_for: Option<String>,
    chunk_size: Option<String>,
    inline_size: Option<String>,
    upload_ttl: Option<String>,
    /// Accepts a redundancy that survives fewer failures than the cluster.
    pub allow_lower_tolerance: bool,
}

impl PolicyChange {
    /// Returns the fields to set at a directory with the policy `own`, and whether to reset the
    /// others. Only a reset removes a field, and so it repeats those that stay.
    ///
    /// # Errors
    /// `usage` for a bad value.
    pub fn resolve(&self, own: Policy) -> Result<(Policy, bool)> {
        let (given, inherits) = self.apply_to(Policy::default())?;
        if !inherits {
            return Ok((given, false));
        }
        // A reset keeps the versioning, and repeating it could undo a concurrent change.
        let (whole, _) = self.apply_to(own.storage_policy())?;
        Ok((whole, true))
    }

    /// Also returns whether any setting is `inherit`.
    fn apply_to(&self, mut policy: Policy) -> Result<(Policy, bool)> {
        let mut inherits = false;
        macro_rules! apply {
            ($($given:ident => $field:ident, $parse:expr;)+) => {$(
                if let Some(text) = self.$given.as_deref() {
                    let parsed = (text != "inherit").then_some(text).map($parse).transpose();
                    policy.$field = parsed.map_err(|error: Error| error.at(stringify!($given)))?;
                    inherits |= policy.$field.is_none();
                }
            )+};
        }
        apply! {
            redundancy => redundancy, str::parse;
            compression => compression, parse_compression;
            keep_versions => keep_versions, parse_version_count;
            keep_for => keep_for_ms, parse_ms;
            max_versions => versions_max, parse_version_count;
            trash_for => trash_ms, parse_ms;
            chunk_size => chunk_bytes, parse_chunk_size;
            inline_size => inline_bytes, parse_inline_size;
            upload_ttl => upload_ttl_ms, parse_upload_ttl;
        }
        Ok((policy, inherits))
    }
}

fn parse_compression(text: &str) -> Result<Compression> {
    match text {
        "zstd" => Ok(Compression::Zstd),
        "off" => Ok(Compression::Off),
        _ => Err(Error::usage("unknown compression").hint("choose zstd or off")),
    }
}

fn parse_version_count(text: &str) -> Result<u32> {
    let count = text.parse().ok().filter(|count| *count <= VERSIONS_MAX);
    count.ok_or_else(|| {
        Error::usage(format!(
            "the number of versions must be 0 to {VERSIONS_MAX}"
        ))
    })
}

/// Parses how long an interrupted upload is kept, in milliseconds.
pub fn parse_upload_ttl(text: &str) -> Result<u64> {
    match parse_ms(text)? {
        0 => Err(Error::usage("the duration must be positive")),
        ms => Ok(ms),
    }
}

/// Parses the size of chunks.
pub fn parse_chunk_size(text: &str) -> Result<u64> {
    parse_size_in(text, CHUNK_BYTES_MIN..=CHUNK_BYTES_MAX)
}

/// Parses the size up to which files are stored in the metadata.
pub fn parse_inline_size(text: &str) -> Result<u64> {
    parse_size_in(text, 0..=INLINE_BYTES_MAX)
}

fn parse_size_in(text: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let size = parse_size(text)?;
    let least = exact_size(*range.start());
    let most = exact_size(*range.end());
    if range.contains(&size) {
        Ok(size)
    } else {
        Err(Error::usage(format!("the size must be {least} to {most}")))
    }
}
