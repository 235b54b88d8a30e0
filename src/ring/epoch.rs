//! Pure: the stored and transmitted form of a ring epoch: its members with their weights and
//! failure domains. Created by the root group and read to build a [`crate::Ring`]. Must not depend on token
//! positions or walks.

use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{FAILURE_DOMAIN_BYTES_MAX, GIB, RING_MEMBERS_MAX};
use dfs_core::types::{self, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Bytes per unit of weight. A weight is a u32, so a node may have up to 4 EiB.
pub const UNIT_BYTES: u64 = GIB;

/// Number of tokens of a node whose weight equals [`Epoch::base`].
///
/// With as many zones as copies, each token stands for one copy of one range, so the share of a
/// node with n tokens varies by 1/√n. Without zones and with three copies it varies by 1/√(3n). The
/// fullest of 1,000 equal nodes thus holds 4 to 5 % more than its fair share with zones, and 2 to 3
/// % more without. With 4,000 tokens and zones, 5.4 % was measured.
pub const TOKENS_PER_NODE: u64 = 6_000;

/// Factor by which the mean weight may drift from the base before a new epoch changes the base.
/// Members thus average 3,000 to 12,000 tokens.
const BASE_DRIFT: u64 = 2;

/// One place on the ring, with its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    /// Declared capacity in units of [`UNIT_BYTES`]. Free space is not used because it changes
    /// constantly and would keep data moving. A node of weight 0 stores nothing.
    pub weight: u32,
    /// The largest failure domain, such as a data centre. Empty if unknown.
    pub zone: String,
    /// A failure domain within a zone. The same name in two zones means two racks. Empty if
    /// unknown.
    pub rack: String,
    /// The machine that the node runs on, identified by the id of one of the nodes there. The
    /// node's own id if it is alone.
    pub host: NodeId,
    /// The number from which the tokens derive: the id of the first node that had this place.
    pub place: NodeId,
    /// The epoch in which the node left the ring, and the place became a vacancy. `None`: the node
    /// stores chunks.
    pub vacated: Option<types::Epoch>,
    /// The absent node from which the place is borrowed. It gets the place back if it returns.
    pub lender: Option<NodeId>,
}

impl Member {
    /// Returns a node in a place and on a host of its own, without a zone or rack.
    pub fn new(node: NodeId, weight: u32) -> Member {
        Member {
            node,
            weight,
            zone: String::new(),
            rack: String::new(),
            host: node,
            place: node,
            vacated: None,
            lender: None,
        }
    }

    /// Returns whether the node stores chunks in this epoch.
    pub fn is_occupied(&self) -> bool {
        self.weight > 0 && self.vacated.is_none()
    }
}

