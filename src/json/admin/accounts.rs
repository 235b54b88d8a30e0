//! Pure: the JSON forms of users, groups, tokens and logins.

use crate::view::json_view;
use dfs_core::types::{ClusterId, DfsPath, Gid};
use dfs_proto::{CallerInfo, RateLimits, UserInfo};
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

json_view! {
    /// The document of `dfs whoami`. `groups` are the supplementary ones.
    pub struct WhoAmIJson(it: CallerInfo, home: Option<DfsPath>, cluster: ClusterId) {
        "user": it.user,
        "uid": it.uid,
        "group": it.group,
        "gid": it.gid,
        "groups": it.groups,
        "admin": it.admin,
        "home": home,
        "requests_per_second": it.limits.requests_per_second,
        "bytes_per_second": it.limits.bytes_per_second,
        "cluster": cluster.to_string(),
    }
}
