//! Pure: the text of lock tokens.
//!
//! What `dfs lock` prints is a list of the client library's tokens, separated by commas: a directory
//! has two leases, and nested locks add up.

use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::LockToken;

/// Parses a list of tokens.
///
/// # Errors
/// `usage` unless each is one. An empty list is an error too: it is usually an unset variable.
pub fn parse(text: &str) -> Result<Vec<LockToken>> {
    text.trim().split(',').map(LockToken::parse).collect()
}

/// Returns the text that [`parse`] accepts.
pub fn to_text<'a>(tokens: impl IntoIterator<Item = &'a LockToken>) -> String {
    Vec::from_iter(tokens.into_iter().map(LockToken::to_text)).join(",")
}

/// Returns the tokens of the lock on exactly this path.
///
/// # Errors
/// `code` if there is none.
pub fn of_path(tokens: Vec<LockToken>, path: &DfsPath, code: Code) -> Result<Vec<LockToken>> {
    let error = for_another_path(&tokens, path, code);
    let own = Vec::from_iter(tokens.into_iter().filter(|token| token.path == *path));
    if own.is_empty() { Err(error) } else { Ok(own) }
}

/// Checks that a command that changes these paths, and what is below them, can touch a locked path.
/// A shard ignores a token that does not cover a change, so the change would not be fenced.
///
/// # Errors
/// `locked` otherwise.
pub fn ensure_related(tokens: &[LockToken], paths: &[DfsPath]) -> Result<()> {
    let is_related = |path: &DfsPath| {
        let reaches = |token: &LockToken| token.covers(path) || token.path.is_at_or_below(path);
        tokens.iter().any(reaches)
    };
    match paths.first() {
        Some(first) if !paths.iter().any(is_related) => {
            Err(for_another_path(tokens, first, Code::Locked))
        }
        _ => Ok(()),
    }
}

fn for_another_path(tokens: &[LockToken], path: &DfsPath, code: Code) -> Error {
    let locked = tokens.last().map_or("", |token| token.path.as_str());
    let error = Error::new(
        code,
        format!("the lock token is for another path ({locked})"),
    );
    error.hint("use the token of a lock on this path").at(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{FileId, LeaseId};
    use dfs_proto::{LeaseTarget, LockScope};

    fn token(path: &str, scope: LockScope) -> LockToken {
        let dir = FileId(1);
        LockToken {
            path: DfsPath::parse(path).unwrap(),
            target: LeaseTarget::Lock { scope, dir },
            id: LeaseId([7; 16]),
            fence: 3,
        }
    }

    #[test]
    fn a_list_round_trips_and_may_not_be_empty() {
        let tokens = [
            token("/a,b", LockScope::Name),
            token("/", LockScope::Entries),
        ];
        assert_eq!(parse(&to_text(&tokens)).unwrap(), tokens);
        assert_eq!(parse("").unwrap_err().code, Code::Usage);
    }

    #[test]
    fn a_token_must_be_able_to_cover_a_change_of_the_command() {
        let tokens = [
            token("/a/f", LockScope::Name),
            token("/d", LockScope::Entries),
        ];
        let is_related = |path| ensure_related(&tokens, &[DfsPath::parse(path).unwrap()]).is_ok();
        assert_eq!(["/a/f", "/a", "/d", "/d/x"].map(is_related), [true; 4]);
        assert_eq!(["/a/g", "/a/f/x", "/d/x/y"].map(is_related), [false; 3]);
    }
}
