//! Pure: the policy of a session. It travels with each request, so each process parses the same text
//! once; that cache changes no result.

use super::evaluate::Policy;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use quick_cache::sync::Cache;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::{Arc, LazyLock};

/// The policies that stay parsed. The costliest takes about 100 KiB, and a common one 2 KiB.
const CACHED_MAX: usize = 256;

static PARSED: LazyLock<Cache<[u8; 32], SessionPolicy>> = LazyLock::new(|| Cache::new(CACHED_MAX));

/// Restricts a session to what it allows. It never adds a right. Cloning is cheap.
#[derive(Clone)]
pub struct SessionPolicy(Arc<Parsed>);

struct Parsed {
    directory: DfsPath,
    text: String,
    policy: Policy,
}

impl SessionPolicy {
    /// The length of the longest text without its white space, as in AWS.
    pub const BYTES_MAX: usize = 2_048;

    /// Parses a policy whose resources name the buckets in `directory`.
    ///
    /// # Errors
    /// `usage` if it is too long, or any element is malformed or not supported.
    pub fn parse(text: &str, directory: &DfsPath) -> Result<SessionPolicy> {
        // Only a valid text may be compacted, because that would drop a repeated name.
        Policy::parse_for_session(text)?;
        let json: serde_json::Value =
            serde_json::from_str(text).map_err(|why| Error::usage(why.to_string()))?;
        Self::of_compact(directory.clone(), json.to_string())
    }

    /// Returns the directory of the buckets that it names.
    pub(crate) fn directory(&self) -> &DfsPath {
        &self.0.directory
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.0.policy
    }

    fn of_compact(directory: DfsPath, text: String) -> Result<SessionPolicy> {
        if text.len() > Self::BYTES_MAX {
            let why = format!("a session policy has at most {} bytes", Self::BYTES_MAX);
            return Err(Error::usage(why).hint("use wildcards to shorten it"));
        }
        let digest = codec::with_encoded(&(&directory, &text), blake3::hash).into();
        if let Some(known) = PARSED.get(&digest) {
            return Ok(known);
        }
        let policy = Policy::parse_for_session(&text)?;
        let parsed = SessionPolicy(Arc::new(Parsed {
            directory,
            text,
            policy,
        }));
        PARSED.insert(digest, parsed.clone());
        Ok(parsed)
    }

    fn stored(&self) -> (&DfsPath, &str) {
        (&self.0.directory, &self.0.text)
    }
}

impl PartialEq for SessionPolicy {
    fn eq(&self, other: &SessionPolicy) -> bool {
        self.stored() == other.stored()
    }
}

impl Eq for SessionPolicy {}

impl Serialize for SessionPolicy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.stored().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SessionPolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SessionPolicy, D::Error> {
        let (directory, text) = Deserialize::deserialize(deserializer)?;
        Self::of_compact(directory, text).map_err(|error| serde::de::Error::custom(error.message))
    }
}

impl std::fmt::Debug for SessionPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.text)
    }
}
