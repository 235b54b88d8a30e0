//! Pure: what follows from the hashes of a group's voters at one log position.

use dfs_core::types::{NodeId, ReplicaId};

/// A voter and its node.
pub(super) type Voter = (ReplicaId, NodeId);

/// The result of one comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All voters have the same hash.
    Equal,
    /// The hashes are equal, but some voters gave none.
    Incomplete,
    /// These voters differ from a majority of all voters.
    Diverged(Vec<Voter>),
    /// These voters do not agree, and no majority of all voters has one hash.
    NoMajority(Vec<Voter>),
}

/// Compares the hashes of all voters. A missing one counts neither as a mismatch nor for a majority.
pub(super) fn decide(hashes: &[(Voter, Option<u64>)]) -> Verdict {
    let known = Vec::from_iter(hashes.iter().filter_map(|(it, hash)| Some((*it, (*hash)?))));
    let others = |hash: u64| {
        let differing = known.iter().filter(|(_, other)| *other != hash);
        Vec::from_iter(differing.map(|(voter, _)| *voter))
    };
    let fewest = known.iter().map(|(_, hash)| others(*hash));
    let differing = fewest.min_by_key(Vec::len).unwrap_or_default();
    if differing.is_empty() && known.len() == hashes.len() {
        Verdict::Equal
    } else if differing.is_empty() {
        Verdict::Incomplete
    } else if 2 * (known.len() - differing.len()) > hashes.len() {
        Verdict::Diverged(differing)
    } else {
        Verdict::NoMajority(known.into_iter().map(|(voter, _)| voter).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(numbers: &[u64]) -> Vec<Voter> {
        let voter = |number: &u64| (ReplicaId(*number), NodeId(*number));
        numbers.iter().map(voter).collect()
    }

    /// Each letter is the hash of one voter, and `-` a missing one.
    fn verdict(hashes: &str) -> Verdict {
        let hashes = hashes.bytes().map(|it| (it != b'-').then_some(it.into()));
        let all = voters(&[0, 1, 2, 3, 4]);
        decide(&Vec::from_iter(all.into_iter().zip(hashes)))
    }

    #[test]
    fn a_missing_hash_is_no_mismatch() {
        assert_eq!(verdict("aaa"), Verdict::Equal);
        for hashes in ["aa-", "a--", "---"] {
            assert_eq!(verdict(hashes), Verdict::Incomplete);
        }
    }

    #[test]
    fn only_a_majority_of_all_voters_outvotes_a_replica() {
        assert_eq!(verdict("baa"), Verdict::Diverged(voters(&[0])));
        assert_eq!(verdict("abaca"), Verdict::Diverged(voters(&[1, 3])));
        assert_eq!(verdict("aa-ba"), Verdict::Diverged(voters(&[3])));
        assert_eq!(verdict("ab"), Verdict::NoMajority(voters(&[0, 1])));
        assert_eq!(verdict("a-b"), Verdict::NoMajority(voters(&[0, 2])));
        assert_eq!(verdict("abc"), Verdict::NoMajority(voters(&[0, 1, 2])));
        assert_eq!(verdict("aab--"), Verdict::NoMajority(voters(&[0, 1, 2])));
    }
}
