//! Pure: the settings that `dfs config` changes for the whole cluster while it runs: their names,
//! units, defaults and safe ranges.
//!
//! A value is a number of milliseconds, bytes or items, or 1 for yes and 0 for no. Those of files
//! are fields of the policy of `/`. The others are in the root group's cluster record, and override
//! each node's own. A node has no value of its own for a yes/no setting, `lifecycle_day` or
//! `conversion_rate`.

use crate::config::units::{exact_duration, exact_size, parse_duration, parse_size};
use crate::config::values::{count, millis, yes_or_no};
use crate::config::{KEYS, ServerSettings};
use crate::error::{Error, Result};
use crate::limits as l;
use crate::types::Policy;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const DAY: u64 = 24 * 60 * MINUTE;
/// The most that a count can be, as in a settings file.
const COUNT_MAX: u64 = u32::MAX as u64;
/// A known name is suggested for an unknown one that is at least this similar, out of 1.
const SUGGESTION_SIMILARITY_MIN: f64 = 0.75;

/// Defines [`Setting`] from rows of the form `Variant: name, unit, default;`.
macro_rules! settings {
    ($($variant:ident: $name:literal, $unit:ident, $default:expr;)+) => {
        /// A setting of the cluster.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Setting { $($variant),+ }

        impl Setting {
            /// All settings, in the order in which they are shown.
            pub const ALL: [Setting; [$($name),+].len()] = [$(Setting::$variant),+];

            /// Returns the name, which is also the key in a settings file. It is stored, and never
            /// changes.
            pub fn name(self) -> &'static str {
                match self { $(Setting::$variant => $name),+ }
            }

            /// Returns the unit of the setting's values.
            pub fn unit(self) -> Unit {
                match self { $(Setting::$variant => Unit::$unit),+ }
            }

            /// Returns the value that applies if neither the cluster nor the node sets one.
            pub fn default_value(self) -> u64 {
                match self { $(Setting::$variant => $default),+ }
            }
        }
    };
}

settings! {
    OfflineAfter: "offline_after", Milliseconds, millis(l::OFFLINE_AFTER);
    MaxFailures: "max_failures", Count, l::FAILURES_DEFAULT.into();
    SplitEntries: "split_entries", Count, l::SPLIT_ENTRIES_DEFAULT;
    SplitRate: "split_rate", Count, l::SPLIT_RATE_DEFAULT;
    MergeEntries: "merge_entries", Count, l::MERGE_ENTRIES_DEFAULT;
    UserShards: "user_shards", Count, l::USER_SHARDS_DEFAULT;
    FlushSize: "flush_size", Bytes, l::FLUSH_BYTES_DEFAULT as u64;
    FlushAfter: "flush_after", Milliseconds, millis(l::FLUSH_AFTER);
    ScanPause: "scan_pause", Count, l::SCAN_PAUSE_DEFAULT;
    InlineSize: "inline_size", Bytes, l::INLINE_BYTES_DEFAULT;
    ChunkSize: "chunk_size", Bytes, l::CHUNK_BYTES_DEFAULT;
    Grace: "grace", Milliseconds, l::GRACE_MS_DEFAULT;
    KeepVersions: "keep_versions", Count, l::KEEP_VERSIONS_DEFAULT.into();
    KeepFor: "keep_for", Milliseconds, l::KEEP_FOR_MS_DEFAULT;
    UploadTtl: "upload_ttl", Milliseconds, l::UPLOAD_TTL_MS_DEFAULT;
    EncryptedDisks: "encrypted_disks", Boolean, 0;
    S3PublicWrites: "s3_public_writes", Boolean, 0;
    S3SignatureV2: "s3_signature_v2", Boolean, 1;
    LifecycleDay: "lifecycle_day", Milliseconds, DAY;
    Delegations: "delegations", Boolean, 1;
    HttpEnrollment: "http_enrollment", Boolean, 0;
    ConversionRate: "conversion_rate", Bytes, l::CONVERSION_RATE_DEFAULT;
    SessionMax: "session_max", Milliseconds, DAY / 2;
}

/// What a setting's number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    Count,
    Bytes,
    Milliseconds,
    /// 1 for yes, 0 for no.
    Boolean,
}

