//! Pure: parses the values of a policy that users write.

use crate::values::parse_ms;
use dfs_core::config::units::{exact_size, parse_size};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{
    CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, CODED_BYTES_MIN_MAX, INLINE_BYTES_MAX, VERSIONS_MAX,
};
use dfs_core::types::{Coding, Compression, Policy};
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
    /// Shorter chunks are replicated. It needs an erasure code in `redundancy`; a `redundancy` without
    /// it removes it.
    ec_min_size: Option<String>,
    /// New files are replicated, and are converted once they were not modified for this long. It is
    /// given like `ec_min_size`.
    after: Option<String>,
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
            upload_ttl => upload_ttl_ms, parse_positive_ms;
        }
        // These are parts of the redundancy, so they cannot stay without it.
        let given = |text: &Option<String>| text.clone().filter(|text| text != "inherit");
        if self.redundancy.is_some() {
            policy.coding = Coding::AT_ONCE;
        } else if self.ec_min_size.is_some() || self.after.is_some() {
            return Err(
                Error::usage("ec_min_size and after are parts of the redundancy")
                    .hint("give the redundancy too"),
            );
        }
        if let Some(text) = given(&self.ec_min_size) {
            policy.coding.bytes_min =
                Some(parse_ec_min_size(&text).map_err(|it| it.at("ec_min_size"))?);
        }
        if let Some(text) = given(&self.after) {
            policy.coding.after_ms = Some(parse_positive_ms(&text).map_err(|it| it.at("after"))?);
        }
        ensure_coding_fits(&policy)?;
        Ok((policy, inherits))
    }
}

/// Checks that a policy has the erasure code that its minimum size and its delay need.
///
/// # Errors
/// `usage`.
pub fn ensure_coding_fits(policy: &Policy) -> Result<()> {
    if policy.coding.is_valid_for(policy.redundancy) {
        return Ok(());
    }
    let Some(code) = policy.redundancy.filter(|it| it.is_erasure_coded()) else {
        let name = policy.coding.after_ms.map_or("ec-min-size", |_| "after");
        let error = Error::usage(format!("the setting `{name}` needs an erasure code"));
        return Err(error.hint("set one with it, such as 4+2, and no number of replicas"));
    };
    let least = exact_size(code.coded_bytes_min().into());
    let error = Error::usage(format!("{code} cannot code less than {least}"));
    Err(error.hint("raise the setting `ec-min-size`, or leave it out"))
}

/// Parses the size from which chunks are erasure coded.
pub fn parse_ec_min_size(text: &str) -> Result<u32> {
    let sizes = 2 * dfs_core::limits::FRAGMENT_BYTES_MIN..=CODED_BYTES_MIN_MAX;
    parse_size_in(text, sizes).map(|size| size as u32)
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

/// Parses a duration that must not be zero, in milliseconds.
pub fn parse_positive_ms(text: &str) -> Result<u64> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(json: &str, own: Policy) -> Result<(Policy, bool)> {
        serde_json::from_str::<PolicyChange>(json)
            .unwrap()
            .resolve(own)
    }

    #[test]
    fn the_delay_and_the_minimum_size_come_and_go_with_their_code() {
        let json = r#"{"redundancy": "4+2", "after": "1s", "ec_min_size": "1MiB"}"#;
        let (own, _) = resolve(json, Policy::default()).unwrap();
        assert_eq!(own.coding.after_ms, Some(1_000));
        assert_eq!(own.coding.bytes_min, Some(1 << 20));
        let kept = resolve(r#"{"compression": "inherit"}"#, own);
        assert_eq!(kept.unwrap(), (own, true));
        let removed = resolve(r#"{"redundancy": "inherit"}"#, own);
        assert_eq!(removed.unwrap(), (Policy::default(), true));
        for json in [
            r#"{"after": "1s"}"#,
            r#"{"redundancy": "3x", "after": "1s"}"#,
            r#"{"redundancy": "4+2", "after": "0s"}"#,
            r#"{"redundancy": "4+2", "ec_min_size": "255KiB"}"#,
        ] {
            assert!(resolve(json, own).is_err(), "{json}");
        }
    }
}
