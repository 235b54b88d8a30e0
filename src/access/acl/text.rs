//! Pure: the entries of an ACL as text, in the notation of setfacl(1): `[default:]CLASS:[NAME][:RIGHTS]`.

use super::list::{AclKind, AclTag};
use dfs_core::error::{Error, Result};
use dfs_core::types::{Gid, Uid};

const LETTERS: [(char, u16); 3] = [('r', 0o4), ('w', 0o2), ('x', 0o1)];

/// One entry, as a user has written it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclClause {
    pub kind: AclKind,
    pub tag: AclTag,
    /// `None`: it only names an entry.
    pub rights: Option<u16>,
    /// It has `X`, which is `x` for directories and for files that some user may execute.
    pub is_conditional: bool,
}

impl AclClause {
    /// Parses an entry such as `u:ann:rw`. `user` and `group` look names up.
    ///
    /// # Errors
    /// `usage` if it is malformed; those of the lookups.
    pub fn parse(
        text: &str,
        user: &dyn Fn(&str) -> Result<Uid>,
        group: &dyn Fn(&str) -> Result<Gid>,
    ) -> Result<AclClause> {
        let malformed = |why: &str| {
            Error::usage(format!(
                "`{}` is not an ACL entry ({why})",
                text.escape_debug()
            ))
            .hint("write it like user:ann:rw, group::r, other::- or default:group:staff:rwx")
        };
        let fields = Vec::from_iter(text.trim().split(':'));
        let (kind, fields) = match &fields[..] {
            ["d" | "default", rest @ ..] => (AclKind::Default, rest),
            all => (AclKind::Access, all),
        };
        let (class, name, letters) = match *fields {
            [class @ ("m" | "mask" | "o" | "other"), letters] => (class, "", letters),
            [class, name] => (class, name, ""),
            [class, name, letters] => (class, name, letters),
            _ => return Err(malformed("it needs a class, a name and rights")),
        };
        let tag = match (class, name) {
            ("u" | "user", "") => AclTag::Owner,
            ("u" | "user", name) => AclTag::User(user(name)?),
            ("g" | "group", "") => AclTag::OwningGroup,
            ("g" | "group", name) => AclTag::Group(group(name)?),
            ("m" | "mask", "") => AclTag::Mask,
            ("o" | "other", "") => AclTag::Other,
            _ => {
                return Err(malformed(
                    "it must start with user:, group:, mask:: or other::",
                ));
            }
        };
        let rights =
            parse_rights(letters).ok_or_else(|| malformed("the rights are r, w, x, X and -"))?;
        Ok(AclClause {
            kind,
            tag,
            rights: (!letters.is_empty()).then_some(rights),
            is_conditional: letters.contains('X'),
        })
    }
}

impl AclTag {
    /// Returns the first field of its text.
    pub fn class(self) -> &'static str {
        match self {
            AclTag::Owner | AclTag::User(_) => "user",
            AclTag::OwningGroup | AclTag::Group(_) => "group",
            AclTag::Mask => "mask",
            AclTag::Other => "other",
        }
    }
}

/// Returns the rights of an entry as three characters, such as `r-x`.
pub fn rights_text(rights: u16) -> String {
    String::from_iter(LETTERS.map(|(letter, bit)| if rights & bit == 0 { '-' } else { letter }))
}

fn parse_rights(text: &str) -> Option<u16> {
    if let [digit @ b'0'..=b'7'] = text.as_bytes() {
        return Some((digit - b'0').into());
    }
    let mut letters = text.chars().filter(|letter| !"-X".contains(*letter));
    letters.try_fold(0, |rights, letter| {
        let (_, bit) = LETTERS.iter().find(|(known, _)| *known == letter)?;
        Some(rights | bit)
    })
}
