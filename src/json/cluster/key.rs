//! Pure: the JSON forms of access keys, their users and the links that they sign.

use crate::timestamp::Time;
use dfs_core::types::{SecretKey, WallTime};
use dfs_proto::KeyInfo;
use serde::Serialize;
use utoipa::ToSchema;

/// An access key.
#[derive(Serialize, ToSchema)]
#[schema(as = Key)]
pub struct KeyJson<'a> {
    access_key: &'a str,
    /// Only in the response that creates the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_key: Option<&'a str>,
    user: &'a str,
    /// The key works only at and below this path.
    prefix: &'a str,
    /// What the key may do, within the rights of its user.
    #[schema(value_type = Vec<String>)]
    actions: Vec<&'static str>,
    /// None of its actions changes anything.
    read_only: bool,
    /// The key has an administrator's rights.
    admin: bool,
    #[schema(format = DateTime)]
    created: String,
    /// Null if the key works until it is removed.
    #[schema(format = DateTime)]
    expires: Option<String>,
    /// By the clock of the machine that wrote this document.
    expired: bool,
}

impl<'a> KeyJson<'a> {
    pub fn new(key: &'a KeyInfo, now: WallTime) -> Self {
        KeyJson {
            access_key: &key.id,
            secret_key: None,
            user: &key.user,
            prefix: key.scope.prefix.as_str(),
            actions: key.scope.actions.names(),
            read_only: key.scope.actions.is_read_only(),
            admin: key.scope.admin,
            created: Time::exact(key.created).to_string(),
            expires: (key.scope.expires).map(|at| Time::exact(at).to_string()),
            expired: key.scope.has_expired(now),
        }
    }

    /// Returns the document of a key that has just been created.
    pub fn with_secret(key: &'a KeyInfo, secret: &'a SecretKey) -> Self {
        KeyJson {
            secret_key: Some(secret.expose()),
            ..KeyJson::new(key, key.created)
        }
    }
}

/// The user for whom a request acts.
#[derive(Serialize, ToSchema)]
#[schema(as = WhoAmI)]
pub struct CallerJson<'a> {
    pub user: &'a str,
    pub uid: u32,
    pub group: &'a str,
    pub gid: u32,
    /// The supplementary groups.
    #[schema(value_type = Vec<String>)]
    pub groups: &'a [String],
    pub admin: bool,
    pub cluster: String,
    pub key: KeyJson<'a>,
}

/// Access keys without their secrets, by user and then oldest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Keys)]
pub struct KeysJson<'a> {
    pub keys: Vec<KeyJson<'a>>,
}

/// A link to one version of a file.
#[derive(Serialize, ToSchema)]
#[schema(as = Link)]
pub struct LinkJson {
    /// The path and query of the link. It works on every node.
    pub url: String,
    pub etag: String,
    #[schema(format = DateTime)]
    pub expires: String,
}
