//! Pure: the JSON forms of users, groups, tokens and logins.

use crate::timestamp::Time;
use crate::view::json_view;
use dfs_client::JoinToken;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, DfsPath, Gid, WallTime};
use dfs_proto::notification::{Subscription, Webhook, WebhookInfo};
use dfs_proto::sign_in::{IdentityInfo, Provider, SessionCredentials};
use dfs_proto::{CallerInfo, GroupMembers, RateLimits, TokenInfo, TokenRole, UserInfo};
use serde::Serialize;
use utoipa::ToSchema;

/// A user.
#[derive(Serialize, ToSchema)]
#[schema(as = User)]
pub struct UserJson<'a> {
    name: &'a str,
    uid: u32,
    /// The primary group.
    group: &'a str,
    gid: u32,
    /// The supplementary groups.
    #[schema(value_type = Vec<String>)]
    groups: &'a [String],
    admin: bool,
    /// How often the user has logged in with a token.
    certificates: u64,
    /// The user was removed.
    revoked: bool,
    /// The user's credentials are suspended.
    disabled: bool,
    /// The provider through which the user signs in; `null`: the user is local.
    issuer: Option<&'a str>,
    /// The user's account there.
    subject: Option<&'a str>,
}

impl<'a> UserJson<'a> {
    pub fn new(user: &'a UserInfo) -> Self {
        UserJson {
            name: &user.name,
            uid: user.uid.0,
            group: &user.group,
            gid: user.gid.0,
            groups: &user.groups,
            admin: user.admin,
            certificates: user.certificates,
            revoked: user.revoked,
            disabled: user.disabled,
            issuer: user.binding.as_ref().map(|it| it.issuer.as_str()),
            subject: user.binding.as_ref().map(|it| it.subject.as_str()),
        }
    }
}

/// The result of `dfs user create`.
#[derive(Serialize, ToSchema)]
#[schema(as = AddedUser)]
pub struct AddedUserJson<'a> {
    #[serde(flatten)]
    pub user: UserJson<'a>,
    pub home: Option<String>,
}

/// A row of `dfs user ls`.
#[derive(Serialize, ToSchema)]
#[schema(as = ListedUser)]
pub struct ListedUserJson<'a> {
    #[serde(flatten)]
    pub user: UserJson<'a>,
    /// The limit on each node; 0 means none.
    pub requests_per_second: u64,
    /// The limit on each node; 0 means none.
    pub bytes_per_second: u64,
}

impl<'a> ListedUserJson<'a> {
    pub fn new((user, limits): &'a (UserInfo, RateLimits)) -> Self {
        ListedUserJson {
            user: UserJson::new(user),
            requests_per_second: limits.requests_per_second,
            bytes_per_second: limits.bytes_per_second,
        }
    }
}

/// A group of users.
#[derive(Serialize, ToSchema)]
#[schema(as = Group)]
pub struct GroupJson {
    pub name: String,
    #[schema(value_type = u32)]
    pub gid: Gid,
    /// Absent after `create`, which may have found the group with members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
}

impl From<GroupMembers> for GroupJson {
    fn from(group: GroupMembers) -> GroupJson {
        let mut members = [group.primary, group.supplementary].concat();
        members.sort_unstable();
        GroupJson {
            name: group.name,
            gid: group.gid,
            members: Some(members),
        }
    }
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
#[derive(Serialize, ToSchema)]
#[schema(as = Token)]
pub struct TokenJson<'a> {
    pub id: String,
    pub token: &'a str,
    #[schema(value_type = Vec<String>)]
    pub addresses: &'a [String],
    /// The command line that uses the token.
    pub command: String,
}

impl<'a> TokenJson<'a> {
    pub fn new(token: &'a str, addresses: &'a [String], for_node: bool) -> Result<Self> {
        let address_list = addresses.join(",");
        let command = if for_node {
            format!("dfs serve --data DIR --join {address_list} --token {token}")
        } else {
            let address = addresses.first().map_or("HOST:PORT", String::as_str);
            format!("dfs login {address} --token {token}")
        };
        let id = token_id_text(JoinToken::parse(token)?.id());
        Ok(TokenJson {
            id,
            token,
            addresses,
            command,
        })
    }
}

