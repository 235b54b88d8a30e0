//! Pure: retentions and legal holds as the headers `x-amz-object-lock-*`. s3s validates none of them.

use bytes::Bytes;
use dfs_client::limits::RETENTION_MS_MAX;
use dfs_client::types::{RetentionMode, Timestamp, WallTime, Xattrs};
use dfs_client::{NewLock, NewRetention, VersioningReason};
use http::{HeaderMap, HeaderValue};
use s3s::dto::{self, TimestampFormat};
use s3s::{S3Result, s3_error};
use time::OffsetDateTime;

use crate::error::of_versioning;
use crate::headers::etag;
use crate::key::Key;

const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
/// The headers with which a version is written.
pub(crate) const HEADERS: [&str; 3] = [MODE, UNTIL, LEGAL_HOLD];

/// With a header's name, the attribute in which a multipart upload keeps it.
const XATTR_PREFIX: &str = "user.s3.";

/// The lock of a version, or the one that a request asks for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) retention: Option<(RetentionMode, Timestamp)>,
    pub(crate) legal_hold: Option<bool>,
}

impl Lock {
    /// Validates the headers of a write to a key. The error is 400.
    pub(crate) fn requested(headers: &HeaderMap, key: &Key, now: Timestamp) -> S3Result<Lock> {
        let lock = Lock::parse(HEADERS.map(|name| headers.get(name).map(HeaderValue::as_bytes)))?;
        let new = lock.starting(now);
        if new
            .retention
            .is_some_and(|it| !(1..=RETENTION_MS_MAX).contains(&it.duration_ms))
        {
            return Err(of_versioning(VersioningReason::InvalidRetention, &key.path));
        }
        if new != NewLock::default() {
            key.require_file()?;
        }
        Ok(lock)
    }

    fn parse(values: [Option<&[u8]>; 3]) -> S3Result<Lock> {
        let [mode, until, hold] =
            values.map(|it| it.map(|it| str::from_utf8(it).unwrap_or_default()));
        let invalid = |name, kind| s3_error!(InvalidArgument, "{name} must be {kind}");
        let mut lock = Lock::default();
        if mode.is_some() || until.is_some() {
            let until =
                until.and_then(|it| dto::Timestamp::parse(TimestampFormat::DateTime, it).ok());
            lock.retention = Some((
                mode.and_then(parse_mode)
                    .ok_or_else(|| invalid(MODE, "GOVERNANCE or COMPLIANCE"))?,
                until
                    .map(date)
                    .ok_or_else(|| invalid(UNTIL, "a date as in RFC 3339"))?,
            ));
        }
        if let Some(hold) = hold {
            lock.legal_hold =
                Some(parse_hold(hold).ok_or_else(|| invalid(LEGAL_HOLD, "ON or OFF"))?);
        }
        Ok(lock)
    }

    /// Returns the lock of a version that is committed now.
    pub(crate) fn starting(self, now: Timestamp) -> NewLock {
        NewLock {
            retention: self
                .retention
                .map(|(mode, until)| NewRetention::new(mode, until, now)),
            legal_hold: self.legal_hold == Some(true),
        }
    }

    /// Sets its headers. The date is in UTC.
    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        if let Some((mode, until)) = self.retention {
            let mut text = Vec::new();
            let written = etag::exact_time(until).format(TimestampFormat::DateTime, &mut text);
            written.expect("encoding to memory cannot fail");
            headers.insert(MODE, HeaderValue::from_static(mode_name(mode)));
            headers.insert(UNTIL, HeaderValue::try_from(text).expect("a date is ASCII"));
        }
        if let Some(is_held) = self.legal_hold {
            headers.insert(LEGAL_HOLD, HeaderValue::from_static(hold_name(is_held)));
        }
    }

    /// Stores it among the attributes of a multipart upload.
    pub(crate) fn keep_in(self, xattrs: &mut Xattrs) {
        let mut headers = HeaderMap::new();
        self.add_to(&mut headers);
        for (name, value) in &headers {
            xattrs.0.insert(
                format!("{XATTR_PREFIX}{name}"),
                Bytes::copy_from_slice(value.as_bytes()),
            );
        }
    }

    /// Removes it from those attributes. Its date may have passed meanwhile.
    pub(crate) fn take_from(xattrs: &mut Xattrs) -> S3Result<Lock> {
        let values = HEADERS.map(|name| xattrs.0.remove(&format!("{XATTR_PREFIX}{name}")));
        Lock::parse(values.each_ref().map(Option::as_deref))
    }
}

/// Returns whether a request asks to bypass governance mode.
pub(crate) fn has_bypass(headers: &HeaderMap) -> bool {
    let header = headers.get("x-amz-bypass-governance-retention");
    header.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"true"))
}

pub(crate) fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

pub(crate) fn parse_mode(text: &str) -> Option<RetentionMode> {
    let modes = [RetentionMode::Governance, RetentionMode::Compliance];
    modes.into_iter().find(|mode| mode_name(*mode) == text)
}

pub(crate) fn hold_name(is_held: bool) -> &'static str {
    if is_held { "ON" } else { "OFF" }
}

pub(crate) fn parse_hold(text: &str) -> Option<bool> {
    [true, false]
        .into_iter()
        .find(|is_held| hold_name(*is_held) == text)
}

/// Converts a date with any offset. It keeps only the milliseconds that responses show, or a client
/// that sent a date back would shorten the retention.
pub(crate) fn date(date: dto::Timestamp) -> Timestamp {
    let date = OffsetDateTime::from(date);
    WallTime(date.unix_timestamp() * 1_000 + i64::from(date.millisecond())).into()
}
