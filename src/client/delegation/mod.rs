//! The holder of delegations: answers a mount's reads from a cache, and may queue its changes.
//! `docs/design/metadata/delegations.md` has the protocol.
//!
//! The holder sits below the client's API as an [`Interceptor`](crate::rpc::component::Interceptor), so
//! its callers see linearizable requests, some of which need no round trip.
//!
//! 1. Every cached entry below a live lease is current, unless a change in flight affects it.
//! 2. A reply enters the cache only if one lease was live both before its request and after it, and
//!    no change of the holder has affected the entry in between.
//! 3. The cache includes the queued changes. A read that it cannot answer first waits for those that
//!    it could see, so any entry may be evicted at any time.
//! 4. Every change that is not queued first waits for the queue.
//! 5. A queued change never undoes another client's. If it is lost, so are those that depend on it.
//!
//! From the top layer down:
//!
//! - `handover`: returns all for a while
//! - `api`: [`Delegations`]; `guard`: delays a return
//! - `reads`, `changes`: the intercepted requests
//! - `lifecycle`: acquires, renews and returns a delegation; `sender`: commits the queue
//! - `holder`: what these share; `state`: its data, with rules 1 and 2
//! - `leases`: the delegations held; `demand`: which to ask for; `queue`: the queued changes
//! - `predict`: the result that a shard will give an operation; `apply`: its effect on the cache
//! - `conditions`: what a queued operation expects; `losses`: the changes that were rejected
//! - `tree`, `node`: the cache; `footprint`: the paths that an operation changes

mod api;
mod apply;
mod changes;
mod conditions;
mod demand;
mod footprint;
mod guard;
mod handover;
mod holder;
mod leases;
mod lifecycle;
mod losses;
mod node;
mod predict;
mod queue;
mod reads;
mod sender;
mod state;
mod tree;

pub use api::Delegations;
pub(crate) use guard::DelegationGuard;
pub use handover::SavedLosses;
pub use holder::DelegationOptions;
pub use losses::{LostChanges, LostFile};
pub use state::DelegationStats;
