//! The holders of delegations.
//!
//! - `cache`: when a holder may answer a read itself
//! - `queue`: what becomes of queued changes; `replay`: after a revocation
//! - `locks`: expanded locks
//! - `differential`: random operations, after which the cache must equal the cluster
//! - `fixture`: clients whose calls a test runs step by step

mod cache;
mod differential;
mod fixture;
mod locks;
mod queue;
mod replay;
