//! GetBucketLifecycleConfiguration, PutBucketLifecycleConfiguration and DeleteBucketLifecycle.

use dfs_client::access::DocumentKind;
use dfs_client::access::lifecycle::{
    AbortUploads, Conditions, Configuration, Expiration, Filter, NoncurrentExpiration, Rule,
    Status, Tag,
};
use s3s::{S3Request, S3Result, dto, s3_error};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::documents;
use crate::context::Context;
use crate::error::{by_code, not_implemented};
use crate::headers::etag;

pub(crate) async fn get_bucket_lifecycle_configuration(
    cx: Context,
    req: S3Request<dto::GetBucketLifecycleConfigurationInput>,
) -> S3Result<dto::GetBucketLifecycleConfigurationOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::Lifecycle).await?;
    let rules = Configuration::parse(&text)
        .map_err(|error| by_code(&error))?
        .rules;
    Ok(dto::GetBucketLifecycleConfigurationOutput {
        rules: Some(rules.into_iter().map(to_xml).collect()),
        transition_default_minimum_object_size: Some(default_minimum()),
    })
}

pub(crate) async fn put_bucket_lifecycle_configuration(
    cx: Context,
    req: S3Request<dto::PutBucketLifecycleConfigurationInput>,
) -> S3Result<dto::PutBucketLifecycleConfigurationOutput> {
    let rules = req
        .input
        .lifecycle_configuration
        .into_iter()
        .flat_map(|it| it.rules);
    let rules = rules.map(from_xml).collect::<S3Result<_>>()?;
    let text = Configuration { rules }.to_json();
    documents::write(&cx, &req.input.bucket, DocumentKind::Lifecycle, Some(&text)).await?;
    Ok(dto::PutBucketLifecycleConfigurationOutput {
        transition_default_minimum_object_size: Some(default_minimum()),
    })
}

pub(crate) async fn delete_bucket_lifecycle(
    cx: Context,
    req: S3Request<dto::DeleteBucketLifecycleInput>,
) -> S3Result<dto::DeleteBucketLifecycleOutput> {
    documents::write(&cx, &req.input.bucket, DocumentKind::Lifecycle, None).await?;
    Ok(dto::DeleteBucketLifecycleOutput::default())
}

/// It has no effect without transitions, but AWS always returns it.
fn default_minimum() -> dto::TransitionDefaultMinimumObjectSize {
    "all_storage_classes_128K".to_owned().into()
}

fn from_xml(rule: dto::LifecycleRule) -> S3Result<Rule> {
    // What no S3 server accepts is the client's error, not a missing feature.
    let mut dates = rule
        .transitions
        .iter()
        .flatten()
        .filter_map(|it| it.date.clone());
    if dates.any(|date| OffsetDateTime::from(date).time() != time::Time::MIDNIGHT) {
        return Err(s3_error!(
            InvalidArgument,
            "the Date of a transition must be a midnight UTC"
        ));
    }
    if rule.transitions.is_some() || rule.noncurrent_version_transitions.is_some() {
        return Err(not_implemented("transitions to other storage classes"));
    }
    let tag = |tag: dto::Tag| Tag {
        key: tag.key.unwrap_or_default(),
        value: tag.value.unwrap_or_default(),
    };
    Ok(Rule {
        id: rule.id.unwrap_or_default(),
        status: match rule.status.as_str() {
            "Enabled" => Status::Enabled,
            "Disabled" => Status::Disabled,
            _ => return Err(s3_error!(MalformedXML, "Status is Enabled or Disabled")),
        },
        prefix: rule.prefix,
        filter: rule.filter.map(|filter| Filter {
            prefix: filter.prefix,
            tag: filter.tag.map(tag),
            object_size_greater_than: filter.object_size_greater_than,
            object_size_less_than: filter.object_size_less_than,
            and: filter.and.map(|and| Conditions {
                prefix: and.prefix,
                tags: and.tags.into_iter().flatten().map(tag).collect(),
                object_size_greater_than: and.object_size_greater_than,
                object_size_less_than: and.object_size_less_than,
            }),
        }),
        expiration: rule.expiration.map(|it| Expiration {
            days: it.days,
            // s3s would format a time with an offset as if it were UTC.
            date: it.date.map(|date| {
                OffsetDateTime::from(date)
                    .format(&Rfc3339)
                    .unwrap_or_default()
            }),
            expired_object_delete_marker: it.expired_object_delete_marker,
        }),
        noncurrent_version_expiration: rule.noncurrent_version_expiration.map(|it| {
            NoncurrentExpiration {
                noncurrent_days: it.noncurrent_days,
                newer_noncurrent_versions: it.newer_noncurrent_versions,
            }
        }),
        abort_incomplete_multipart_upload: rule.abort_incomplete_multipart_upload.map(|it| {
            AbortUploads {
                days_after_initiation: it.days_after_initiation.unwrap_or(0),
            }
        }),
    })
}

fn to_xml(rule: Rule) -> dto::LifecycleRule {
    let tag = |tag: Tag| dto::Tag {
        key: Some(tag.key),
        value: Some(tag.value),
    };
    dto::LifecycleRule {
        id: Some(rule.id),
        status: dto::ExpirationStatus::from_static(match rule.status {
            Status::Enabled => "Enabled",
            Status::Disabled => "Disabled",
        }),
        prefix: rule.prefix,
        filter: rule.filter.map(|filter| dto::LifecycleRuleFilter {
            prefix: filter.prefix,
            tag: filter.tag.map(tag),
            object_size_greater_than: filter.object_size_greater_than,
            object_size_less_than: filter.object_size_less_than,
            and: filter.and.map(|and| dto::LifecycleRuleAndOperator {
                prefix: and.prefix,
                tags: Some(and.tags.into_iter().map(tag).collect()),
                object_size_greater_than: and.object_size_greater_than,
                object_size_less_than: and.object_size_less_than,
            }),
        }),
        expiration: rule.expiration.map(|it| dto::LifecycleExpiration {
            days: it.days,
            date: it.midnight().map(|date| etag::time(date.into())),
            expired_object_delete_marker: it.expired_object_delete_marker,
        }),
        noncurrent_version_expiration: rule.noncurrent_version_expiration.map(|it| {
            dto::NoncurrentVersionExpiration {
                noncurrent_days: it.noncurrent_days,
                newer_noncurrent_versions: it.newer_noncurrent_versions,
            }
        }),
        abort_incomplete_multipart_upload: rule.abort_incomplete_multipart_upload.map(|it| {
            dto::AbortIncompleteMultipartUpload {
                days_after_initiation: Some(it.days_after_initiation),
            }
        }),
        transitions: None,
        noncurrent_version_transitions: None,
    }
}
