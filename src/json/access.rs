//! The documents of `dfs access`, with each rule in plain words.

use crate::error::ErrorJson;
use crate::timestamp::Time;
use dfs_client::access::{AclEntry, AclTag, Action, Facts, READ, Rule, SEARCH, WRITE};
use dfs_client::{AccountNames, Client};
use dfs_core::error::{AccessReason, Reason, Result};
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::{AccessFor, AccessReport, Decision, EntryInfo, PublicAction, PublicActions};
use serde::Serialize;
use utoipa::ToSchema;

/// What one user may do with a path.
#[derive(Serialize, ToSchema)]
#[schema(as = Access)]
pub struct AccessJson {
    pub path: String,
    /// Null if nothing is at the path, or the caller may not look it up.
    #[schema(value_type = Option<String>)]
    pub kind: Option<Kind>,
    /// The user's name; null for a request without a signature.
    pub user: Option<String>,
    /// A bucket's policy or S3 ACL covers the path.
    pub has_policy: bool,
    /// The request that the conditions of a policy were tested with, in words.
    pub assumed: String,
    pub actions: Vec<VerdictJson>,
}

/// The verdict on one action.
#[derive(Serialize, ToSchema)]
#[schema(as = Verdict)]
pub struct VerdictJson {
    /// Such as `read` or `set-permissions`. On a directory, `create` is about a new name in it.
    pub action: &'static str,
    pub allowed: bool,
    pub rule: RuleJson,
}

/// The rule that has decided.
#[derive(Serialize, ToSchema)]
#[schema(as = AccessRule)]
pub struct RuleJson {
    /// Such as `permissions`, `owner`, `statement` or `object_lock`.
    pub kind: &'static str,
    /// The file or directory that has the rule, if one has.
    pub path: Option<String>,
    /// The number of a statement in its policy, from 1.
    pub statement: Option<u16>,
    /// The `Sid` of that statement, for the bucket's owner and administrators.
    pub sid: Option<String>,
    /// The rule in words.
    pub text: String,
}

/// One page of what anyone can read or list.
#[derive(Serialize, ToSchema)]
#[schema(as = PublicPage)]
pub struct PublicPageJson<'a> {
    #[schema(value_type = String)]
    pub path: &'a DfsPath,
    /// Depth first and in name order.
    pub entries: Vec<PublicEntryJson>,
    /// The parts that could not be examined. They may be public too.
    pub errors: Vec<ErrorJson<'a>>,
    /// The `from` of the next page; null after the last. A page without entries need not be the last.
    pub next: Option<String>,
}

/// A file that anyone can read, or a directory that anyone can list.
#[derive(Serialize, ToSchema)]
#[schema(as = PublicEntry)]
pub struct PublicEntryJson {
    pub path: String,
    /// `delete_marker` for a deleted file whose old versions are public.
    #[schema(value_type = String)]
    pub kind: Kind,
    pub actions: Vec<PublicActionJson>,
}

/// What anyone can do without a signature.
#[derive(Serialize, ToSchema)]
#[schema(as = PublicAction)]
pub struct PublicActionJson {
    /// `read`, `read-version`, `list` or `list-versions`.
    pub action: &'static str,
    /// Only some requests are allowed, such as those with a certain `Referer`.
    pub conditional: bool,
    pub rule: RuleJson,
}

impl AccessJson {
    /// Asks for the verdicts on all actions that suit a path.
    ///
    /// # Errors
    /// Those of [`Fs::access`](dfs_client::Fs::access).
    pub async fn read(client: &Client, path: &DfsPath, who: AccessFor) -> Result<AccessJson> {
        let report = client.fs().access(path, &[], who).await?;
        let names = client.fs().all_account_names().await?;
        let live = path.split_snapshot().map(|it| it.live_path()).transpose()?;
        let verdict =
            |decision| VerdictJson::new(decision, &report, live.as_ref().unwrap_or(path), &names);
        Ok(AccessJson {
            path: path.to_string(),
            kind: report.kind,
            user: report.user.clone(),
            has_policy: report.has_policy,
            assumed: describe_request(&report.facts),
            actions: report.decisions.iter().map(verdict).collect(),
        })
    }
}

impl VerdictJson {
    fn new(
        decision: &Decision,
        report: &AccessReport,
        path: &DfsPath,
        names: &AccountNames,
    ) -> VerdictJson {
        let Decision {
            action,
            verdict,
            sid,
        } = decision;
        let lock = describe_lock(report).filter(|_| *action == Action::Erase);
        let allowed = verdict.is_allowed() && lock.is_none();
        let rule = match lock {
            Some(text) => RuleJson {
                kind: "object_lock",
                path: Some(path.to_string()),
                statement: None,
                sid: None,
                text,
            },
            None => RuleJson::new(verdict.rule, verdict.denial, sid.clone(), path, names),
        };
        VerdictJson {
            action: action.name(),
            allowed,
            rule,
        }
    }
}

impl PublicEntryJson {
    /// Describes a match of [`Fs::find_public`](dfs_client::Fs::find_public).
    pub fn new(path: &DfsPath, info: &EntryInfo, names: &AccountNames) -> PublicEntryJson {
        let PublicActions(actions) = info
            .attrs()
            .and_then(|it| it.extensions.get())
            .unwrap_or_default();
        let describe = |public: PublicAction| PublicActionJson {
            action: public.action.name(),
            conditional: public.is_conditional,
            rule: RuleJson::new(public.rule, None, None, path, names),
        };
        PublicEntryJson {
            path: path.to_string(),
            kind: info.kind(),
            actions: actions.into_iter().map(describe).collect(),
        }
    }
}

