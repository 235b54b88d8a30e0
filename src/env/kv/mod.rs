//! The KV engine and its two implementations: LMDB in production (`real/lmdb`) and an ordered map
//! in simulation (`sim/engine`). Both pass the suite in `conformance`.

#[cfg(test)]
mod conformance;

pub use crate::engine::{Emit, KEY_BYTES_MAX, KvEngine, KvOp, KvRead, Produce, Visit};
pub use crate::real::lmdb::{LmdbEngine, META_MAP_BYTES};
#[cfg(any(test, feature = "testing"))]
pub use crate::sim::engine::ModelEngine;
