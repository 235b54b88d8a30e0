//! The transfer memory pool: accounts for all file content that a client holds in memory while it is
//! in transit. docs/design/data/client.md describes the design.
//!
//! - `pool`: the named shares of one client
//! - `share`: one limit, with its permits and reusable buffers

mod pool;
mod share;
#[cfg(test)]
mod tests;

pub use pool::MemoryPool;
pub use share::{MemoryPermit, MemoryShare, ShareStats};
pub(crate) use share::{PooledBuffer, ShareMember};
