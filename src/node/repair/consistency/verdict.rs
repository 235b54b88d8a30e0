//! Pure: what follows from the hashes of a group's voters at one log position.

use dfs_core::types::{NodeId, ReplicaId};
use dfs_proto::Disagreement;

/// A voter and its node.
pub(super) type Voter = (ReplicaId, NodeId);

/// The result of one comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All voters have the same hash.
    Equal,
    /// The hashes are equal, but some voters gave none.
    Incomplete,
    /// These voters differ from a majority of all voters, or from an operator's choice.
    Diverged(Vec<Voter>),
    /// These voters do not agree, and no majority of all voters has one hash.
    NoMajority(Vec<Voter>),
}

/// Compares the hashes of all voters. A missing one counts neither as a mismatch nor for a majority.
/// `earlier` is the group's open disagreement.
pub(super) fn decide(hashes: &[(Voter, Option<u64>)], earlier: Option<&Disagreement>) -> Verdict {
    let known = Vec::from_iter(hashes.iter().filter_map(|(it, hash)| Some((*it, (*hash)?))));
    if known.windows(2).all(|pair| pair[0].1 == pair[1].1) {
        return if known.len() == hashes.len() {
            Verdict::Equal
        } else {
            Verdict::Incomplete
        };
    }
    // Any other voter is a copy of the replica that happened to lead.
    let counts = |voter: &Voter| earlier.is_none_or(|it| it.voters.contains(voter));
    let is_right = |(voter, hash): &&(Voter, u64)| match earlier.and_then(|it| it.kept) {
        Some(node) => voter.1 == node && counts(voter),
        None => {
            let agreeing = known
                .iter()
                .filter(|(it, other)| other == hash && counts(it));
            2 * agreeing.count() > earlier.map_or(hashes.len(), |it| it.voters.len())
        }
    };
    // A choice stops one replica at a time. Only a hash shows that the previous one has been rebuilt,
    // because a new leader takes it for responsive.
    let can_stop_one = 2 * (known.len() - 1) > hashes.len();
    let Some((_, right)) = known.iter().find(is_right).filter(|_| can_stop_one) else {
        return Verdict::NoMajority(known.iter().map(|(voter, _)| *voter).collect());
    };
    let differing = known.iter().filter(|(_, hash)| hash != right);
    Verdict::Diverged(differing.map(|(voter, _)| *voter).collect())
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
        verdict_after(None, hashes)
    }

    fn verdict_after(earlier: Option<&Disagreement>, hashes: &str) -> Verdict {
        let hashes = hashes.bytes().map(|it| (it != b'-').then_some(it.into()));
        let all = voters(&[0, 1, 2, 3, 4]);
        decide(&Vec::from_iter(all.into_iter().zip(hashes)), earlier)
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

    #[test]
    fn a_copy_of_a_leader_does_not_settle_a_disagreement() {
        let earlier = Disagreement {
            voters: voters(&[0, 1, 9]),
            kept: None,
        };
        let verdict = |hashes| verdict_after(Some(&earlier), hashes);
        assert_eq!(verdict("abb"), Verdict::NoMajority(voters(&[0, 1, 2])));
        assert_eq!(verdict("aab"), Verdict::Diverged(voters(&[2])));
        assert_eq!(verdict("aaa"), Verdict::Equal);
    }

    #[test]
    fn the_chosen_replica_outweighs_all_others() {
        let earlier = Disagreement {
            voters: voters(&[0, 1, 2]),
            kept: Some(NodeId(1)),
        };
        let verdict = |hashes| verdict_after(Some(&earlier), hashes);
        assert_eq!(verdict("aba"), Verdict::Diverged(voters(&[0, 2])));
        assert_eq!(verdict("a-b"), Verdict::NoMajority(voters(&[0, 2])));
        assert_eq!(verdict("-ba"), Verdict::NoMajority(voters(&[1, 2])));
    }
}
