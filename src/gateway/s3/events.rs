//! Pure: the changes of a watch as the events of S3, in the JSON of MinIO's webhooks. The webhooks and
//! the listeners of a bucket both get them. docs/design/interfaces/notifications.md explains the design.

use dfs_client::notification::NotificationRule;
use dfs_client::types::{DfsPath, ETag, Timestamp, Uid};
use dfs_client::{EventKind, ObjectChange, ObjectOrigin, WatchEvent};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::headers::etag;

const PUT: &str = "s3:ObjectCreated:Put";
const COPY: &str = "s3:ObjectCreated:Copy";
const MULTIPART: &str = "s3:ObjectCreated:CompleteMultipartUpload";
const DELETE: &str = "s3:ObjectRemoved:Delete";
const DELETE_MARKER: &str = "s3:ObjectRemoved:DeleteMarkerCreated";
/// Tells the receiver to list a prefix again.
const RESYNC: &str = "dfs:Resync";

/// One event of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    name: &'static str,
    /// For a resync, a prefix.
    pub key: String,
    /// When the change was made.
    pub time: Timestamp,
    author: Option<Uid>,
    size: Option<u64>,
    etag: Option<String>,
    version: Option<ETag>,
}

/// Orders the events of one key. It grows from one delivery to the next, and within each.
#[derive(Clone, Copy, Debug)]
pub struct Sequencer {
    /// That of the delivery.
    pub epoch: u64,
    /// The events that it has numbered so far.
    pub count: u64,
}

impl Sequencer {
    /// Returns the next value: 32 hexadecimal digits, which compare like numbers.
    pub fn advance(&mut self) -> String {
        self.count += 1;
        format!("{:016X}{:016X}", self.epoch, self.count)
    }
}

/// Returns whether a rule with this name of an event can get any.
pub(crate) fn is_sent(pattern: &str) -> bool {
    [PUT, COPY, MULTIPART, DELETE, DELETE_MARKER]
        .iter()
        .any(|name| covers(pattern, name))
}

/// Returns whether the rule gets the uploads of forms, which a shard cannot tell from other puts.
pub(crate) fn gets_puts(rule: &NotificationRule) -> bool {
    rule.events.iter().any(|pattern| covers(pattern, PUT))
}

fn covers(pattern: &str, name: &str) -> bool {
    let group = pattern
        .strip_suffix('*')
        .filter(|it| it.matches(':').count() == 2 && it.ends_with(':'));
    group.map_or(pattern == name, |group| name.starts_with(group))
}

impl Event {
    /// Returns the event that says that any key with a prefix may have changed.
    pub fn resync(prefix: String, time: Timestamp) -> Event {
        Event {
            name: RESYNC,
            key: prefix,
            time,
            author: None,
            size: None,
            etag: None,
            version: None,
        }
    }

    /// Returns the events of a change in a bucket: none, one, or for a rename two.
    pub fn all_of(bucket: &DfsPath, change: &WatchEvent) -> Vec<Event> {
        let key_of = |path: &DfsPath| {
            let key = path
                .as_str()
                .strip_prefix(bucket.as_str())?
                .strip_prefix('/')?;
            Some(key.to_owned())
        };
        let event = |name, key| Event {
            name,
            author: Some(change.author),
            ..Event::resync(key, change.time)
        };
        let Some(key) = key_of(&change.path) else {
            let is_opened = change.path == *bucket
                && (&change.kind, &change.object) == (&EventKind::Attrs, &ObjectChange::Tree);
            return Vec::from_iter(is_opened.then(|| event(RESYNC, String::new())));
        };
        let source = match &change.kind {
            EventKind::Rename { from, .. } => key_of(from),
            _ => None,
        };
        let both = || source.iter().cloned().chain([key.clone()]);
        match &change.object {
            ObjectChange::None => Vec::new(),
            ObjectChange::Tree => both().map(|key| event(RESYNC, key + "/")).collect(),
            ObjectChange::Exchange => both().map(|key| event(RESYNC, key)).collect(),
            ObjectChange::Delete => vec![event(DELETE, key)],
            ObjectChange::DeleteMarker(version) => vec![Event {
                version: *version,
                ..event(DELETE_MARKER, key)
            }],
            ObjectChange::DeleteDirKey => vec![event(DELETE, key + "/")],
            ObjectChange::PutDirKey => vec![Event {
                size: Some(0),
                etag: Some(etag::of_marker().value().to_owned()),
                ..event(PUT, key + "/")
            }],
            ObjectChange::Put(object) => {
                let name = match object.origin {
                    ObjectOrigin::Put => PUT,
                    ObjectOrigin::Copy => COPY,
                    ObjectOrigin::Multipart => MULTIPART,
                };
                let tag = object.etag.map(|it| etag::of_parts(object.checksum, it));
                let put = Event {
                    size: Some(object.size),
                    etag: tag.map(|it| it.value().to_owned()),
                    version: object.version,
                    ..event(name, key)
                };
                source
                    .into_iter()
                    .map(|key| event(DELETE, key))
                    .chain([put])
                    .collect()
            }
        }
    }

