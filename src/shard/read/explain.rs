//! Pure: reports the verdicts on a path, for `dfs access`, mounts and gateways.

use crate::read::decisions::{PathAccess, VersionAccess, path_in};
use crate::read::paths::{LookupResult, UserView};
use crate::read::records::header;
use crate::versioning::chain::VersionChain;
use dfs_access::{Action, Principal, Role, Rule, Subject, Verdict};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileInfo, Kind, LegalHold, PolicyAction, Retention};
use dfs_proto::{AccessReport, Decision};
use serde::{Deserialize, Serialize};

/// The verdicts that a user asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessQuery {
    /// Empty: all that suit the entry.
    pub actions: Vec<Action>,
    /// Whose verdicts; `None`: the user's own.
    pub other: Option<Principal>,
}

impl UserView<'_> {
    /// Returns the verdicts on a path, which need not exist.
    ///
    /// # Errors
    /// `denied` for those of another user, except to an administrator or the entry's owner; `redirect`
    /// and `busy`, as [`lookup`](Self::lookup).
    pub fn access(&self, path: &DfsPath, query: &AccessQuery) -> Result<AccessReport> {
        let (walk, found) = self.walk(path)?;
        let asker = self.after(path, &walk);
        match found {
            Ok(LookupResult::Dir { record, .. }) => query.answer(
                asker.with_marker(&record.attrs),
                record.inherited().subject(),
                None,
            ),
            Ok(LookupResult::File {
                inode,
                old_versions,
                file,
                ..
            }) => {
                let chain = VersionChain {
                    inode,
                    old_versions,
                    latest: file,
                };
                query.answer(asker, Subject::File(&chain.latest), Some(&chain))
            }
            Ok(LookupResult::Junction { .. }) => Err(Reason::WrongShard.at(path)),
            Err(_) => query.answer(asker, Subject::Name, None),
        }
    }
}

impl AccessQuery {
    /// Decides the actions on a subject. If the asker may not look that up, all denials are that of the
    /// lookup, so that they do not tell what is there.
    pub(super) fn answer(
        &self,
        asker: PathAccess<'_>,
        subject: Subject<'_>,
        chain: Option<&VersionChain>,
    ) -> Result<AccessReport> {
        let lookup = asker.verdict(Action::Lookup, subject)?;
        let is_dir = matches!(subject, Subject::Dir(..));
        let is_visible = lookup.is_allowed() || is_dir && asker.may(Action::List, subject)?;
        if self.other.is_some() {
            asker.ensure(Action::Lookup, subject)?;
            ensure_owner(asker, subject)?;
        }
        let user = self.other.as_ref().unwrap_or(asker.user);
        let access = PathAccess { user, ..asker };
        let kind = subject
            .file()
            .map(FileInfo::kind)
            .or(is_dir.then_some(Kind::Dir));
        let mut report = AccessReport {
            kind: kind.filter(|_| is_visible),
            user: (user.role != Role::Anonymous).then(|| user.name.clone()),
            facts: user.facts.clone(),
            ..AccessReport::default()
        };
        let mut actions = self.actions.clone();
        if actions.is_empty() {
            actions = actions_on(report.kind, asker);
        }
        for action in actions {
            let mut verdict = verdict_on(access, action, subject, chain)?;
            if !is_visible && !verdict.is_allowed() {
                verdict = lookup;
            }
            report.has_policy |= matches!(verdict.rule, Rule::Statement { .. });
            let sid = sid_of(verdict.rule, asker, subject);
            report.decisions.push(Decision {
                action,
                verdict,
                sid,
            });
        }
        report.has_policy |= is_visible && asker.has_policy(subject);
        if let Some(chain) = chain.filter(|_| is_visible) {
            let shown = asker.shown_file(chain.latest.clone())?.attrs.extensions;
            let time = header(asker.view)?.time;
            report.retention = shown
                .get::<Retention>()
                .filter(|it| it.is_active(user.time.into(), time));
            report.has_legal_hold = shown.contains::<LegalHold>();
            if asker.ancestors.test_existing_tags() && asker.may_see_etag(&chain.latest)? {
                report.content = Some((chain.latest.attrs.id, chain.latest.generation()));
            }
        }
        Ok(report)
    }
}

