//! Pure: sets and removes the documents of a bucket. The leader has validated the text.

use crate::ops::attrs::{change_dir, effect, find_subject};
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::authorize;
use crate::state::write_batch::WriteBatch;
use dfs_access::{Action, Details, Document, DocumentKind, Documents};
use dfs_core::error::{AccessReason, Invalid, Reason};
use dfs_core::types::{DfsPath, Precondition};
use dfs_proto::OpOutput;
use std::sync::Arc;

/// Applies `Op::SetDocument`.
pub(crate) fn set_document(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    kind: DocumentKind,
    text: Option<&str>,
) -> StepResult<OpOutput> {
    store(batch, caller, path, kind, text, None)
}

/// Applies `AdminStep::CopyDocument`.
pub(crate) fn copy_document(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    kind: DocumentKind,
    original: &Document,
) -> StepResult<OpOutput> {
    if !caller.user.admin {
        return reject(AccessReason::OnlyAdmin);
    }
    if original.author.groups.len() > Document::AUTHOR_GROUPS_MAX {
        return reject(Reason::Invalid(Invalid::Payload));
    }
    let text = Some(original.text.as_str());
    store(batch, caller, path, kind, text, Some(original))
}

fn store(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    kind: DocumentKind,
    text: Option<&str>,
    original: Option<&Document>,
) -> StepResult<OpOutput> {
    if path.is_root() {
        return reject(Reason::IsRoot);
    }
    let bytes = text.map_or(0, str::len);
    if bytes > kind.bytes_max() {
        return reject(Reason::Invalid(Invalid::Payload));
    }
    let (location, found) = find_subject(batch, caller, path, Precondition::Any)?;
    let Entry::Dir { inode, .. } = found.entry else {
        let kind = found.entry.kind();
        return reject(Reason::NotDir { kind });
    };
    let details = Details {
        policy_action: Some(kind.write_action(text.is_none())),
        ..Details::default()
    };
    let at = location.as_ref();
    authorize(
        batch,
        caller,
        Action::ChangeSettings,
        at,
        &found.entry,
        details,
    )?;
    let mut record = batch.dir(inode)?.clone();
    let stored = record.settings.documents.as_ref();
    let mut documents = stored.map(|it| it.by_kind().clone()).unwrap_or_default();
    // The next walk parses all of them again, at about one unit for each byte.
    let stored_bytes: usize = documents.values().map(|it| it.text.len()).sum();
    batch.charge((bytes + stored_bytes) as u64)?;
    documents.remove(&kind);
    if let Some(text) = text {
        if kind.is_public(original.map_or(path, |it| &it.path), text) {
            authorize(batch, caller, Action::Publish, at, &found.entry, details)?;
        }
        let document = original.cloned().unwrap_or_else(|| Document {
            text: text.to_owned(),
            author: caller.user.user.clone(),
            path: path.clone(),
            owner: record.attrs.uid,
        });
        documents.insert(kind, document);
    }
    record.settings.documents = Documents::new(documents).map(Arc::new);
    let is_changed = change_dir(batch, caller, location, inode, record)?;
    Ok(found.entry.output(effect(is_changed)))
}
