//! Pure: checks a volume capability, which is an access mode and mount options.

use crate::messages::common::VolumeCapability;
use crate::status::{Reply, missing};
use dfs_client::limits::MIB;
use dfs_client::parse_size;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use tonic::Status;

/// The access modes of CSI. A volume supports all.
const MODES: RangeInclusive<i32> = 1..=7;
/// SINGLE_NODE_READER_ONLY and MULTI_NODE_READER_ONLY.
const READER_MODES: [i32; 2] = [2, 3];

const OPTIONS: &str = "ro, noexec, nosuid, nodev, noatime, strict, strict_links, write_behind, \
                       cache_size=SIZE and dirty_size=SIZE (at least 1MiB)";

/// How a volume is mounted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub is_read_only: bool,
    pub no_exec: bool,
    strict: bool,
    strict_links: bool,
    write_behind: bool,
    cache_bytes: Option<u64>,
    dirty_bytes: Option<u64>,
}

impl Access {
    /// # Errors
    /// INVALID_ARGUMENT for a missing capability, a block volume, or an option that is not allowed.
    pub fn of(capability: Option<&VolumeCapability>) -> Reply<Access> {
        let capability = capability.ok_or_else(|| missing("the volume capability"))?;
        let (Some(mount), None) = (&capability.mount, &capability.block) else {
            return Err(Status::invalid_argument(
                "a volume is a file system, and never a block device",
            ));
        };
        let mode = capability.access_mode.as_ref().map(|mode| mode.value);
        let mode = mode.filter(|mode| MODES.contains(mode));
        let mut access = Access {
            is_read_only: READER_MODES.contains(&mode.ok_or_else(|| missing("the access mode"))?),
            ..Access::default()
        };
        for option in mount.mount_flags.iter().flat_map(|list| list.split(',')) {
            if access.set(option).is_none() {
                // CSI forbids leaking options, whose values may be secret.
                let name = option.split('=').next().unwrap_or_default();
                let why = format!("bad mount option `{name:.64}`; only {OPTIONS} are allowed");
                return Err(Status::invalid_argument(why));
            }
        }
        if access.strict && access.write_behind {
            return Err(Status::invalid_argument(
                "the mount options strict and write_behind exclude each other",
            ));
        }
        Ok(access)
    }

    fn set(&mut self, option: &str) -> Option<()> {
        match option.split_once('=') {
            Some(("cache_size", size)) => self.cache_bytes = Some(parse_size(size).ok()?),
            Some(("dirty_size", size)) => {
                self.dirty_bytes = Some(parse_size(size).ok().filter(|bytes| *bytes >= MIB)?);
            }
            Some(_) => return None,
            None => match option {
                "ro" => self.is_read_only = true,
                "noexec" => self.no_exec = true,
                "strict" => self.strict = true,
                "strict_links" => self.strict_links = true,
                "write_behind" => self.write_behind = true,
                // Every mount has these.
                "nosuid" | "nodev" | "noatime" => {}
                _ => return None,
            },
        }
        Some(())
    }

    /// Returns the flags of `dfs mount`. `no_exec` is left to each target.
    pub fn flags(&self) -> Vec<String> {
        let switches = [
            (self.is_read_only, "--read-only"),
            (self.strict, "--strict"),
            (self.strict_links, "--strict-links"),
            (self.write_behind && !self.is_read_only, "--write-behind"),
        ];
        let chosen = switches.into_iter().filter(|(is_set, _)| *is_set);
        let mut flags = Vec::from_iter(chosen.map(|(_, flag)| flag.to_owned()));
        flags.extend(
            self.cache_bytes
                .map(|bytes| format!("--cache-size={bytes}")),
        );
        flags.extend(
            self.dirty_bytes
                .map(|bytes| format!("--dirty-size={bytes}")),
        );
        flags
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::common::{Enum, MountVolume};

    fn access(value: i32, options: &str) -> Reply<Access> {
        let mount = MountVolume {
            fs_type: String::new(),
            mount_flags: vec![options.into()],
        };
        Access::of(Some(&VolumeCapability {
            block: None,
            mount: Some(mount),
            access_mode: Some(Enum { value }),
        }))
    }

    #[test]
    fn options_that_give_privileges_or_name_files_are_refused() {
        for option in [
            "suid",
            "dev",
            "allow_suid",
            "identity=/x",
            "ro,cache_dir=/",
            "cache_size=1 --allow-dev",
            "dirty_size=1",
            "strict,write_behind",
        ] {
            assert!(access(5, option).is_err(), "{option}");
        }
    }

    #[test]
    fn a_reader_mode_makes_the_mount_read_only() {
        let flags = |mode| {
            access(mode, "write_behind,cache_size=1KiB")
                .unwrap()
                .flags()
        };
        assert_eq!(flags(3), ["--read-only", "--cache-size=1024"]);
        assert_eq!(flags(5), ["--write-behind", "--cache-size=1024"]);
        assert!(access(0, "ro").is_err());
    }
}
