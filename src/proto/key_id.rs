//! Pure: the forms of an access key's id, and the reference by which a gateway names a key.

use dfs_core::types::WallTime;
use std::ops::RangeInclusive;

/// The length of an id. The minimum is MinIO's, and the maximum keeps the cluster view small.
pub const BYTES: RangeInclusive<usize> = 3..=64;

/// These end the id in an S3 signature, a bearer token or a reference.
pub const SEPARATORS: &str = "/:,=";

/// Returns whether a key can have this id.
pub fn is_valid(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_graphic() && !SEPARATORS.contains(c);
    BYTES.contains(&text.len()) && text.chars().all(is_allowed)
}

/// Returns whether the text has the form of the ids that dfs generates. No imported key has it.
pub fn is_generated(text: &str) -> bool {
    has_form("DFS", text)
}

/// Like [`is_generated`], for the id of a session.
pub fn is_session(text: &str) -> bool {
    has_form("DFT", text)
}

/// Returns the text that names a session in a request.
pub fn session_reference(id: &str, token: &str) -> String {
    format!("{id}/{token}")
}

/// Returns the token in the reference of a session; `None`: it is that of an access key.
pub fn session_token(reference: &str) -> Option<&str> {
    let (id, token) = reference.split_once('/').unwrap_or((reference, ""));
    is_session(id).then_some(token)
}

fn has_form(start: &str, text: &str) -> bool {
    let is_digit = |c| matches!(c, '0'..='9' | 'A'..='F');
    let digits = text.strip_prefix(start);
    digits.is_some_and(|digits| digits.len() == 17 && digits.chars().all(is_digit))
}

/// Returns the text that names a key in a request. An imported id can be removed and imported again,
/// with another secret or user, so its reference is `ID/CREATED`. That of a session stays as it is.
pub fn reference(id: &str, created: WallTime) -> String {
    if is_generated(id) || session_token(id).is_some() {
        id.to_owned()
    } else {
        format!("{id}/{}", created.0)
    }
}

/// Returns the id in a reference.
pub fn of_reference(reference: &str) -> &str {
    reference.split_once('/').map_or(reference, |(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reference_of_an_imported_key_has_its_time() {
        let generated = "DFS0123456789ABCDEF0";
        for (id, expected) in [(generated, generated), ("DFS.app", "DFS.app/7")] {
            assert!(is_valid(id));
            assert_eq!(reference(id, WallTime(7)), expected);
            assert_eq!(of_reference(expected), id);
        }
    }
}
