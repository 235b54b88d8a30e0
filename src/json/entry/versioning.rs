//! Pure: the JSON forms of versioning and Object Lock, and the changes that users write.

use crate::timestamp::time;
use crate::values::parse_ms;
use crate::values::parse_time;
use dfs_client::RetentionEnd;
use dfs_core::error::{Error, Result};
use dfs_core::types::{
    DefaultRetention, DfsPath, FileInfo, FileVersion, RetentionMode, Versioning, WallTime,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The period in which a version cannot be erased. It is still shown after it has ended.
#[derive(Serialize, ToSchema)]
#[schema(as = Retention)]
pub(crate) struct RetentionJson {
    /// `governance` or `compliance`.
    mode: &'static str,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    until: WallTime,
}

impl RetentionJson {
    pub(crate) fn of(file: &FileInfo) -> Option<RetentionJson> {
        file.retention().map(|it| RetentionJson {
            mode: it.mode.name(),
            until: it.until.wall_time(),
        })
    }
}

/// The retention and the legal hold of one version.
#[derive(Serialize, ToSchema)]
#[schema(as = VersionLock)]
pub struct VersionLockJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    #[schema(value_type = u64)]
    version: FileVersion,
    retention: Option<RetentionJson>,
    legal_hold: bool,
}

impl<'a> VersionLockJson<'a> {
    pub fn new(path: &'a DfsPath, file: &FileInfo) -> Self {
        VersionLockJson {
            path,
            version: file.version,
            retention: RetentionJson::of(file),
            legal_hold: file.has_legal_hold(),
        }
    }
}

/// The versioning that is in effect in a directory.
#[derive(Serialize, ToSchema)]
#[schema(as = Versioning)]
pub struct VersioningJson {
    /// `off`, `enabled` or `suspended`.
    pub versioning: &'static str,
    pub object_lock: bool,
    /// How long each new version is retained; 0 if there is no default retention.
    pub retain_for_ms: u64,
    /// `governance` or `compliance`; null if there is no default retention.
    pub retention_mode: Option<&'static str>,
}

impl VersioningJson {
    pub fn new(state: Option<Versioning>) -> Self {
        let default = state.and_then(Versioning::default_retention);
        VersioningJson {
            versioning: match state {
                None => "off",
                Some(Versioning::Suspended) => "suspended",
                Some(Versioning::Enabled | Versioning::Locked(_)) => "enabled",
            },
            object_lock: state.is_some_and(Versioning::has_object_lock),
            retain_for_ms: default.map_or(0, |it| it.duration_ms),
            retention_mode: default.map(|it| it.mode.name()),
        }
    }
}

/// A change of a directory's versioning.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VersioningChange {
    /// `enabled` or `suspended`.
    pub versioning: Option<String>,
    /// Enables versioning and Object Lock permanently. The next two fields need it.
    pub object_lock: bool,
    /// How long each new version is retained, such as `30d`; `0s` removes the default retention.
    /// Default: as before.
    pub retain_for: Option<String>,
    /// `governance` or `compliance`; only with `retain_for`. Default: as before, or `governance`.
    pub retention_mode: Option<String>,
}

impl VersioningChange {
    /// Returns the state to set, if any. The `present` one matters only with `object_lock`.
    ///
    /// # Errors
    /// `usage` for a bad value or combination.
    pub fn apply_to(&self, present: Option<Versioning>) -> Result<Option<Versioning>> {
        let wanted = match self.versioning.as_deref() {
            None => None,
            Some("enabled") => Some(Versioning::Enabled),
            Some("suspended") if !self.object_lock => Some(Versioning::Suspended),
            Some("suspended") => return Err(Error::usage("Object Lock needs enabled versioning")),
            Some(_) => {
                return Err(Error::usage("unknown versioning").hint("choose enabled or suspended"));
            }
        };
        let default = present.and_then(Versioning::default_retention);
        let mode = self.retention_mode.as_deref().map(parse_mode).transpose()?;
        match (self.object_lock, &self.retain_for, mode) {
            (false, None, None) => Ok(wanted),
            (true, None, None) => Ok(Some(Versioning::Locked(default))),
            (true, Some(duration), _) => {
                let new = DefaultRetention {
                    mode: mode
                        .or(default.map(|it| it.mode))
                        .unwrap_or(RetentionMode::Governance),
                    duration_ms: parse_ms(duration)?,
                    in_years: false,
                };
                if new.duration_ms > 0 && !new.is_valid() {
                    return Err(Error::usage("a retention lasts at most 100 years"));
                }
                Ok(Some(Versioning::Locked(new.is_valid().then_some(new))))
            }
            _ => Err(Error::usage(
                "a default retention needs Object Lock and a duration",
            )),
        }
    }
}

/// A new retention. It has either `for` or `until`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RetentionChange {
    /// How long it lasts from now, such as `30d`.
    #[serde(rename = "for")]
    pub duration: Option<String>,
    /// When it ends, as RFC 3339 with `Z` or an offset.
    pub until: Option<String>,
    /// `governance` (the default) or `compliance`.
    pub mode: Option<String>,
}

impl RetentionChange {
    /// Returns the mode and the end.
    ///
    /// # Errors
    /// `usage` for a bad value or combination.
    pub fn parse(&self) -> Result<(RetentionMode, RetentionEnd)> {
        let end = match (&self.duration, &self.until) {
            (Some(duration), None) => RetentionEnd::AfterMs(parse_ms(duration)?),
            (None, Some(until)) => RetentionEnd::At(parse_time(until)?.into()),
            _ => {
                return Err(Error::usage(
                    "a retention needs either a duration or a date",
                ));
            }
        };
        let mode = self.mode.as_deref().map(parse_mode).transpose()?;
        Ok((mode.unwrap_or(RetentionMode::Governance), end))
    }
}

fn parse_mode(text: &str) -> Result<RetentionMode> {
    let mut modes = [RetentionMode::Governance, RetentionMode::Compliance].into_iter();
    let unknown = || Error::usage("unknown retention mode").hint("choose governance or compliance");
    modes.find(|mode| mode.name() == text).ok_or_else(unknown)
}
