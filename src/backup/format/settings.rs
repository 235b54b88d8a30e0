//! Pure: the settings of a directory in a listing, other than its storage policy and its quota. They
//! have types of their own, because these names are part of the format.

use dfs_client::access::{Document, DocumentKind, PolicyFields, User};
use dfs_client::{DirSettings, InheritedSettings, ScheduleSetting};
use dfs_core::limits::{DEPTH_MAX, SCHEDULES_MAX};
use dfs_core::types::{
    Ceilings, DefaultRetention, DfsPath, Gid, Policy, Quota, RetentionMode, Uid, Versioning,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The field `settings` of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    versioning: Option<BackupVersioning>,
    #[serde(with = "BackupCeilings", skip_serializing_if = "is_default")]
    ceilings: Ceilings,
    /// The fields of the policy that are not an administrator's.
    #[serde(skip_serializing_if = "is_default")]
    owner_fields: PolicyFields,
    /// By the names of their kinds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    documents: BTreeMap<String, BackupDocument>,
    /// See [`DirSettings::withheld`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    withheld: BTreeMap<String, bool>,
    /// See [`DirSettings::has_later_deny`].
    #[serde(skip_serializing_if = "is_default")]
    later_deny: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    schedules: Vec<BackupSchedule>,
}

/// The field `inherited` of a manifest. See [`InheritedSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupInherited {
    #[serde(skip_serializing_if = "Option::is_none")]
    versioning: Option<BackupVersioning>,
    #[serde(skip_serializing_if = "is_default")]
    no_public_access: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    denied_as: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum BackupVersioning {
    Suspended,
    Enabled,
    Locked,
    /// Object Lock with a default retention.
    Retained {
        compliance: bool,
        duration_ms: u64,
        in_years: bool,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Ceilings")]
struct BackupCeilings {
    trash_ms_max: Option<u64>,
    retention_ms_max: Option<u64>,
    #[serde(rename = "no_compliance")]
    forbids_compliance: bool,
    #[serde(rename = "no_public_access")]
    forbids_public_access: bool,
    #[serde(rename = "no_snapshots")]
    forbids_snapshots: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupDocument {
    text: String,
    /// The path and the owner of the bucket for which it was set.
    path: DfsPath,
    owner: Uid,
    /// The ids of its author.
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    admin: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupSchedule {
    every_ms: u64,
    keep: u32,
    /// `None`: an administrator has set it.
    uid: Option<Uid>,
}

impl BackupSettings {
    /// Returns `None` if the directory has none of them.
    pub(super) fn of(settings: &DirSettings) -> Option<BackupSettings> {
        let DirSettings {
            policy,
            admin_fields,
            documents,
            withheld,
            has_later_deny,
            schedules,
            // The entry and the manifest have these.
            quota: _,
            inherited: _,
            is_untrusted: _,
        } = settings;
        let schedule = |it: &ScheduleSetting| BackupSchedule {
            every_ms: it.every_ms,
            keep: it.keep,
            uid: it.user,
        };
        let documents = documents.iter();
        let withheld = withheld.iter();
        let stored = BackupSettings {
            versioning: policy.versioning.map(Into::into),
            ceilings: policy.ceilings,
            owner_fields: fields_of(policy).without(*admin_fields),
            documents: documents
                .map(|(kind, it)| (kind.name().into(), it.clone().into()))
                .collect(),
            withheld: withheld
                .map(|(kind, it)| (kind.name().into(), *it))
                .collect(),
            later_deny: *has_later_deny,
            schedules: schedules.iter().map(schedule).collect(),
        };
        (!is_default(&stored)).then_some(stored)
    }

    /// Returns all settings of a directory with this storage policy and this quota.
    pub(super) fn complete(self, storage_policy: Policy, quota: Quota) -> DirSettings {
        let policy = Policy {
            versioning: self.versioning.map(Into::into),
            ceilings: self.ceilings,
            ..storage_policy
        };
        let schedule = |it: BackupSchedule| ScheduleSetting {
            every_ms: it.every_ms,
            keep: it.keep,
            user: it.uid,
        };
        let documents = self.documents.into_iter();
        let withheld = self.withheld.into_iter();
        DirSettings {
            policy,
            admin_fields: fields_of(&policy).without(self.owner_fields),
            quota,
            documents: documents
                .filter_map(|(name, it)| Some((kind_named(&name)?, it.into())))
                .collect(),
            withheld: withheld
                .filter_map(|(name, it)| Some((kind_named(&name)?, it)))
                .collect(),
            has_later_deny: self.later_deny,
            schedules: self.schedules.into_iter().map(schedule).collect(),
            inherited: InheritedSettings::default(),
            is_untrusted: true,
        }
    }

    /// Returns whether all kinds are known, and all sizes are within those of a cluster.
    pub(super) fn is_valid(&self) -> bool {
        let fits = |(name, document): (&String, &BackupDocument)| {
            kind_named(name).is_some_and(|kind| document.text.len() <= kind.bytes_max())
                && document.groups.len() <= Document::AUTHOR_GROUPS_MAX
        };
        self.documents.iter().all(fits)
            && self.withheld.keys().all(|name| kind_named(name).is_some())
            && self.schedules.len() <= SCHEDULES_MAX
    }
}

fn fields_of(policy: &Policy) -> PolicyFields {
    PolicyFields::that_differ(&Policy::default(), policy)
}

fn kind_named(name: &str) -> Option<DocumentKind> {
    DocumentKind::ALL.into_iter().find(|it| it.name() == name)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl BackupInherited {
    /// Returns whether it names no more buckets than a path can have.
    pub(super) fn is_valid(&self) -> bool {
        // A snapshot has two states of each.
        self.denied_as.len() <= 2 * DEPTH_MAX
    }
}

impl From<InheritedSettings> for BackupInherited {
    fn from(inherited: InheritedSettings) -> BackupInherited {
        BackupInherited {
            versioning: inherited.versioning.map(Into::into),
            no_public_access: inherited.forbids_public_access,
            denied_as: inherited.denied_as,
        }
    }
}

impl From<BackupInherited> for InheritedSettings {
    fn from(stored: BackupInherited) -> InheritedSettings {
        InheritedSettings {
            versioning: stored.versioning.map(Into::into),
            forbids_public_access: stored.no_public_access,
            denied_as: stored.denied_as,
        }
    }
}

impl From<Versioning> for BackupVersioning {
    fn from(state: Versioning) -> BackupVersioning {
        match state {
            Versioning::Suspended => BackupVersioning::Suspended,
            Versioning::Enabled => BackupVersioning::Enabled,
            Versioning::Locked(None) => BackupVersioning::Locked,
            Versioning::Locked(Some(default)) => BackupVersioning::Retained {
                compliance: default.mode == RetentionMode::Compliance,
                duration_ms: default.duration_ms,
                in_years: default.in_years,
            },
        }
    }
}

impl From<BackupVersioning> for Versioning {
    fn from(stored: BackupVersioning) -> Versioning {
        match stored {
            BackupVersioning::Suspended => Versioning::Suspended,
            BackupVersioning::Enabled => Versioning::Enabled,
            BackupVersioning::Locked => Versioning::Locked(None),
            BackupVersioning::Retained {
                compliance,
                duration_ms,
                in_years,
            } => Versioning::Locked(Some(DefaultRetention {
                mode: if compliance {
                    RetentionMode::Compliance
                } else {
                    RetentionMode::Governance
                },
                duration_ms,
                in_years,
            })),
        }
    }
}

impl From<Document> for BackupDocument {
    fn from(document: Document) -> BackupDocument {
        BackupDocument {
            text: document.text,
            path: document.path,
            owner: document.owner,
            uid: document.author.uid,
            gid: document.author.gid,
            groups: document.author.groups,
            admin: document.author.admin,
        }
    }
}

impl From<BackupDocument> for Document {
    fn from(stored: BackupDocument) -> Document {
        Document {
            text: stored.text,
            author: User {
                uid: stored.uid,
                gid: stored.gid,
                groups: stored.groups,
                admin: stored.admin,
            },
            path: stored.path,
            owner: stored.owner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = concat!(
        r#"{"versioning":{"retained":{"compliance":true,"duration_ms":5,"in_years":false}},"#,
        r#""ceilings":{"trash_ms_max":1,"retention_ms_max":null,"no_compliance":false,"#,
        r#""no_public_access":true,"no_snapshots":false},"owner_fields":1024,"#,
        r#""documents":{"acl":{"text":"public-read","path":"/s3/b","owner":7,"uid":0,"gid":0,"#,
        r#""groups":[3],"admin":true}},"withheld":{"policy":true},"later_deny":true,"#,
        r#""schedules":[{"every_ms":1000,"keep":2,"uid":7}]}"#
    );

    fn decode(json: &str) -> BackupSettings {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn every_field_survives_a_round_trip() {
        let settings = decode(ALL).complete(Policy::default(), Quota::default());
        assert!(settings.is_untrusted && decode(ALL).is_valid());
        let stored = BackupSettings::of(&settings).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), ALL);
    }

    #[test]
    fn an_unknown_or_oversized_document_is_invalid() {
        assert!(!decode(&ALL.replace(r#""acl""#, r#""later""#)).is_valid());
        assert!(!decode(&ALL.replace("public-read", &"x".repeat(1 << 15))).is_valid());
    }
}