/// The verdicts of others tell their groups and the statements about them.
fn ensure_owner(asker: PathAccess<'_>, subject: Subject<'_>) -> Result<()> {
    let owner = match subject {
        Subject::Dir(permissions, _) => permissions.uid,
        Subject::File(file) => file.attrs.uid,
        _ => asker.ancestors.parent.uid,
    };
    if asker.user.admin || asker.user.uid == owner {
        return Ok(());
    }
    let why = "only its owner or an administrator may see the access of others";
    Err(Error::new(Code::Denied, why)
        .at(asker.path)
        .hint("ask about your own access"))
}

/// Returns the actions that suit a kind of entry, or a free name.
fn actions_on(kind: Option<Kind>, access: PathAccess<'_>) -> Vec<Action> {
    use Action as A;
    let mut actions = vec![A::Lookup];
    actions.push(if kind == Some(Kind::Dir) {
        A::List
    } else {
        A::Read
    });
    match kind {
        _ if access.details.is_in_snapshot => return actions,
        None => return vec![A::Lookup, A::Read, A::Create],
        Some(Kind::Dir) => actions.extend([A::ListVersions, A::Create]),
        Some(Kind::File) => actions.extend([A::ReadVersion, A::ReadTags, A::Write]),
        Some(_) => {}
    }
    if access.ancestors.count > 0 {
        actions.extend([A::Delete, A::Erase]);
    }
    actions.extend([A::SetXattrs, A::SetTimes, A::SetPermissions]);
    if kind == Some(Kind::Dir) {
        actions.extend([A::ChangeSettings, A::ConfigureObjectLock, A::Snapshot]);
    } else if kind == Some(Kind::File) {
        actions.extend([A::SetTags, A::Publish]);
        if access.ancestors.custodian.is_some() {
            actions.extend([
                A::SetRetention,
                A::SetLegalHold,
                A::ReleaseLegalHold,
                A::BypassGovernance,
            ]);
        }
    }
    actions.push(A::Administer);
    actions
}

/// `Create` is about a name in a directory, and `ReadVersion` about the newest old version of a file.
fn verdict_on(
    access: PathAccess<'_>,
    action: Action,
    subject: Subject<'_>,
    chain: Option<&VersionChain>,
) -> Result<Verdict> {
    if let (Action::Create, Subject::Dir(permissions, settings)) = (action, subject) {
        let mut ancestors = access.ancestors.clone();
        ancestors.enter(permissions.clone(), settings);
        let any_name = PathAccess {
            path: &path_in(access.path, "*"),
            ancestors: &ancestors,
            ..access
        };
        return any_name.verdict(action, Subject::Name);
    }
    // A put asks for its new content, and not for what that replaces.
    if access.user.facts.reads_for == Some(PolicyAction::PutObject)
        && matches!(
            action,
            Action::Publish | Action::SetRetention | Action::SetLegalHold
        )
    {
        return access.verdict(action, Subject::Name);
    }
    if let (Action::ReadVersion, Some(chain)) = (action, chain)
        && let Some(number) = chain.numbers().nth(1)
    {
        return VersionAccess::new(access, chain).verdict(&chain.read(access.view, number)?);
    }
    access.verdict(action, subject)
}

fn sid_of(rule: Rule, asker: PathAccess<'_>, subject: Subject<'_>) -> Option<String> {
    let (Rule::Statement { depth, number } | Rule::BeyondAuthor { depth, number }) = rule else {
        return None;
    };
    let buckets = asker.target(subject).buckets();
    let bucket = buckets.iter().find(|bucket| bucket.depth == depth)?;
    let sid = bucket.policy()?.sid(number)?;
    // In a snapshot, the statement may be one of either of two policies.
    let is_shown =
        !asker.details.is_in_snapshot && (asker.user.admin || asker.user.uid == bucket.owner);
    is_shown.then(|| sid.to_owned())
}