impl Setting {
    /// Returns the setting with this name.
    ///
    /// # Errors
    /// `usage` for a setting of a single node or client, and for an unknown name.
    pub fn named(name: &str) -> Result<Setting> {
        if let Some(setting) = Setting::ALL.into_iter().find(|it| it.name() == name) {
            return Ok(setting);
        }
        if let Some((table, ..)) = KEYS.iter().find(|(_, key, _)| *key == name) {
            let (owner, then) = match *table {
                "server" => ("node", ", and restart the node"),
                _ => ("client", ""),
            };
            let why = format!("`{name}` is a setting of each {owner}, not of the cluster");
            let hint = format!("set it below [{table}] in the {owner}'s settings file{then}");
            return Err(Error::usage(why).hint(hint));
        }
        let name: String = name.chars().take(64).collect();
        let similar = Setting::ALL.map(|it| (strsim::jaro(&name, it.name()), it.name()));
        let nearest = similar.into_iter().max_by(|a, b| a.0.total_cmp(&b.0));
        let hint = match nearest.filter(|(score, _)| *score >= SUGGESTION_SIMILARITY_MIN) {
            Some((_, known)) => format!("did you mean `{known}`?"),
            None => "`dfs config get` lists the settings".into(),
        };
        Err(Error::usage(format!("unknown setting `{name}`")).hint(hint))
    }

    /// Returns the values that are safe for a whole cluster, and the reason for the bounds.
    fn safe_range(self) -> (RangeInclusive<u64>, &'static str) {
        const LIMIT: &str = "dfs supports no others";
        const TINY_SHARDS: &str = "less would split off countless tiny shards";
        match self {
            Setting::OfflineAfter => (
                5 * SECOND..=30 * MINUTE,
                "a healthy node may miss a few heartbeats, and the ring drops a node after 30m",
            ),
            Setting::MaxFailures => (1..=l::FAILURES_MAX.into(), LIMIT),
            Setting::SplitEntries | Setting::SplitRate => (100..=COUNT_MAX, TINY_SHARDS),
            Setting::MergeEntries => (0..=l::MERGED_ENTRIES_MAX, "no larger shard can be merged"),
            Setting::UserShards => (0..=COUNT_MAX, LIMIT),
            Setting::FlushSize => (l::MIB..=l::GIB, LIMIT),
            Setting::FlushAfter => (
                100..=10 * MINUTE,
                "each flush syncs the disk, and a restart replays what was not flushed",
            ),
            Setting::ScanPause => (0..=1_000, "repair and cleanup would fall behind"),
            Setting::InlineSize => (0..=l::INLINE_BYTES_MAX, LIMIT),
            Setting::ChunkSize => (l::CHUNK_BYTES_MIN..=l::CHUNK_BYTES_MAX, LIMIT),
            Setting::KeepVersions => (0..=l::VERSIONS_MAX.into(), LIMIT),
            Setting::Grace | Setting::KeepFor => (0..=u64::MAX, LIMIT),
            Setting::UploadTtl => (MINUTE..=u64::MAX, "uploads would expire while they run"),
            Setting::ConversionRate => (l::MIB..=u64::MAX, "cold files would never be converted"),
            Setting::SessionMax => (
                900 * SECOND..=7 * DAY,
                "S3 clients renew shorter sessions before every request",
            ),
            Setting::LifecycleDay => (SECOND..=DAY, "it only shortens a day for tests"),
            Setting::EncryptedDisks
            | Setting::S3PublicWrites
            | Setting::S3SignatureV2
            | Setting::HttpEnrollment
            | Setting::Delegations => (0..=1, LIMIT),
        }
    }

    /// Parses a value.
    ///
    /// # Errors
    /// `usage` if it is malformed or unsafe.
    pub fn parse(self, text: &str) -> Result<u64> {
        let parsed = match self.unit() {
            Unit::Count => count(text).map(u64::from),
            Unit::Bytes => parse_size(text),
            Unit::Milliseconds => parse_duration(text).map(millis),
            Unit::Boolean => yes_or_no(text).map(u64::from),
        };
        let value = parsed.map_err(|error| error.at(self.name()))?;
        let (range, reason) = self.safe_range();
        let can_be_off = matches!(self, Setting::SplitEntries | Setting::SplitRate);
        if range.contains(&value) || (can_be_off && value == 0) {
            return Ok(value);
        }
        let least = self.format(*range.start());
        let most = self.format(*range.end());
        let hint = if *range.end() < COUNT_MAX {
            format!("choose a value from {least} to {most}")
        } else if can_be_off {
            format!("choose at least {least}, or 0 for no such splits")
        } else {
            format!("choose at least {least}")
        };
        let why = format!("{} is out of range ({reason})", self.format(value));
        Err(Error::usage(why).at(self.name()).hint(hint))
    }

