//! What a shard's leader adds to the leases in the shard: a fair order of waiters, and the time that
//! remains. Neither is needed for safety, because the state machine alone grants a lease.
//!
//! - `wait`: serves waiters, and keeps newcomers behind them
//! - `query`: says who holds a lock
//! - `delegations`: serves the holders of delegations, and makes reads wait for them.

mod delegations;
mod query;
pub(crate) mod wait;
