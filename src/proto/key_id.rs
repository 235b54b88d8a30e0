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
    let is_digit = |c| matches!(c, '0'..='9' | 'A'..='F');
    let digits = text.strip_prefix("DFS");
    digits.is_some_and(|digits| digits.len() == 17 && digits.chars().all(is_digit))
}

/// Returns the text that names a key in a request. An imported id can be removed and imported again,
/// with another secret or user, so its reference is `ID/CREATED`.
pub fn reference(id: &str, created: WallTime) -> String {
    if is_generated(id) {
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
