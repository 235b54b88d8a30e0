//! Pure: checks the parts of requests: parameters, sizes and pages.

use crate::access::Access;
use crate::messages::common::{Map, VolumeCapability};
use crate::messages::controller::CapacityRange;
use crate::status::{Reply, missing};
use dfs_client::types::{Compression, DfsPath, Gid, MODE_BITS, Policy, Uid};
use dfs_client::{AttrChanges, ModeChange};
use tonic::Status;

/// Starts the parameters that the sidecars of Kubernetes add.
const SIDECAR_PREFIX: &str = "csi.storage.k8s.io/";

/// A volume may have an entry for each block of a local file system, which bounds its metadata.
const BYTES_PER_ENTRY: u64 = 4_096;
const ENTRIES_MIN: u64 = 1_024;

/// Returns the limit of entries for a volume of this size.
pub(super) fn entries_for(bytes: u64) -> u64 {
    ENTRIES_MIN.max(bytes / BYTES_PER_ENTRY)
}

/// Returns the parameters that the author of a class has written.
pub(super) fn own_parameters(mut all: Map) -> Map {
    all.retain(|name, _| !name.starts_with(SIDECAR_PREFIX));
    all
}

/// What a StorageClass sets on the directory of a volume.
#[derive(Debug, Default)]
pub(super) struct Parameters {
    pub attrs: AttrChanges,
    pub policy: Policy,
}

impl Parameters {
    /// # Errors
    /// INVALID_ARGUMENT for an unknown name or a bad value.
    pub fn parse(parameters: &Map) -> Reply<Parameters> {
        let mut parsed = Parameters::default();
        for (name, value) in own_parameters(parameters.clone()) {
            if parsed.set(&name, &value).is_none() {
                return Err(Status::invalid_argument(format!(
                    "bad parameter `{name:.64}: {value:.64}`; use mode (octal), uid, gid, redundancy \
                     (such as 3 or 4+2) and compression (zstd or off)"
                )));
            }
        }
        Ok(parsed)
    }

    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        match (name, value) {
            ("mode", _) => {
                let mode = u16::from_str_radix(value, 8).ok();
                self.attrs.mode = ModeChange::to(mode.filter(|mode| mode & !MODE_BITS == 0)?);
            }
            ("uid", _) => {
                self.attrs.uid = Some(
                    value
                        .parse()
                        .ok()
                        .map(Uid)
                        .filter(|uid| !uid.is_attachment())?,
                )
            }
            ("gid", _) => self.attrs.gid = Some(Gid(value.parse().ok()?)),
            ("redundancy", _) => self.policy.redundancy = Some(value.parse().ok()?),
            ("compression", "zstd") => self.policy.compression = Some(Compression::Zstd),
            ("compression", "off") => self.policy.compression = Some(Compression::Off),
            _ => return None,
        }
        Some(())
    }
}

/// Checks that there are capabilities, and that a volume supports each.
pub(super) fn ensure_supported(capabilities: &[VolumeCapability]) -> Reply<()> {
    if capabilities.is_empty() {
        return Err(missing("the volume capability"));
    }
    capabilities
        .iter()
        .try_for_each(|it| Access::of(Some(it)).map(drop))
}

/// The sizes that a volume may have, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub required: Option<u64>,
    pub limit: Option<u64>,
}

impl Sizes {
    pub fn of(range: Option<&CapacityRange>) -> Reply<Sizes> {
        let bound = |bytes: i64| match u64::try_from(bytes) {
            Ok(bytes) => Ok(Some(bytes).filter(|bytes| *bytes > 0)),
            Err(_) => Err(Status::invalid_argument("a capacity is negative")),
        };
        let sizes = Sizes {
            required: bound(range.map_or(0, |it| it.required_bytes))?,
            limit: bound(range.map_or(0, |it| it.limit_bytes))?,
        };
        if sizes.required.is_some_and(|bytes| !sizes.contains(bytes)) {
            return Err(Status::out_of_range(
                "the required capacity is above its limit",
            ));
        }
        Ok(sizes)
    }

    pub fn contains(self, bytes: u64) -> bool {
        (self.required.unwrap_or(0)..=self.limit.unwrap_or(u64::MAX)).contains(&bytes)
    }

    /// Returns the size that is asked for, if any.
    pub fn wanted(self) -> Option<u64> {
        self.required.or(self.limit)
    }
}

/// The part of a list that a call asks for. A token is the id of the last entry of the previous page.
pub(super) struct Page {
    after: String,
    len_max: usize,
}

impl Page {
    /// # Errors
    /// ABORTED for a token that no page has returned, as CSI requires.
    pub fn of(max_entries: i32, token: &str) -> Reply<Page> {
        if !token.is_empty() && DfsPath::parse(token).is_err() {
            return Err(Status::aborted(
                "bad starting token; list again without one",
            ));
        }
        let len_max = match usize::try_from(max_entries) {
            Ok(0) => usize::MAX,
            Ok(len) => len,
            Err(_) => return Err(Status::invalid_argument("max_entries is negative")),
        };
        let after = token.to_owned();
        Ok(Page { after, len_max })
    }

    /// Returns this page of `all`, and the token for the next, which is empty after the last.
    pub fn cut<T>(&self, mut all: Vec<T>, id: impl Fn(&T) -> &str) -> (Vec<T>, String) {
        all.retain(|entry| id(entry) > self.after.as_str());
        all.sort_by(|one, other| id(one).cmp(id(other)));
        let has_more = all.len() > self.len_max;
        all.truncate(self.len_max);
        let token = all.last().filter(|_| has_more).map_or("", &id).to_owned();
        (all, token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_parameters_with_valid_values_pass() {
        let parse =
            |name: &str, value: &str| Parameters::parse(&Map::from([(name.into(), value.into())]));
        assert_eq!(
            parse("mode", "2770").unwrap().attrs.mode,
            ModeChange::to(0o2770)
        );
        assert!(parse("csi.storage.k8s.io/pv/name", "x").is_ok());
        for (name, value) in [
            ("mode", "17777"),
            ("mode", "9"),
            ("uid", "-1"),
            ("compression", "gzip"),
            ("size", "1"),
        ] {
            assert!(parse(name, value).is_err(), "{name}: {value}");
        }
    }

    #[test]
    fn a_page_continues_after_an_entry_that_is_gone() {
        let cut = |token| {
            Page::of(2, token)
                .unwrap()
                .cut(vec!["/d", "/a", "/c"], |id| id)
        };
        assert_eq!(cut(""), (vec!["/a", "/c"], "/c".into()));
        assert_eq!(cut("/b"), (vec!["/c", "/d"], String::new()));
    }
}
