//! Pure: values that users write as text, in arguments, query parameters and batches.

use dfs_client::AccountNames;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ETag, FileVersion, Gid, ReadLevel, Uid, WallTime};
use dfs_proto::Removal;
use serde::Serializer;

pub use dfs_core::config::units::{parse_duration, parse_mode, parse_size};

/// Parses a duration into milliseconds.
pub fn parse_ms(text: &str) -> Result<u64> {
    Ok(u64::try_from(parse_duration(text)?.as_millis()).unwrap_or(u64::MAX))
}

/// Parses a date with a time and an offset.
pub(crate) fn parse_time(text: &str) -> Result<WallTime> {
    let time: jiff::Timestamp = text.parse().map_err(|_| {
        Error::usage("bad time (not a date with a time and an offset)")
            .hint("write it as 2040-01-31T12:00:00Z or 2040-01-31T13:00:00+01:00")
    })?;
    Ok(WallTime(time.as_millisecond()))
}

/// Parses a time, or a duration before `now`. A time without a fraction stands for the end of its
/// second, so that it includes what a listing shows with that time.
///
/// # Errors
/// `usage` if it is neither.
pub fn parse_past_time(text: &str, now: WallTime) -> Result<WallTime> {
    if let Ok(time) = parse_time(text) {
        let rest_ms = if text.contains(['.', ',']) { 0 } else { 999 };
        return Ok(WallTime(time.0 + rest_ms));
    }
    let ago_ms = parse_ms(text).map_err(|_| {
        Error::usage("bad time (neither a date with a time and an offset, nor a duration)")
            .hint("write it as 2027-01-31T12:00:00Z, as 2027-01-31T13:00:00+01:00, or as 2h for two hours ago")
    })?;
    Ok(WallTime(now.0.saturating_sub_unsigned(ago_ms)))
}

/// Parses an ETag.
///
/// # Errors
/// `usage` if it is malformed.
pub fn parse_etag(text: &str) -> Result<ETag> {
    ETag::parse(text).ok_or_else(|| {
        Error::usage("bad ETag (not of the form VERSION-ID)").hint("`dfs stat PATH` shows the ETag")
    })
}

/// Parses a file version. Versions start at 1.
pub fn parse_version(text: &str) -> Result<FileVersion> {
    match text.parse::<u64>() {
        Ok(number) if number > 0 => Ok(FileVersion(number)),
        _ => Err(Error::usage("invalid version (versions start at 1)")
            .hint("`dfs versions PATH` lists the versions")),
    }
}

/// Parses a read level.
///
/// # Errors
/// `usage` if it is unknown.
pub fn parse_level(text: &str) -> Result<ReadLevel> {
    let bounded = text
        .strip_prefix("bounded:")
        .map(parse_duration)
        .transpose()?;
    match (text, bounded) {
        (_, Some(age)) => Ok(ReadLevel::Bounded(
            u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        )),
        ("linearizable", _) => Ok(ReadLevel::Linearizable),
        ("follower", _) => Ok(ReadLevel::Follower),
        ("stale", _) => Ok(ReadLevel::Stale),
        _ => Err(Error::usage("unknown read level")
            .hint("choose linearizable, follower, bounded:DUR or stale")),
    }
}

/// Returns the id of a user who is given by name or number.
///
/// # Errors
/// `not_found` for an unknown name.
pub fn user_id(names: &AccountNames, text: &str) -> Result<Uid> {
    names.uid(text).ok_or_else(|| unknown("user", text))
}

/// Like [`user_id`] for a group.
pub fn group_id(names: &AccountNames, text: &str) -> Result<Gid> {
    names.gid(text).ok_or_else(|| unknown("group", text))
}

fn unknown(what: &str, name: &str) -> Error {
    let hint = format!("use a number, or a name that `dfs {what} ls` shows");
    Error::not_found(format!("no such {what} `{name}`")).hint(hint)
}

/// Returns which kinds of entry may be removed. A condition allows only files, because only files
/// have ETags.
pub fn removal(recursive: bool, if_match: Option<ETag>) -> Removal {
    match (if_match, recursive) {
        (Some(_), _) => Removal::File,
        (None, true) => Removal::Tree,
        (None, false) => Removal::FileOrEmptyDir,
    }
}

/// Serializes a value, such as a hash or an id, through its `Display` implementation.
pub fn text<T: std::fmt::Display, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}
