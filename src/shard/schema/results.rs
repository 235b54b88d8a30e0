//! Pure: the stored form of a request's results.
//!
//! A reason is stored without the code and the length that let an older client skip it. Every replica
//! knows all reasons of its shard's version, and cached replies are written even on a full disk.

use dfs_core::error::Reason;
use dfs_proto::{OpOutput, OpResult, Rejection};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
struct StoredRejection {
    #[serde(with = "Reason")]
    reason: Reason,
    at_target: bool,
}

pub(super) fn serialize<S: Serializer>(results: &[OpResult], to: S) -> Result<S::Ok, S::Error> {
    let store = |Rejection { reason, at_target }| StoredRejection { reason, at_target };
    to.collect_seq(results.iter().map(|result| result.map_err(store)))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<OpResult>, D::Error> {
    let load = |StoredRejection { reason, at_target }| Rejection { reason, at_target };
    let stored = Vec::<Result<OpOutput, StoredRejection>>::deserialize(from)?;
    Ok(stored.into_iter().map(|it| it.map_err(load)).collect())
}