/// A row of `dfs token ls`.
#[derive(Serialize, ToSchema)]
#[schema(as = ListedToken)]
pub struct ListedTokenJson<'a> {
    pub id: String,
    /// "node", "user", "admin", or "secret" for a join secret.
    pub kind: &'static str,
    pub user: Option<&'a str>,
    /// `None` for a join secret.
    pub expires: Option<String>,
    pub used: bool,
}

impl<'a> ListedTokenJson<'a> {
    pub fn new(token: &'a TokenInfo, now: WallTime, time: fn(WallTime) -> Time) -> Self {
        let (kind, user) = match &token.role {
            TokenRole::Node if token.is_join_secret() => ("secret", None),
            TokenRole::Node => ("node", None),
            TokenRole::User { name, admin, .. } => {
                (if *admin { "admin" } else { "user" }, Some(name.as_str()))
            }
        };
        let expires = WallTime(now.0.saturating_add_unsigned(token.expires_in_ms));
        ListedTokenJson {
            id: token_id_text(token.id),
            kind,
            user,
            expires: (!token.is_join_secret()).then(|| time(expires).to_string()),
            used: token.used,
        }
    }
}

/// Ids are hexadecimal, as in the token, because JSON readers round numbers above 2^53.
pub fn token_id_text(id: u64) -> String {
    format!("{id:016x}")
}

/// Parses the id of a token, or takes it from the token itself.
pub fn parse_token_id(text: &str) -> Result<u64> {
    if text.starts_with("dfs") {
        return Ok(JoinToken::parse(text)?.id());
    }
    u64::from_str_radix(text, 16).map_err(|_| {
        Error::usage("bad token id (it is not 16 hexadecimal digits)")
            .hint("`dfs token ls` lists them")
    })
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
        "identity": it.identity.map(|id| id.to_string()),
    }
}

json_view! {
    /// A row of `dfs identity ls`.
    pub struct IdentityJson(it: IdentityInfo) {
        "identity": it.id.to_string(),
        "user": it.user,
        "device": it.device,
        "created": Time::exact(it.created),
        "expires": Time::exact(it.expires),
    }
}

json_view! {
    /// A row of `dfs sso ls`.
    pub struct ProviderJson(it: Provider) {
        "name": it.name,
        "issuer": it.issuer,
        "client_id": it.client_id,
        "has_client_secret": it.client_secret.is_some(),
        "audiences": it.audiences,
        "scopes": it.scopes,
        "name_claim": it.name_claim,
        "name_prefix": it.name_prefix,
        "groups_claim": it.groups_claim,
        "group_map": it.group_map,
        "admin_groups": it.admin_groups,
        "allow": it.subjects,
        "lifetime_ms": it.lifetime_ms,
    }
}

json_view! {
    /// A row of `dfs webhook ls`.
    pub struct WebhookJson(it: WebhookInfo) {
        "name": it.name,
        "arn": Webhook::arn(&it.name),
        "origin": it.origin,
        "buckets": Vec::from_iter(it.subscriptions.iter().map(SubscriptionJson)),
    }
}

json_view! {
    /// A bucket that sends its events to a webhook.
    pub struct SubscriptionJson(it: Subscription) {
        "path": it.path,
        "author": it.author,
        "waiting_since": it.progress.waiting_since.map(Time::exact),
        "failure": it.progress.failure,
        "last_gap": it.progress.last_gap.map(Time::exact),
    }
}

json_view! {
    /// The result of `dfs credentials`, in the form of AWS's `credential_process`.
    pub struct CredentialsJson(it: SessionCredentials) {
        "Version": 1,
        "AccessKeyId": it.id,
        "SecretAccessKey": it.secret.expose(),
        "SessionToken": it.token.expose(),
        "Expiration": Time::exact(it.expires),
    }
}
