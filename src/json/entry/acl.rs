//! Pure: the JSON and text forms of POSIX ACLs.

use dfs_client::AccountNames;
use dfs_client::access::{Acl, AclEntry, AclKind, AclTag, Acls, rights_text};
use dfs_core::types::{Attrs, DfsPath};
use serde::Serialize;
use std::borrow::Cow;

/// The ACLs of an entry. It displays as in getfacl(1), without the header.
#[derive(Serialize)]
pub struct AclJson<'a> {
    pub path: &'a DfsPath,
    pub owner: Cow<'a, str>,
    pub group: Cow<'a, str>,
    /// Has at least the three entries of the mode.
    access: Vec<AclEntryJson<'a>>,
    default: Vec<AclEntryJson<'a>>,
}

#[derive(Serialize)]
struct AclEntryJson<'a> {
    /// `user`, `group`, `mask` or `other`.
    class: &'static str,
    /// Both are null unless it names a user or a group.
    name: Option<Cow<'a, str>>,
    id: Option<u32>,
    rights: String,
    /// What the mask leaves of them.
    effective: String,
}

impl<'a> AclJson<'a> {
    /// Returns the document of the entry at `path`.
    pub fn new(path: &'a DfsPath, attrs: &Attrs, names: &'a AccountNames) -> Self {
        let acls = Acls::of(attrs);
        AclJson {
            path,
            owner: names.user(attrs.uid),
            group: names.group(attrs.gid),
            access: entries(&Acl::of_mode(attrs.mode, acls.access.as_ref()), names),
            default: acls
                .default
                .map(|acl| entries(&acl, names))
                .unwrap_or_default(),
        }
    }
}

impl std::fmt::Display for AclJson<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (kind, entries) in AclKind::ALL.into_iter().zip([&self.access, &self.default]) {
            for entry in entries {
                f.write_str(&entry.text(kind))?;
                if entry.effective != entry.rights {
                    write!(f, "  #effective:{}", entry.effective)?;
                }
                writeln!(f)?;
            }
        }
        Ok(())
    }
}

impl AclEntryJson<'_> {
    fn text(&self, kind: AclKind) -> String {
        let prefix = if kind == AclKind::Default {
            "default:"
        } else {
            ""
        };
        let name = self.name.as_deref().unwrap_or_default();
        format!("{prefix}{}:{name}:{}", self.class, self.rights)
    }
}

/// Returns the ACLs of an entry in one line, as `dfs acl set` takes them; `None` if it has none.
pub fn acl_text(attrs: &Attrs, names: &AccountNames) -> Option<String> {
    let acls = Acls::of(attrs);
    let mut texts = Vec::new();
    for kind in AclKind::ALL {
        if let Some(acl) = acls.complete(kind, attrs.mode) {
            texts.extend(entries(&acl, names).iter().map(|entry| entry.text(kind)));
        }
    }
    (!texts.is_empty()).then(|| texts.join(","))
}

fn entries<'a>(acl: &Acl, names: &'a AccountNames) -> Vec<AclEntryJson<'a>> {
    let shown = |entry: &AclEntry| AclEntryJson {
        class: entry.tag.class(),
        name: match entry.tag {
            AclTag::User(uid) => Some(names.user(uid)),
            AclTag::Group(gid) => Some(names.group(gid)),
            _ => None,
        },
        id: entry.tag.id(),
        rights: rights_text(entry.rights),
        effective: rights_text(acl.effective_rights(*entry)),
    };
    acl.entries().iter().map(shown).collect()
}
