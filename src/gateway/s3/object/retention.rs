//! The retention and the legal hold of a version.

use dfs_client::VersionStep;
use dfs_client::types::{FileInfo, VersionId};
use http::HeaderMap;
use s3s::{S3ErrorCode, S3Request, S3Result, dto, s3_error};

use crate::context::Context;
use crate::headers::etag;
use crate::headers::lock::{self, Lock};

pub(crate) async fn get_object_retention(
    cx: Context,
    req: S3Request<dto::GetObjectRetentionInput>,
) -> S3Result<dto::GetObjectRetentionOutput> {
    let input = req.input;
    let file = find(&cx, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let Some(retention) = file.and_then(|file| file.retention()) else {
        return Err(s3_error!(
            NoSuchObjectLockConfiguration,
            "the version has no retention"
        ));
    };
    let mode = lock::mode_name(retention.mode);
    Ok(dto::GetObjectRetentionOutput {
        retention: Some(dto::ObjectLockRetention {
            mode: Some(dto::ObjectLockRetentionMode::from_static(mode)),
            retain_until_date: Some(etag::exact_time(retention.until)),
        }),
    })
}

pub(crate) async fn put_object_retention(
    cx: Context,
    req: S3Request<dto::PutObjectRetentionInput>,
) -> S3Result<dto::PutObjectRetentionOutput> {
    let input = req.input;
    let wanted = input.retention.unwrap_or_default();
    let mode = wanted.mode.map(|mode| lock::parse_mode(mode.as_str()));
    let retention = match (mode, wanted.retain_until_date) {
        (None, None) => None,
        (Some(Some(mode)), Some(until)) => Some((mode, lock::date(until))),
        _ => {
            return Err(s3_error!(
                MalformedXML,
                "send the Mode GOVERNANCE or COMPLIANCE with a RetainUntilDate, or neither"
            ));
        }
    };
    let lock = Lock {
        retention,
        legal_hold: None,
    };
    change(
        &cx,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
        req.headers,
        lock,
    )
    .await?;
    Ok(dto::PutObjectRetentionOutput::default())
}

pub(crate) async fn get_object_legal_hold(
    cx: Context,
    req: S3Request<dto::GetObjectLegalHoldInput>,
) -> S3Result<dto::GetObjectLegalHoldOutput> {
    let input = req.input;
    let file = find(&cx, &input.bucket, &input.key, input.version_id.as_deref()).await?;
    let status = lock::hold_name(file.is_some_and(|file| file.has_legal_hold()));
    let status = Some(dto::ObjectLockLegalHoldStatus::from_static(status));
    Ok(dto::GetObjectLegalHoldOutput {
        legal_hold: Some(dto::ObjectLockLegalHold { status }),
    })
}

pub(crate) async fn put_object_legal_hold(
    cx: Context,
    req: S3Request<dto::PutObjectLegalHoldInput>,
) -> S3Result<dto::PutObjectLegalHoldOutput> {
    let input = req.input;
    let legal_hold = input
        .legal_hold
        .and_then(|it| lock::parse_hold(it.status?.as_str()));
    if legal_hold.is_none() {
        return Err(s3_error!(MalformedXML, "Status must be ON or OFF"));
    }
    let lock = Lock {
        retention: None,
        legal_hold,
    };
    change(
        &cx,
        &input.bucket,
        &input.key,
        input.version_id.as_deref(),
        req.headers,
        lock,
    )
    .await?;
    Ok(dto::PutObjectLegalHoldOutput::default())
}

/// Returns a version that can have a lock; `None` for a key that ends in `/`.
async fn find(
    cx: &Context,
    bucket: &str,
    key: &str,
    id: Option<&str>,
) -> S3Result<Option<FileInfo>> {
    let key = cx.existing_key(bucket, key).await?;
    let id = etag::parse_version_id(id)?;
    let file = if key.is_marker {
        cx.open_marker(&key, id).await.map(|_| None)?
    } else {
        Some(cx.open(&key, id).await?.file().clone())
    };
    if !file
        .as_ref()
        .is_some_and(|file| file.history().may_be_locked)
    {
        cx.require_object_lock(&key.bucket).await?;
    }
    Ok(file)
}

/// Sets the legal hold if `lock` names one, and otherwise the retention.
async fn change(
    cx: &Context,
    bucket: &str,
    name: &str,
    id: Option<&str>,
    headers: HeaderMap,
    lock: Lock,
) -> S3Result<()> {
    let key = cx.existing_key(bucket, name).await?;
    key.require_file()?;
    let id = etag::parse_version_id(id)?;
    let retention = lock.starting(cx.now()).retention;
    let bypass_governance = lock::has_bypass(&headers);
    let step = match lock.legal_hold {
        Some(is_held) => VersionStep::SetLegalHold(is_held),
        None => VersionStep::SetRetention {
            retention,
            bypass_governance,
        },
    };
    // Change only an object.
    let id = match cx.open(&key, id).await {
        Ok(object) => Some(VersionId::ETag(object.file().content_etag())),
        // Locking needs no read permission, or a user could escape a hold with `chmod`. The shard
        // checks who may lock.
        Err(error) if *error.code() == S3ErrorCode::AccessDenied => id,
        Err(error) => return Err(error),
    };
    cx.change_version(&key, id, step)
        .await
        .map_err(|error| key.read_error(error))
}
