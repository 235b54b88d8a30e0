//! Pure: the JSON forms of users, groups, tokens and logins.

use crate::view::json_view;
use dfs_core::types::{Gid, Uid};
use dfs_proto::{RateLimits, UserInfo};
use serde::Serialize;

json_view! {
    /// A user.
    pub struct UserJson(it: UserInfo) {
        "name": it.name,
        "uid": it.uid,
        "group": it.group,
        "gid": it.gid,
        "groups": it.groups,
        "admin": it.admin,
        "certificates": it.certificates,
        "revoked": it.revoked,
    }
}

json_view! {
    /// A user's rate limits; 0 means no limit.
    pub struct RateLimitsJson(it: RateLimits) {
        "requests_per_second": it.requests_per_second,
        "bytes_per_second": it.bytes_per_second,
    }
}

/// The result of `dfs user add`.
#[derive(Serialize)]
pub struct AddedUserJson<'a> {
    #[serde(flatten)]
    pub user: UserJson<'a>,
    pub home: Option<String>,
}

/// A row of `dfs user ls`.
#[derive(Serialize)]
pub struct ListedUserJson<'a> {
    #[serde(flatten)]
    pub user: UserJson<'a>,
    #[serde(flatten)]
    pub limits: RateLimitsJson<'a>,
}

/// A group of users.
#[derive(Serialize)]
pub struct GroupJson {
    pub name: String,
    pub gid: Gid,
    /// Absent after `add`, which may have found the group with members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
}

/// The result of `dfs login`.
#[derive(Serialize)]
pub struct LoginJson<'a> {
    pub user: &'a str,
    pub cluster: String,
    pub identity: String,
    /// New path of the previous identity, if it was for another cluster or user.
    pub kept: Option<String>,
}

/// The result of `dfs token create`.
#[derive(Serialize)]
pub struct TokenJson<'a> {
    pub id: String,
    pub token: &'a str,
    pub addresses: &'a [String],
    /// The command line that uses the token.
    pub command: &'a str,
}

/// A row of `dfs token ls`.
#[derive(Serialize)]
pub struct ListedTokenJson<'a> {
    pub id: String,
    /// "node", "user" or "admin".
    pub kind: &'static str,
    pub user: Option<&'a str>,
    pub expires: String,
    pub used: bool,
}

/// The document of `dfs whoami`.
#[derive(Serialize)]
pub struct WhoAmIJson<'a> {
    pub user: &'a str,
    pub uid: Uid,
    pub group: &'a str,
    pub gid: Gid,
    /// The supplementary groups.
    pub groups: &'a [String],
    pub admin: bool,
    pub home: Option<&'a str>,
    #[serde(flatten)]
    pub limits: RateLimitsJson<'a>,
    pub cluster: String,
}