impl RuleJson {
    fn new(
        rule: Rule,
        denial: Option<Reason>,
        sid: Option<String>,
        path: &DfsPath,
        names: &AccountNames,
    ) -> RuleJson {
        let (depth, statement) = match rule {
            Rule::Statement { depth, number }
            | Rule::BeyondAuthor { depth, number }
            | Rule::Suspended { depth, number } => (Some(depth), (number > 0).then_some(number)),
            Rule::Permissions { depth, .. } | Rule::Owner { depth } | Rule::BucketAcl { depth } => {
                (Some(depth), None)
            }
            Rule::ObjectAcl => (Some(path.depth()), None),
            _ => (None, None),
        };
        let holder = depth.map(|depth| path.ancestor(depth).as_ref().unwrap_or(path).to_string());
        let at = holder.as_deref().unwrap_or_default();
        let source = match (statement, &sid) {
            (Some(number), Some(sid)) => {
                &format!("statement {number} ({sid}) of the policy of {at}")
            }
            (Some(number), None) => &format!("statement {number} of the policy of {at}"),
            (None, _) => at,
        };
        let (kind, text) = describe_rule(rule, denial, source, names);
        RuleJson {
            kind,
            path: holder,
            statement,
            sid,
            text,
        }
    }
}

/// Returns the kind of a rule and its text. `source` names the entry or the statement that has it.
fn describe_rule(
    rule: Rule,
    denial: Option<Reason>,
    source: &str,
    names: &AccountNames,
) -> (&'static str, String) {
    let only = if denial.is_none() { "" } else { "only " };
    match rule {
        Rule::Administrator if denial == Some(AccessReason::NotInLockGroup.into()) => (
            "administrator",
            "only administrators and the group object-lock may".into(),
        ),
        Rule::Administrator => ("administrator", format!("{only}an administrator may")),
        Rule::Scope => (
            "scope",
            "beyond what this key, or a request without one, can do".into(),
        ),
        Rule::Ceiling => ("ceiling", "an administrator's ceiling forbids it".into()),
        Rule::Reachable => (
            "reachable",
            "all directories above it may be searched".into(),
        ),
        Rule::Permissions { entry, .. } => (
            "permissions",
            format!("{} on {source}", describe_entry(entry, names)),
        ),
        Rule::Owner { .. } => ("owner", format!("{only}the owner of {source} may")),
        Rule::Custodian(uid) => (
            "custodian",
            format!(
                "{only}{}, the custodian of the versioned tree, may",
                names.user(uid)
            ),
        ),
        Rule::Kernel => ("kernel", "the kernel of the mount has checked it".into()),
        Rule::Anonymous => ("not_public", "nothing makes it public".into()),
        Rule::Statement { number: 0, .. } => (
            "statement",
            format!("the policy of {source} takes too long to evaluate"),
        ),
        Rule::Statement { .. } => ("statement", source.into()),
        Rule::BeyondAuthor { .. } => (
            "beyond_author",
            format!("{source} allows it, but its author may not"),
        ),
        Rule::Suspended { .. } => (
            "suspended",
            format!(
                "{source} is not in force: public access is blocked, or the bucket has a new owner or name"
            ),
        ),
        Rule::BucketAcl { .. } => ("bucket_acl", format!("the S3 ACL of the bucket {source}")),
        Rule::ObjectAcl => ("object_acl", "the S3 ACL of the object".into()),
        Rule::PublicAccessBlock => (
            "public_access_block",
            "the bucket's public access block".into(),
        ),
        Rule::Lifecycle => ("lifecycle", "the bucket's lifecycle rules".into()),
    }
}

/// Returns a class of the mode or an entry of an ACL as `getfacl` writes it.
fn describe_entry(entry: AclEntry, names: &AccountNames) -> String {
    let tag = match entry.tag {
        AclTag::Owner => "user:",
        AclTag::User(uid) => &format!("user:{}", names.user(uid)),
        AclTag::OwningGroup => "group:",
        AclTag::Group(gid) => &format!("group:{}", names.group(gid)),
        AclTag::Mask => "mask:",
        AclTag::Other => "other:",
    };
    let letter = |(bit, letter): (u16, char)| if entry.rights & bit == 0 { '-' } else { letter };
    let rights = String::from_iter([(READ, 'r'), (WRITE, 'w'), (SEARCH, 'x')].map(letter));
    format!("{tag}:{rights}")
}

fn describe_lock(report: &AccessReport) -> Option<String> {
    if report.has_legal_hold {
        return Some("Object Lock: a legal hold".into());
    }
    let retention = report.retention?;
    let until = Time::human(retention.until.wall_time());
    Some(format!(
        "Object Lock: a retention in {} mode until {until}",
        retention.mode.name()
    ))
}

fn describe_request(facts: &Facts) -> String {
    let address = facts
        .address
        .map_or("an unknown address".into(), |it| it.to_string());
    let transport = if facts.is_plaintext {
        "without"
    } else {
        "over"
    };
    let headers = if facts.headers.is_empty() {
        "no headers"
    } else {
        "your headers"
    };
    format!("a request made now, from {address}, {transport} TLS, with {headers}")
}