    /// Formats a value so that [`parse`](Self::parse) reads it back.
    pub fn format(self, value: u64) -> String {
        match self.unit() {
            Unit::Count => value.to_string(),
            Unit::Bytes => exact_size(value),
            Unit::Milliseconds => exact_duration(Duration::from_millis(value)),
            Unit::Boolean => if value == 0 { "no" } else { "yes" }.to_owned(),
        }
    }

    /// Returns whether the setting is a field of the policy of `/`.
    pub fn is_policy(self) -> bool {
        self.with_value(Policy::default(), Some(0)) != Policy::default()
    }

    /// Returns the setting's field of a policy.
    pub fn value_in(self, policy: &Policy) -> Option<u64> {
        match self {
            Setting::InlineSize => policy.inline_bytes,
            Setting::ChunkSize => policy.chunk_bytes,
            Setting::Grace => policy.trash_ms,
            Setting::KeepVersions => policy.keep_versions.map(u64::from),
            Setting::KeepFor => policy.keep_for_ms,
            Setting::UploadTtl => policy.upload_ttl_ms,
            _ => None,
        }
    }

    /// Returns a policy with the setting's field replaced.
    pub fn with_value(self, mut policy: Policy, value: Option<u64>) -> Policy {
        match self {
            Setting::InlineSize => policy.inline_bytes = value,
            Setting::ChunkSize => policy.chunk_bytes = value,
            Setting::Grace => policy.trash_ms = value,
            Setting::KeepVersions => {
                policy.keep_versions = value.map(|it| u32::try_from(it).unwrap_or(u32::MAX));
            }
            Setting::KeepFor => policy.keep_for_ms = value,
            Setting::UploadTtl => policy.upload_ttl_ms = value,
            _ => {}
        }
        policy
    }

    /// Says what a change from one value to another destroys or moves, if anything.
    pub fn consequence(self, from: u64, to: u64) -> Option<&'static str> {
        let splits_sooner = to > 0 && (to < from || from == 0);
        Some(match self {
            Setting::MaxFailures if to > from && to > self.default_value() => {
                "every shard is copied until seven nodes have it, and new content gets four replicas \
                 unless a policy says otherwise"
            }
            Setting::MaxFailures if to < from && from > self.default_value() => {
                "every shard drops replicas, fewer failures are tolerated, and if / has four \
                 replicas, new content gets three again"
            }
            Setting::MaxFailures if to < from => {
                "with five or more nodes, every shard drops two replicas and only one failure is \
                 tolerated"
            }
            Setting::MaxFailures if to > from => {
                "with five or more nodes, every shard is copied to two more nodes"
            }
            Setting::OfflineAfter if to < from => {
                "the data of a node that is away for that long is copied to other nodes"
            }
            Setting::SplitEntries | Setting::SplitRate if splits_sooner => {
                "shards that reach this are split"
            }
            Setting::MergeEntries if to > from => "idle shards up to this size are merged",
            Setting::Grace if to < from => "removed files can be undeleted only for that long",
            Setting::KeepVersions | Setting::KeepFor if to < from => {
                "old versions beyond this are dropped for good"
            }
            Setting::UploadTtl if to < from => "uploads that pause for that long are dropped",
            Setting::EncryptedDisks if to > from => {
                "S3 reports all objects as encrypted, but dfs encrypts nothing itself; `dfs doctor` \
                 checks the disks"
            }
            Setting::EncryptedDisks if to < from => "S3 rejects uploads that need encryption",
            Setting::S3PublicWrites if to > from => {
                "the owner of a bucket can let requests without a signature write to it"
            }
            Setting::HttpEnrollment if to > from => {
                "an administrator's access key can give ordinary users keys and login tokens, which \
                 outlive it"
            }
            Setting::LifecycleDay if to < from => {
                "the lifecycle rules of all buckets delete objects and versions that much sooner"
            }
            Setting::S3SignatureV2 if to < from => {
                "URLs and forms that boto3 has signed with its default settings stop working"
            }
            _ => return None,
        })
    }
}

/// Values by the names of their settings. Names that this build does not know are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Values(BTreeMap<String, u64>);

impl Values {
    /// Returns the values of a node that differ from the defaults.
    pub fn of_node(settings: &ServerSettings) -> Values {
        let mut values = Values::default();
        for (setting, value) in [
            (Setting::OfflineAfter, millis(settings.offline_after)),
            (Setting::MaxFailures, settings.max_failures.into()),
            (Setting::SplitEntries, settings.split_entries),
            (Setting::SplitRate, settings.split_rate),
            (Setting::MergeEntries, settings.merge_entries),
            (Setting::UserShards, settings.user_shards),
            (Setting::FlushSize, settings.flush_bytes),
            (Setting::FlushAfter, millis(settings.flush_after)),
            (Setting::ScanPause, settings.scan_pause),
        ] {
            values.set(setting, (value != setting.default_value()).then_some(value));
        }
        values
    }

