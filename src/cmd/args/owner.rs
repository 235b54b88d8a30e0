//! Pure: users and groups as arguments, by name or by number.

use dfs_core::error::{Error, Result};
use dfs_core::limits::USER_NAME_BYTES_MAX;

/// `USER`, `USER:GROUP` or `:GROUP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub user: Option<String>,
    pub group: Option<String>,
}

impl Owner {
    /// Parses the argument of `chown`.
    ///
    /// # Errors
    /// `usage` for a part that cannot be a name.
    pub fn parse(text: &str) -> Result<Owner> {
        let (user, group) = match text.split_once(':') {
            Some(("", group)) => (None, Some(group)),
            Some((user, group)) => (Some(user), Some(group)),
            None => (Some(text), None),
        };
        Ok(Owner {
            user: user.map(parse_name).transpose()?,
            group: group.map(parse_name).transpose()?,
        })
    }
}

fn parse_name(name: &str) -> Result<String> {
    let bad = |c: char| c == ':' || c == '/' || c.is_whitespace() || c.is_control();
    if name.is_empty() || name.len() > USER_NAME_BYTES_MAX || name.contains(bad) {
        let error = Error::usage("bad user or group (1 to 32 bytes, no spaces, `:` or `/`)");
        return Err(error.hint("write USER, USER:GROUP or :GROUP"));
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_and_group_are_parsed() {
        let parts = |text| {
            let Owner { user, group } = Owner::parse(text).unwrap();
            format!("{user:?} {group:?}")
        };
        assert_eq!(parts("ann"), r#"Some("ann") None"#);
        assert_eq!(parts("ann:100"), r#"Some("ann") Some("100")"#);
        assert_eq!(parts(":staff"), r#"None Some("staff")"#);
        for bad in ["", ":", "ann:", "a b", "a:b:c", &"x".repeat(33)] {
            assert!(Owner::parse(bad).is_err(), "{bad}");
        }
    }
}
