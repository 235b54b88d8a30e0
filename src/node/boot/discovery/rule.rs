//! Pure: decides from the answers of the listed nodes whether the founder may create a cluster.

use dfs_proto::join_secret::Answer;
use std::collections::BTreeMap;

/// The founder's knowledge of the listed nodes.
pub(super) struct FoundingRule {
    /// The founder's own instance.
    own: [u8; 16],
    /// The processes of the last round in which none had a cluster, with their addresses.
    earlier: BTreeMap<[u8; 16], String>,
}

impl FoundingRule {
    pub(super) fn new(own: [u8; 16]) -> FoundingRule {
        FoundingRule {
            own,
            earlier: BTreeMap::new(),
        }
    }

    /// Takes one round: every listed address with its authenticated answer, if it gave one. Returns
    /// true once the same processes have had no cluster in two rounds. A process never returns to
    /// that state, so between those rounds all were in it at once.
    ///
    /// # Errors
    /// A mistake in the settings, which the operator must correct.
    pub(super) fn allows(&mut self, round: &[(String, Option<Answer>)]) -> Result<bool, String> {
        let mut empty = BTreeMap::new();
        for (address, answer) in round {
            let Some(Answer::NoCluster {
                instance,
                is_founder,
            }) = answer
            else {
                continue;
            };
            if *is_founder && *instance != self.own {
                return Err(format!(
                    "{address} is a founder too; give --founder to one node only"
                ));
            }
            // A stale name may lead to another node, and hide the one that has the cluster.
            if let Some(other) = empty.insert(*instance, address.clone()) {
                return Err(format!(
                    "{other} and {address} are the same node; list each node once"
                ));
            }
        }
        if empty.len() < round.len() {
            return Ok(false);
        }
        let is_confirmed = empty == self.earlier;
        self.earlier = empty;
        Ok(is_confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(instance: u8, is_founder: bool) -> Answer {
        let instance = [instance; 16];
        Answer::NoCluster {
            instance,
            is_founder,
        }
    }

    fn round(other: Option<Answer>) -> [(String, Option<Answer>); 2] {
        [
            ("own".into(), Some(empty(1, true))),
            ("other".into(), other),
        ]
    }

    #[test]
    fn the_same_processes_must_have_no_cluster_twice() {
        let mut rule = FoundingRule::new([1; 16]);
        assert_eq!(rule.allows(&round(Some(empty(2, false)))), Ok(false));
        assert_eq!(rule.allows(&round(Some(empty(3, false)))), Ok(false));
        assert_eq!(rule.allows(&round(Some(empty(3, false)))), Ok(true));
    }

    #[test]
    fn any_other_answer_prevents_a_new_cluster() {
        let answers = [
            Answer::Joining,
            Answer::Member,
            empty(2, true),
            empty(1, true),
        ];
        for answer in answers.map(Some).into_iter().chain([None]) {
            let mut rule = FoundingRule::new([1; 16]);
            let round = round(answer);
            for _ in 0..3 {
                assert_ne!(rule.allows(&round), Ok(true), "{round:?}");
            }
        }
    }
}
