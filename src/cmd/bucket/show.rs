//! Pure: renders buckets.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_core::config::units::human_size;
use dfs_json::{BucketDetailsJson, BucketJson};

pub(super) fn render_buckets(buckets: &[BucketJson]) -> String {
    if buckets.is_empty() {
        return "no buckets\n".to_owned();
    }
    let mut table = Table::new(&["BUCKET", "OWNER", "OBJECTS", "SIZE", "QUOTA", "PUBLIC"]);
    for bucket in buckets {
        table.row(vec![
            bucket.name.clone(),
            bucket.owner.clone(),
            bucket.objects.to_string(),
            human_size(bucket.bytes),
            quota(bucket),
            answer(bucket.public),
        ]);
    }
    table.to_string()
}

pub(super) fn render_details(details: &BucketDetailsJson) -> String {
    let BucketDetailsJson { bucket, versioning } = details;
    let documents = Some(bucket.documents.join(", ")).filter(|it| !it.is_empty());
    let lines = [
        ("path", bucket.path.to_string()),
        ("owner", bucket.owner.clone()),
        ("objects", bucket.objects.to_string()),
        ("size", human_size(bucket.bytes)),
        ("quota", quota(bucket)),
        ("public", answer(bucket.public)),
        ("versioning", versioning.versioning.to_owned()),
        ("object lock", answer(Some(versioning.object_lock))),
        ("documents", documents.unwrap_or("none".to_owned())),
    ];
    lines
        .map(|(name, value)| format!("{name:<13}{}\n", Escaped::always(&value)))
        .concat()
}

fn quota(bucket: &BucketJson) -> String {
    let entries = bucket.max_entries.map(|count| format!("{count} entries"));
    let limits = Vec::from_iter(bucket.max_bytes.map(human_size).into_iter().chain(entries));
    if limits.is_empty() {
        return "none".to_owned();
    }
    limits.join(", ")
}

fn answer(value: Option<bool>) -> String {
    let word = match value {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    word.to_owned()
}
