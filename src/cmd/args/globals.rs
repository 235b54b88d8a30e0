//! The global flags, and the flag groups that several commands share.

use crate::args::lock_token::LockFlag;
use crate::args::paths;
use clap::{ArgAction, Args};
use dfs_client::OpIds;
use dfs_core::config::units::{ByteRange, parse_duration, parse_range};
use dfs_core::config::{Config, addresses};
use dfs_core::error::{Error, Result};
use dfs_core::types::{FileVersion, ReadLevel};
use dfs_json::values::{parse_level, parse_version};
use std::path::PathBuf;
use std::time::Duration;

const HEADING: &str = "Global options";

/// Flags that every command accepts.
#[derive(Args, Clone, Debug, Default)]
pub struct Globals {
    /// Nodes to connect to (default: DFS_CLUSTER, then the settings file, then the addresses in the
    /// identity)
    #[arg(long, global = true, help_heading = HEADING, value_name = "HOST:PORT,…")]
    pub cluster: Option<String>,
    /// Settings file to read instead of the default ones (or set DFS_CONFIG)
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    #[arg(value_parser = paths::local())]
    pub config: Option<PathBuf>,
    /// Identity file to authenticate with (default: DFS_IDENTITY, then the settings file, then
    /// ~/.config/dfs/identity.dfs)
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    #[arg(value_parser = paths::local())]
    pub identity: Option<PathBuf>,
    /// Print results (standard output) and errors (standard error) as JSON
    #[arg(long, global = true, help_heading = HEADING)]
    pub json: bool,
    /// Do not print progress, notes or summaries; errors are still printed
    #[arg(short, long, global = true, help_heading = HEADING)]
    pub quiet: bool,
    /// Print operation ids and notes to standard error; repeat (-vv) for debug logs
    #[arg(short, long, global = true, help_heading = HEADING, action = ArgAction::Count)]
    pub verbose: u8,
    /// Take remote paths literally, never as patterns (or set DFS_NO_GLOB)
    #[arg(long, global = true, help_heading = HEADING)]
    pub no_glob: bool,
    /// Do not show a progress bar, even on a terminal
    #[arg(long, global = true, help_heading = HEADING)]
    pub no_progress: bool,
    /// Timeout for each request including its retries, such as 30s
    #[arg(long, global = true, help_heading = HEADING, value_name = "DUR")]
    #[arg(value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

impl Globals {
    /// Overrides the settings from files and environment with the flags.
    ///
    /// # Errors
    /// `usage` for an invalid address or a zero timeout.
    pub fn apply(&self, config: &mut Config) -> Result<()> {
        if let Some(cluster) = &self.cluster {
            config.client.cluster = addresses(cluster)?;
        }
        if let Some(identity) = &self.identity {
            config.client.identity = Some(identity.clone());
        }
        if let Some(timeout) = self.timeout {
            if timeout.is_zero() {
                return Err(Error::usage("the timeout is zero")
                    .hint("use a positive duration, such as 30s"));
            }
            config.client.timeout = Some(timeout);
        }
        Ok(())
    }
}

/// `--op-id` and `--lock-token`, accepted by commands that modify files and directories.
#[derive(Args, Clone, Debug, Default)]
pub struct OpFlag {
    /// Operation id for safe retries: if the same user repeats it within an hour, the operation is
    /// applied only once
    #[arg(long, value_name = "ID")]
    pub op_id: Option<String>,
    /// The id was generated for this command, not given by the user.
    #[arg(skip)]
    pub is_generated: bool,
    #[command(flatten)]
    pub lock: LockFlag,
}

impl OpFlag {
    /// Returns the ids for a command with a single item.
    pub fn single(&self) -> OpIds {
        match &self.op_id {
            Some(id) if self.is_generated => OpIds::Generated(id.clone()),
            id => OpIds::from_flag(id.clone()),
        }
    }

    /// Returns the ids for item `index` of `count`. Each item needs its own id, and a repeated
    /// command must derive the same ids.
    pub fn nth(&self, index: usize, count: usize) -> OpIds {
        match count {
            0 | 1 => self.single(),
            _ => self.single().part(index as u64),
        }
    }
}

/// `--read`, accepted by commands that only read.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ReadFlag {
    /// Read consistency: linearizable (the default), follower (linearizable, served by a follower),
    /// bounded:DUR (at most DUR out of date) or stale (any replica)
    #[arg(long = "read", value_name = "LEVEL", value_parser = parse_level)]
    level: Option<ReadLevel>,
}

impl ReadFlag {
    pub fn level(self) -> ReadLevel {
        self.level.unwrap_or_default()
    }
}

/// `--version` and `--range`, accepted by commands that read file contents.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ContentFlags {
    /// Read this version instead of the current one
    #[arg(long, value_name = "N", value_parser = parse_version, conflicts_with = "at")]
    pub version: Option<FileVersion>,
    /// Read only this byte range, inclusive: 0-99 is the first 100 bytes, and START- reads to the
    /// end
    #[arg(long, value_name = "START-END", value_parser = parse_range)]
    pub range: Option<ByteRange>,
}

impl ContentFlags {
    /// Returns the range with an exclusive end, as the client expects it.
    pub fn half_open(&self) -> Option<(u64, Option<u64>)> {
        // An inclusive end of 2^64-1 is past the end of every file, so it becomes an open end.
        self.range
            .map(|range| (range.start, range.last.and_then(|last| last.checked_add(1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_of_a_command_has_its_own_repeatable_id() {
        let flag = OpFlag {
            op_id: Some("job7".into()),
            ..OpFlag::default()
        };
        assert_eq!(flag.nth(0, 1), OpIds::Given("job7".into()));
        assert_eq!(flag.nth(2, 3), OpIds::Given("job7.2".into()));
        assert_eq!(OpFlag::default().nth(2, 3), OpIds::Automatic);
    }

    #[test]
    fn read_levels_are_parsed() {
        assert_eq!(
            parse_level("bounded:5s").unwrap(),
            ReadLevel::Bounded(5_000)
        );
        assert_eq!(parse_level("stale").unwrap(), ReadLevel::Stale);
        assert!(parse_level("fresh").is_err());
        assert!(parse_level("bounded:5").is_err());
    }

    #[test]
    fn a_range_includes_its_last_byte() {
        let part = |text| ContentFlags {
            version: None,
            range: Some(parse_range(text).unwrap()),
        };
        assert_eq!(part("0-99").half_open(), Some((0, Some(100))));
        assert_eq!(part("5-").half_open(), Some((5, None)));
        assert_eq!(part("5-18446744073709551615").half_open(), Some((5, None)));
    }

    #[test]
    fn flags_override_the_settings() {
        let mut config = Config::default();
        config.client.cluster = vec!["file:1".into()];
        let globals = Globals {
            cluster: Some("flag:2,flag:3".into()),
            ..Globals::default()
        };
        globals.apply(&mut config).unwrap();
        assert_eq!(config.client.cluster, ["flag:2", "flag:3"]);
    }
}
