//! The versioning and the Object Lock of a bucket, which are one field of its directory's policy.

use dfs_client::OpIds;
use dfs_client::types::{DefaultRetention, DfsPath, Versioning};
use http::StatusCode;
use s3s::dto::{BucketVersioningStatus as Status, MFADelete, ObjectLockEnabled};
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents::absent;
use crate::context::Context;
use crate::error::{custom, not_implemented, to_s3};
use crate::headers::lock;

const DAY_MS: u64 = 24 * 3_600_000;
const YEAR_DAYS: u64 = 365;

pub(crate) async fn get_bucket_versioning(
    cx: Context,
    req: S3Request<dto::GetBucketVersioningInput>,
) -> S3Result<dto::GetBucketVersioningOutput> {
    let status = get(&cx, &cx.bucket(&req.input.bucket)?)
        .await?
        .map(|state| match state {
            Versioning::Suspended => Status::SUSPENDED,
            Versioning::Enabled | Versioning::Locked(_) => Status::ENABLED,
        });
    Ok(dto::GetBucketVersioningOutput {
        status: status.map(Status::from_static),
        mfa_delete: None,
    })
}

pub(crate) async fn put_bucket_versioning(
    cx: Context,
    req: S3Request<dto::PutBucketVersioningInput>,
) -> S3Result<dto::PutBucketVersioningOutput> {
    let wanted = req.input.versioning_configuration;
    if wanted
        .mfa_delete
        .is_some_and(|it| it.as_str() != MFADelete::DISABLED)
    {
        return Err(not_implemented("multi-factor authentication (MfaDelete)"));
    }
    let state = match wanted.status.as_ref().map(Status::as_str) {
        Some(Status::ENABLED) => Versioning::Enabled,
        Some(Status::SUSPENDED) => Versioning::Suspended,
        _ => {
            return Err(s3_error!(
                MalformedXML,
                "Status must be Enabled or Suspended"
            ));
        }
    };
    set(&cx, &cx.bucket(&req.input.bucket)?, state).await?;
    Ok(dto::PutBucketVersioningOutput::default())
}

pub(crate) async fn get_object_lock_configuration(
    cx: Context,
    req: S3Request<dto::GetObjectLockConfigurationInput>,
) -> S3Result<dto::GetObjectLockConfigurationOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let Some(Versioning::Locked(default)) = get(&cx, &bucket).await? else {
        return Err(absent(
            &bucket,
            "ObjectLockConfigurationNotFoundError",
            "Object Lock",
        ));
    };
    Ok(dto::GetObjectLockConfigurationOutput {
        object_lock_configuration: Some(dto::ObjectLockConfiguration {
            object_lock_enabled: Some(ObjectLockEnabled::from_static(ObjectLockEnabled::ENABLED)),
            rule: default.map(to_rule),
        }),
    })
}

pub(crate) async fn put_object_lock_configuration(
    cx: Context,
    req: S3Request<dto::PutObjectLockConfigurationInput>,
) -> S3Result<dto::PutObjectLockConfigurationOutput> {
    let bucket = cx.bucket(&req.input.bucket)?;
    let wanted = req.input.object_lock_configuration.unwrap_or_default();
    if wanted
        .object_lock_enabled
        .is_none_or(|it| it.as_str() != ObjectLockEnabled::ENABLED)
    {
        return Err(s3_error!(MalformedXML, "ObjectLockEnabled must be Enabled"));
    }
    let default = wanted.rule.map(from_rule).transpose()?;
    if matches!(get(&cx, &bucket).await?, None | Some(Versioning::Suspended)) {
        return Err(s3_error!(
            InvalidBucketState,
            "{bucket}: Object Lock needs versioning; enable it with PutBucketVersioning"
        ));
    }
    set(&cx, &bucket, Versioning::Locked(default)).await?;
    Ok(dto::PutObjectLockConfigurationOutput::default())
}

async fn get(cx: &Context, bucket: &DfsPath) -> S3Result<Option<Versioning>> {
    cx.read_bucket(bucket).await?;
    cx.versioning(bucket).await
}

async fn set(cx: &Context, bucket: &DfsPath, state: Versioning) -> S3Result<()> {
    let versioning = cx.client.versioning();
    let changed = versioning.set(bucket, state, &OpIds::Automatic).await;
    cx.shared.gateway.buckets().forget(bucket);
    changed.map(drop).map_err(|error| to_s3(error, bucket))
}

fn from_rule(rule: dto::ObjectLockRule) -> S3Result<DefaultRetention> {
    let dto::DefaultRetention { days, mode, years } = rule.default_retention.unwrap_or_default();
    let mode = mode.and_then(|mode| lock::parse_mode(mode.as_str()));
    let Some((mode, count)) = mode.zip(days.xor(years)) else {
        return Err(s3_error!(
            MalformedXML,
            "DefaultRetention needs the Mode GOVERNANCE or COMPLIANCE, and either Days or Years"
        ));
    };
    let count = u64::try_from(count).unwrap_or(0);
    let in_years = years.is_some();
    // With all leap days that the years can have, so that a retention never ends early.
    let days = if in_years {
        count * YEAR_DAYS + count.div_ceil(4)
    } else {
        count
    };
    let default = DefaultRetention {
        mode,
        duration_ms: days.saturating_mul(DAY_MS),
        in_years,
    };
    default.is_valid().then_some(default).ok_or_else(|| {
        let text = "a default retention lasts from 1 day to 100 years";
        custom("InvalidRetentionPeriod", StatusCode::BAD_REQUEST, text)
    })
}

/// A duration from `dfs policy set` is rounded up to days.
fn to_rule(default: DefaultRetention) -> dto::ObjectLockRule {
    let days = default.duration_ms.div_ceil(DAY_MS);
    let mode = dto::ObjectLockRetentionMode::from_static(lock::mode_name(default.mode));
    dto::ObjectLockRule {
        default_retention: Some(dto::DefaultRetention {
            mode: Some(mode),
            days: i32::try_from(days).ok().filter(|_| !default.in_years),
            years: i32::try_from(days / YEAR_DAYS)
                .ok()
                .filter(|_| default.in_years),
        }),
    }
}
