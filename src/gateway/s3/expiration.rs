//! The headers that say when a lifecycle rule deletes an object or aborts an upload. They take no
//! request, because the guard has read the rules.

use dfs_client::access::lifecycle::{Stage, Subject, last_modified};
use dfs_client::types::{Timestamp, Xattrs};
use dfs_client::{Object, Setting};
use s3s::dto;
use time::OffsetDateTime;

use crate::context::Context;
use crate::headers::tags;
use crate::key::{Key, percent_encoded};

/// Returns `x-amz-expiration` for the current version of a key.
pub(crate) fn of_object(
    cx: &Context,
    key: &Key,
    modified: Timestamp,
    size: u64,
    xattrs: &Xattrs,
) -> Option<String> {
    cx.lifecycle.as_ref()?;
    let slash = if key.is_marker { "/" } else { "" };
    let subject = Subject {
        key: &[key.relative_path(), slash].concat(),
        stage: Stage::Current,
        since: modified.wall_time(),
        size,
        tags: Some(xattrs.0.get(tags::XATTR).map_or(&[], |tags| tags)),
    };
    let (at, rule) = due(cx, &subject)?;
    let mut date = Vec::new();
    at.format(dto::TimestampFormat::HttpDate, &mut date).ok()?;
    Some(format!(
        r#"expiry-date="{}", rule-id="{rule}""#,
        date.escape_ascii()
    ))
}

/// Like [`of_object`], for a version that was read.
pub(crate) fn of_stored(cx: &Context, key: &Key, object: &Object) -> Option<String> {
    of_object(
        cx,
        key,
        last_modified(object.file()),
        object.file().size,
        object.xattrs(),
    )
}

/// Returns `x-amz-abort-date` and `x-amz-abort-rule-id`.
pub(crate) fn of_upload(
    cx: &Context,
    key: &Key,
    created: Timestamp,
) -> (Option<dto::Timestamp>, Option<String>) {
    let subject = Subject {
        key: key.relative_path(),
        stage: Stage::Upload,
        since: created.wall_time(),
        size: 0,
        tags: Some(&[]),
    };
    due(cx, &subject).unzip()
}

/// Returns the date, unless it is after the year 9999, and the encoded id of the rule.
fn due(cx: &Context, subject: &Subject<'_>) -> Option<(dto::Timestamp, String)> {
    let rules = cx.lifecycle.as_ref()?;
    let due = rules.due(
        subject,
        cx.shared.gateway.node().setting(Setting::LifecycleDay),
    )?;
    let at = OffsetDateTime::from_unix_timestamp(Timestamp::from(due.at).seconds()).ok()?;
    Some((at.into(), percent_encoded(due.rule)))
}
