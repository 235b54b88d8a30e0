//! Pure: tests what a stranger can read or list, for `dfs access --public`. If in doubt, it is public.

use crate::read::decisions::{PathAccess, RECORD_STEPS, VersionAccess};
use crate::read::paths::dir_info;
use crate::schema::keys;
use crate::schema::records::DirRecord;
use crate::versioning::chain::VersionChain;
use bytes::Bytes;
use dfs_access::policy::Fact;
use dfs_access::{Action, Principal, Role, Subject};
use dfs_core::error::{AccessReason, Result};
use dfs_core::types::{DirOrigin, GroupId, Inode, Kind, Uid};
use dfs_proto::{EntryInfo, PublicAction, PublicActions};
use dfs_store::KeyspaceRead;

/// Returns a directory as the asker sees it, if anyone can list it, or read the metadata of its key `d/`.
pub(super) fn public_dir(
    asker: PathAccess<'_>,
    shard: GroupId,
    inode: Inode,
    record: &DirRecord,
) -> Result<Option<EntryInfo>> {
    let own = record.inherited();
    let mut actions = Vec::from_iter(test(asker, Action::List, own.subject())?);
    actions.extend(test(asker, Action::ListVersions, own.subject())?);
    if record.origin == DirOrigin::Marker {
        let of_key = asker.with_marker(&record.attrs);
        actions.extend(test(of_key, Action::Read, own.subject())?);
    }
    if actions.is_empty() {
        return Ok(None);
    }
    let mut dir = dir_info(asker, shard, inode, record.clone())?;
    dir.attrs.extensions.set(&PublicActions(actions));
    Ok(Some(EntryInfo::Dir(dir)))
}

/// Returns the latest version or marker of a name as the asker sees it, if anyone can read a version.
pub(super) fn public_file(asker: PathAccess<'_>, chain: VersionChain) -> Result<Option<EntryInfo>> {
    let mut actions = Vec::new();
    if chain.latest.kind() == Kind::File {
        actions.extend(test(asker, Action::Read, Subject::File(&chain.latest))?);
    }
    actions.extend(test_versions(asker, &chain)?);
    if actions.is_empty() {
        return Ok(None);
    }
    let mut file = asker.listed_file(chain.latest)?;
    file.attrs.extensions.set(&PublicActions(actions));
    Ok(Some(EntryInfo::File(file)))
}

/// Finds a version that anyone can read by its id.
fn test_versions(asker: PathAccess<'_>, chain: &VersionChain) -> Result<Option<PublicAction>> {
    let mut with_any_tags = asker;
    with_any_tags.details.values.existing_tags = Fact::CheckedElsewhere;
    if test(with_any_tags, Action::ReadVersion, Subject::Name)?.is_none() {
        return Ok(None);
    }
    let mut versions = VersionAccess::new(asker, chain);
    for number in chain.numbers() {
        asker.steps.charge(RECORD_STEPS);
        let file = chain.read(asker.view, number)?;
        if file.kind() == Kind::File
            && let Some(public) = test(asker, Action::ReadVersion, versions.read_of(&file)?.1)?
        {
            return Ok(Some(public));
        }
    }
    Ok(None)
}

fn test(
    asker: PathAccess<'_>,
    action: Action,
    subject: Subject<'_>,
) -> Result<Option<PublicAction>> {
    let mut stranger = Principal {
        role: Role::Anonymous,
        time: asker.user.time,
        ..Principal::default()
    };
    stranger.user.uid = Uid::ANONYMOUS;
    let mut access = PathAccess {
        user: &stranger,
        ..asker
    };
    let mut verdict = access.verdict(action, subject)?;
    let is_conditional = !verdict.is_allowed();
    if is_conditional {
        access.details.values.is_any_request = true;
        verdict = access.verdict(action, subject)?;
    }
    let is_public = verdict
        .denial
        .is_none_or(|why| why == AccessReason::PolicyTooCostly.into());
    Ok(is_public.then_some(PublicAction {
        action,
        rule: verdict.rule,
        is_conditional,
    }))
}

/// Scans the keys of a directory's entries, and also visits those that the names in its trash would have.
pub(super) fn scan_with_trash(
    view: &dyn KeyspaceRead,
    dir: Inode,
    start: &Bytes,
    end: Option<&[u8]>,
    visit: &mut impl FnMut(&[u8], Option<&[u8]>) -> Result<bool>,
) -> Result<()> {
    // No name contains NUL, and in the trash that ends a name.
    let mut from = Vec::from_iter(keys::entry_name(start).iter().map(|byte| (*byte).max(1)));
    loop {
        let mut names = Vec::new();
        for table in [keys::ENTRIES, keys::DELETED] {
            let rows = keys::rows_of(table, dir);
            let first = [&rows[..], &from].concat();
            view.scan(&first, keys::after(&rows).as_deref(), &mut |key, _| {
                names.push(keys::name_of(key)?);
                Ok(false)
            })?;
        }
        let Some(name) = names.into_iter().min() else {
            return Ok(());
        };
        let key = keys::entry(dir, &name);
        if end.is_some_and(|end| key[..] >= *end) || !visit(&key, view.get(&key)?.as_deref())? {
            return Ok(());
        }
        from = [name.as_bytes(), &[1]].concat();
    }
}