/// Converts a capacity in bytes to a weight, rounding up so that any nonzero capacity stores
/// something.
pub fn weight_of(capacity_bytes: u64) -> u32 {
    u32::try_from(capacity_bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// One version of the ring's membership: everything needed to build a ring.
///
/// Invariants, checked by [`Epoch::check`]:
/// 1. Members are sorted by node id, without duplicates.
/// 2. There are at most `RING_MEMBERS_MAX` members.
/// 3. Zone and rack names have at most `FAILURE_DOMAIN_BYTES_MAX` bytes.
/// 4. The base is at least 1, and the mean weight is at most twice the base. This bounds the ring's
///    memory. Vacancies count, so a node that leaves does not change the base.
/// 5. No two members have the same place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// The epoch number, incremented by each membership change.
    pub epoch: types::Epoch,
    /// The weight, in units, that gets [`TOKENS_PER_NODE`] tokens. It is carried over between
    /// epochs, because following the current mean weight would move chunks between unchanged nodes.
    pub base: u32,
    #[serde(deserialize_with = "codec::at_most::<_, _, RING_MEMBERS_MAX>")]
    pub members: Vec<Member>,
}

impl Epoch {
    /// Creates a cluster's first epoch, with number 1 and the mean weight as its base.
    pub fn first(members: Vec<Member>) -> Result<Epoch> {
        Self::new(types::Epoch(1), mean_weight(&members), members)
    }

    /// Creates the next epoch from members in any order.
    ///
    /// The base stays the same while members average 3,000 to 12,000 tokens. Once the mean capacity
    /// has doubled or halved, the base is reset to the mean weight and about half of all chunks
    /// move (none if the cluster has no more nodes than copies).
    pub fn next(&self, members: Vec<Member>) -> Result<Epoch> {
        let (sum, count) = weights(&members);
        let usual = u64::from(self.base) * count;
        let fits = sum <= usual * BASE_DRIFT && sum * BASE_DRIFT >= usual;
        let base = if fits {
            self.base
        } else {
            mean_weight(&members)
        };
        Self::new(self.epoch.next(), base, members)
    }

    fn new(epoch: types::Epoch, base: u32, mut members: Vec<Member>) -> Result<Epoch> {
        members.sort_by_key(|member| member.node);
        let epoch = Epoch {
            epoch,
            base,
            members,
        };
        match epoch.violation() {
            None => Ok(epoch),
            Some(problem) => Err(Error::failed(format!(
                "cannot build a ring from these nodes ({problem})"
            ))),
        }
    }

    /// Checks the invariants of an epoch read from disk or the network.
    pub fn check(&self) -> Result<()> {
        match self.violation() {
            None => Ok(()),
            Some(problem) => Err(Error::new(
                Code::Corrupt,
                format!("corrupt ring epoch {} ({problem})", self.epoch),
            )),
        }
    }

    fn violation(&self) -> Option<String> {
        if self.members.len() > RING_MEMBERS_MAX {
            return Some(format!(
                "{} members, at most {RING_MEMBERS_MAX}",
                self.members.len()
            ));
        }
        if let Some(pair) = self
            .members
            .windows(2)
            .find(|pair| pair[0].node >= pair[1].node)
        {
            let before = pair[0].node;
            let node = pair[1].node;
            return Some(format!("node {node} is listed after node {before}"));
        }
        let mut places = BTreeSet::new();
        if let Some(member) = self.members.iter().find(|it| !places.insert(it.place)) {
            return Some(format!("place {} is listed twice", member.place));
        }
        let long = |name: &str| name.len() > FAILURE_DOMAIN_BYTES_MAX;
        if let Some(member) = self
            .members
            .iter()
            .find(|member| long(&member.zone) || long(&member.rack))
        {
            return Some(format!(
                "zone or rack of node {} is longer than {FAILURE_DOMAIN_BYTES_MAX} bytes",
                member.node
            ));
        }
        let (sum, count) = weights(&self.members);
        let most = u64::from(self.base) * count * BASE_DRIFT;
        if self.base == 0 || sum > most {
            return Some(format!(
                "base {} for {count} members with a total weight of {sum}",
                self.base
            ));
        }
        None
    }

    /// Returns the token count for a weight: proportional, and at least 1 unless the weight is 0.
    pub(crate) fn tokens(&self, weight: u32) -> u32 {
        if weight == 0 {
            return 0;
        }
        let base = u64::from(self.base);
        let tokens = (u64::from(weight) * TOKENS_PER_NODE + base / 2) / base;
        u32::try_from(tokens.max(1)).expect("at most 12,000 times 20,000 by invariants 2 and 4")
    }
}

/// Returns the total weight and the number of members with nonzero weight. The sum is below 2^32 ×
/// 2^32, so it fits.
fn weights(members: &[Member]) -> (u64, u64) {
    let all = members.iter().map(|member| u64::from(member.weight));
    all.filter(|weight| *weight > 0)
        .fold((0u64, 0u64), |(sum, count), weight| {
            (sum.saturating_add(weight), count + 1)
        })
}

/// Returns the rounded mean of the nonzero weights, or 1 if there are none.
fn mean_weight(members: &[Member]) -> u32 {
    let (sum, count) = weights(members);
    let mean = (sum + count / 2).checked_div(count).unwrap_or(1);
    u32::try_from(mean.max(1)).expect("the mean cannot exceed the largest weight")
}
