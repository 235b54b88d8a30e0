//! Pure: the changes of ACLs that a request can carry.

use super::list::{Acl, AclEntry, AclKind, AclTag, ENTRIES_MAX};
use super::pair::Acls;
use super::text::rights_text;
use dfs_core::codec;
use dfs_core::error::AclReason;
use dfs_core::types::Kind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The changes of both ACLs of an entry; the default changes neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclChanges {
    pub access: AclChange,
    pub default: AclChange,
}

/// The change of one ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclChange {
    /// None. A new entry inherits the ACL.
    #[default]
    Keep,
    /// Sets the field of [`Acls`], and leaves the mode as it is.
    Replace(Option<Acl>),
    Edit(AclEdit),
}

/// Changes single entries, as setfacl(1) does. The shard applies it, so it cannot undo a concurrent edit.
/// Unless it sets the mask, that becomes the union of the entries that it limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclEdit {
    /// First removes all named entries and the mask. The owning group keeps its effective rights.
    resets: bool,
    /// The new rights for each tag; `None` removes the entry.
    #[serde(deserialize_with = "codec::at_most::<_, _, ENTRIES_MAX>")]
    entries: Vec<(AclTag, Option<u16>)>,
}

impl AclChange {
    /// Describes it for the audit log, such as `modify user:1000:r-x`. An entry without rights is removed.
    /// `None`: it changes nothing.
    pub fn text(&self) -> Option<String> {
        let (verb, entries) = match self {
            AclChange::Keep => return None,
            AclChange::Replace(None) => return Some("remove".into()),
            AclChange::Replace(Some(acl)) => {
                let entries = acl.entries().iter().map(|it| (it.tag, Some(it.rights)));
                ("set", entries.collect())
            }
            AclChange::Edit(edit) if edit.resets => ("reset", edit.entries.clone()),
            AclChange::Edit(edit) => ("modify", edit.entries.clone()),
        };
        let mut text = verb.to_owned();
        for (tag, rights) in entries {
            let id = tag.id().map(|id| id.to_string()).unwrap_or_default();
            let rights = rights.map(rights_text).unwrap_or_default();
            text += &format!(" {}:{id}:{rights}", tag.class());
        }
        Some(text)
    }
}

impl AclChanges {
    /// Returns the change of one of the two.
    pub fn get_mut(&mut self, kind: AclKind) -> &mut AclChange {
        match kind {
            AclKind::Access => &mut self.access,
            AclKind::Default => &mut self.default,
        }
    }

    /// Returns the ACLs and the mode that an entry of this kind has afterwards.
    pub fn apply(
        &self,
        kind: Kind,
        mut acls: Acls,
        mut mode: u16,
    ) -> Result<(Acls, u16), AclReason> {
        match &self.access {
            AclChange::Keep => {}
            AclChange::Replace(stored) => {
                Acl::of_mode(mode, stored.as_ref()).validate()?;
                acls.access.clone_from(stored);
            }
            AclChange::Edit(edit) => {
                let acl = edit.apply(&Acl::of_mode(mode, acls.access.as_ref()))?;
                mode = mode & !0o777 | acl.mode();
                acls.access = acl.to_stored();
            }
        }
        match (&self.default, &acls.default) {
            (AclChange::Replace(acl), _) => {
                acl.iter().try_for_each(Acl::validate)?;
                acls.default.clone_from(acl);
            }
            (AclChange::Edit(edit), Some(old)) => acls.default = Some(edit.apply(old)?),
            (AclChange::Edit(edit), None) if edit.sets_any() => {
                // A first default ACL starts with the unnamed entries of the access ACL.
                let edit = AclEdit {
                    resets: true,
                    ..edit.clone()
                };
                acls.default = Some(edit.apply(&Acl::of_mode(mode, acls.access.as_ref()))?);
            }
            (AclChange::Keep | AclChange::Edit(_), _) => {}
        }
        if kind == Kind::Symlink && !acls.is_empty() {
            return Err(AclReason::OnLink);
        }
        if kind != Kind::Dir && acls.default.is_some() {
            return Err(AclReason::DefaultOnFile);
        }
        Ok((acls, mode))
    }
}

/// Gives an entry exactly these, whatever it has or would inherit.
impl From<Acls> for AclChanges {
    fn from(acls: Acls) -> AclChanges {
        AclChanges {
            access: AclChange::Replace(acls.access),
            default: AclChange::Replace(acls.default),
        }
    }
}

impl AclEdit {
    /// Takes the new rights for each tag; `None` removes the entry. The last one for a tag counts.
    pub fn new(
        resets: bool,
        entries: impl IntoIterator<Item = (AclTag, Option<u16>)>,
    ) -> Result<AclEdit, AclReason> {
        let entries = Vec::from_iter(entries);
        if entries.len() > ENTRIES_MAX {
            return Err(AclReason::TooLong);
        }
        Ok(AclEdit { resets, entries })
    }

    fn sets_any(&self) -> bool {
        self.entries.iter().any(|(_, rights)| rights.is_some())
    }

    fn apply(&self, old: &Acl) -> Result<Acl, AclReason> {
        let mut all = BTreeMap::new();
        for entry in old.entries() {
            if !self.resets {
                all.insert(entry.tag, entry.rights);
            } else if entry.tag.id().is_none() && entry.tag != AclTag::Mask {
                all.insert(entry.tag, old.effective_rights(*entry));
            }
        }
        for &(tag, rights) in &self.entries {
            match rights {
                Some(rights) => all.insert(tag, rights),
                None => all.remove(&tag),
            };
        }
        let names_mask = self.entries.iter().any(|(tag, _)| *tag == AclTag::Mask);
        let needs_mask = all
            .keys()
            .any(|tag| tag.id().is_some() || *tag == AclTag::Mask);
        if needs_mask && !names_mask {
            let masked = all.iter().filter(|(tag, _)| tag.is_masked());
            let mut mask = masked.fold(0, |mask, (_, rights)| mask | rights);
            // Removing one user must not give the others what a chmod has taken.
            if !self.sets_any() {
                mask &= old.rights(AclTag::Mask).unwrap_or(0o7);
            }
            all.insert(AclTag::Mask, mask);
        }
        Acl::new(
            all.into_iter()
                .map(|(tag, rights)| AclEntry { tag, rights }),
        )
    }
}