    /// Returns whether it concerns all keys with a prefix. It is then ordered with all other events.
    pub fn is_resync(&self) -> bool {
        self.name == RESYNC
    }

    /// Returns whether a rule selects it. A resync stands for events of any kind.
    pub fn matches(&self, rule: &NotificationRule) -> bool {
        let has_prefix = self.key.starts_with(&rule.prefix);
        if self.is_resync() {
            return has_prefix || rule.prefix.starts_with(&self.key);
        }
        has_prefix
            && self.key.ends_with(&rule.suffix)
            && rule.events.iter().any(|it| covers(it, self.name))
    }

    /// Returns the body of the request to a webhook. As in AWS, the key of its record is form-encoded.
    pub fn for_webhook(&self, bucket: &DfsPath, rule: &str, sequencer: &str) -> String {
        let key = String::from_iter(form_urlencoded::byte_serialize(self.key.as_bytes()));
        let record = self.record(bucket, rule, &key, sequencer);
        let full_key = format!("{}/{}", name_of(bucket), self.key);
        json!({"EventName": self.name, "Key": full_key, "Records": [record]}).to_string()
    }

    /// Returns the line for a listener, whose key is plain.
    pub(crate) fn for_listener(&self, bucket: &DfsPath, sequencer: &str) -> String {
        format!(
            "{}\n",
            json!({"Records": [self.record(bucket, "", &self.key, sequencer)]})
        )
    }

    fn record(&self, bucket: &DfsPath, rule: &str, key: &str, sequencer: &str) -> Value {
        let mut object = json!({"key": key, "sequencer": sequencer});
        let fields = [
            ("size", self.size.map(Value::from)),
            ("eTag", self.etag.as_deref().map(Value::from)),
            (
                "versionId",
                self.version.map(|it| etag::version_id(it, false).into()),
            ),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                object[name] = value;
            }
        }
        let name = name_of(bucket);
        let author = self.author.map(|uid| uid.0.to_string());
        json!({
            "eventVersion": "2.0",
            "eventSource": "aws:s3",
            "awsRegion": "",
            "eventTime": time_text(self.time),
            "eventName": self.name,
            "userIdentity": {"principalId": author.unwrap_or_default()},
            "requestParameters": {"sourceIPAddress": "0.0.0.0"},
            "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": rule,
                "bucket": {"name": name, "ownerIdentity": {"principalId": ""}, "arn": format!("arn:aws:s3:::{name}")},
                "object": object,
            },
        })
    }
}

fn name_of(bucket: &DfsPath) -> &str {
    bucket.as_str().rsplit('/').next().unwrap_or_default()
}

/// minio-go parses exactly three digits of the fraction.
fn time_text(time: Timestamp) -> String {
    format!(
        "{}.{:03}Z",
        whole_seconds(time.seconds()),
        time.nanos() / 1_000_000
    )
}

/// Returns seconds since 1970 as in RFC 3339, without the zone.
pub(crate) fn whole_seconds(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}", time.date())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(event: &str, prefix: &str, suffix: &str) -> NotificationRule {
        NotificationRule {
            id: String::new(),
            arn: String::new(),
            events: vec![event.into()],
            prefix: prefix.into(),
            suffix: suffix.into(),
        }
    }

    #[test]
    fn a_resync_reaches_every_rule_whose_prefix_overlaps_its_own() {
        let event = Event::resync("a/b/".into(), Timestamp::default());
        for (prefix, is_selected) in [("", true), ("a/", true), ("a/b/c", true), ("a/c", false)] {
            assert_eq!(
                event.matches(&rule(DELETE, prefix, ".jpg")),
                is_selected,
                "{prefix}"
            );
        }
    }

    #[test]
    fn a_wildcard_stands_only_for_a_whole_group() {
        for name in ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", COPY] {
            assert!(is_sent(name), "{name}");
        }
        for name in [
            "*",
            "s3:*",
            "s3:ObjectCreated:P*",
            "s3:ObjectAccessed:*",
            RESYNC,
        ] {
            assert!(!is_sent(name), "{name}");
        }
    }
}