    /// Returns a value, if it is set.
    pub fn get(&self, setting: Setting) -> Option<u64> {
        self.0.get(setting.name()).copied()
    }

    /// Sets a value, or with `None` removes it.
    pub fn set(&mut self, setting: Setting, value: Option<u64>) {
        match value {
            Some(value) => self.0.insert(setting.name().into(), value),
            None => self.0.remove(setting.name()),
        };
    }

    /// Returns the value that applies on a node with the values `own`, if these are the cluster's.
    pub fn effective(&self, own: &Values, setting: Setting) -> u64 {
        let value = self.get(setting).or_else(|| own.get(setting));
        value.unwrap_or_else(|| setting.default_value())
    }

    /// Checks the cluster's values after a change of one, as they apply on a node with the values
    /// `own`.
    ///
    /// # Errors
    /// `usage` if the changed value contradicts another.
    pub fn ensure_consistent(&self, own: &Values, changed: Setting) -> Result<()> {
        let pair = [Setting::SplitEntries, Setting::MergeEntries];
        let [split, merge] = pair.map(|setting| self.effective(own, setting));
        if !pair.contains(&changed) || split == 0 || merge < split {
            return Ok(());
        }
        let why = format!(
            "merge_entries ({merge}) would not be below split_entries ({split}), so shards would \
             be split and merged in turn"
        );
        let hint = match changed {
            Setting::SplitEntries => "lower merge_entries first",
            _ => "raise split_entries first",
        };
        Err(Error::usage(why).hint(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_a_key_of_the_settings_file_and_every_default_reads_back() {
        for setting in Setting::ALL {
            let is_key = KEYS.iter().any(|(_, name, _)| *name == setting.name());
            let is_shared = setting.unit() == Unit::Boolean
                || matches!(
                    setting,
                    Setting::LifecycleDay | Setting::ConversionRate | Setting::SessionMax
                );
            assert_eq!(is_key, !is_shared);
            let default = setting.default_value();
            assert_eq!(setting.parse(&setting.format(default)), Ok(default));
            let policy = setting.with_value(Policy::default(), Some(default));
            let expected = setting.is_policy().then_some(default);
            assert_eq!(setting.value_in(&policy), expected);
            assert_eq!(policy.settings(), Policy::default().settings());
        }
    }

    #[test]
    fn a_wrong_name_gets_the_next_step() {
        let hint = |name| Setting::named(name).unwrap_err().to_string();
        assert!(hint("ofline-after").contains("did you mean `offline_after`?"));
        assert!(hint("xyz").contains("`dfs config get`"));
        assert!(hint("lease_reads").contains("a setting of each node"));
        assert!(hint("window").contains("[client]"));
    }

    #[test]
    fn unsafe_values_are_rejected_and_zero_turns_splits_off() {
        for text in ["1ms", "0", "31m", "soon", "30"] {
            assert!(Setting::OfflineAfter.parse(text).is_err(), "{text}");
        }
        assert!(Setting::MaxFailures.parse("0").is_err());
        assert!(Setting::MaxFailures.parse("4").is_err());
        assert_eq!(Setting::MaxFailures.parse("3"), Ok(3));
        let own = crate::config::values::failures("3").unwrap_err();
        assert!(own.to_string().contains("dfs config set"), "{own}");
        assert!(Setting::SplitEntries.parse("1").is_err());
        assert_eq!(Setting::SplitEntries.parse("0"), Ok(0));
    }

    #[test]
    fn the_cluster_overrides_a_node_and_merges_stay_below_splits() {
        let mut cluster = Values::default();
        let mut own = Values::default();
        own.set(Setting::SplitEntries, Some(5_000));
        cluster.set(Setting::MergeEntries, Some(5_000));
        let check = |cluster: &Values, changed| cluster.ensure_consistent(&own, changed).is_ok();
        assert!(!check(&cluster, Setting::MergeEntries));
        assert!(check(&cluster, Setting::FlushSize));
        for split in [0, 5_001] {
            cluster.set(Setting::SplitEntries, Some(split));
            assert_eq!(cluster.effective(&own, Setting::SplitEntries), split);
            assert!(check(&cluster, Setting::SplitEntries));
        }
    }
}
