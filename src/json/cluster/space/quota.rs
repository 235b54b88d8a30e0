//! Pure: the JSON form of quotas, and of the usage of owners.

use dfs_core::config::units::parse_size;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, QuotaChange, QuotaUnit, Uid};
use dfs_proto::quota::{QuotaInfo, QuotaSubject};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Quotas with their usage.
#[derive(Serialize, ToSchema)]
#[schema(as = Quotas)]
pub struct QuotasJson<'a> {
    quotas: Vec<QuotaJson<'a>>,
    /// Only in the result of a change to a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    op_id: Option<String>,
}

/// The quota of a directory or of a user.
#[derive(Serialize, ToSchema)]
#[schema(as = Quota)]
struct QuotaJson<'a> {
    /// The directory; null for the quota of a user.
    path: Option<&'a str>,
    /// The user; null for the quota of a directory.
    user: Option<&'a str>,
    /// Null: unlimited.
    max_bytes: Option<u64>,
    /// Null: unlimited.
    max_entries: Option<u64>,
    /// What counts against `max_bytes`: the sum of the next three fields.
    bytes: u64,
    /// The sizes of the current versions of regular files, including their holes.
    current_bytes: u64,
    /// Old versions in versioned trees.
    version_bytes: u64,
    /// Unfinished uploads.
    upload_bytes: u64,
    /// The trash and the other old versions, as last measured. They make no write fail.
    history_bytes: u64,
    /// Names of all kinds, also behind a delete marker, but no implicit directories.
    entries: u64,
    /// The usage comes from one shard. Otherwise it may be some seconds old.
    exact: bool,
}

impl<'a> QuotasJson<'a> {
    pub fn new(quotas: &'a [QuotaInfo]) -> Self {
        let quotas = quotas.iter().map(|quota| {
            let (path, user) = match &quota.subject {
                QuotaSubject::Dir(path) => (Some(path.as_str()), None),
                QuotaSubject::User(name) => (None, Some(name.as_str())),
            };
            let parts = quota.usage.parts();
            QuotaJson {
                path,
                user,
                max_bytes: quota.limits.bytes,
                max_entries: quota.limits.entries,
                bytes: quota.usage.shown(QuotaUnit::Bytes),
                current_bytes: parts.current,
                version_bytes: parts.versions,
                upload_bytes: parts.uploads,
                history_bytes: parts.history,
                entries: quota.usage.shown(QuotaUnit::Entries),
                exact: quota.is_exact,
            }
        });
        QuotasJson {
            quotas: quotas.collect(),
            op_id: None,
        }
    }

    pub fn with_op_id(self, op_id: Option<String>) -> Self {
        QuotasJson { op_id, ..self }
    }
}

/// A line of `dfs du --by-owner`.
#[derive(Serialize)]
pub struct OwnerUsageJson<'a> {
    pub path: &'a DfsPath,
    /// The owner's name, or else the number.
    pub owner: &'a str,
    pub uid: Uid,
    pub entries: u64,
    pub bytes: u64,
}

/// A change of a quota. A limit that is left out stays.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = QuotaChange)]
pub struct QuotaChangeJson {
    /// A size such as `100GiB`, or `none`.
    bytes: Option<String>,
    /// A number, or `none`.
    entries: Option<String>,
}

impl QuotaChangeJson {
    /// Returns the change.
    ///
    /// # Errors
    /// `usage` for a bad value, or if there is none.
    pub fn parse(&self) -> Result<QuotaChange> {
        let change = QuotaChange {
            bytes: self.bytes.as_deref().map(parse_bytes_limit).transpose()?,
            entries: self
                .entries
                .as_deref()
                .map(parse_entries_limit)
                .transpose()?,
        };
        if change == QuotaChange::default() {
            return Err(Error::usage("no limit was given").hint("give `bytes` or `entries`"));
        }
        Ok(change)
    }
}

/// Parses a size, or `none` for no limit. The error is `usage`.
pub fn parse_bytes_limit(text: &str) -> Result<Option<u64>> {
    (text != "none")
        .then(|| parse_size(text))
        .transpose()
        .map_err(|error| error.hint("write a size such as 100GiB, or `none`"))
}

/// Parses a number, or `none` for no limit. The error is `usage`.
pub fn parse_entries_limit(text: &str) -> Result<Option<u64>> {
    let limit = (text != "none").then(|| text.parse()).transpose();
    limit.map_err(|_| Error::usage("expected a number, or `none`"))
}
