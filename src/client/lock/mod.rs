//! Locks and advisory byte-range locks. `docs/design/metadata/locks.md` has the rules.
//!
//! - `held`: [`HeldLock`], the leases that make up the lock on a path
//! - `guard`: [`LockGuard`], and the other methods for locks on names and directories
//! - `ranges`: [`RangeLocks`], the advisory locks of one owner on one file
//! - `handover`: passes them to another process
//! - `expansion`: lets a busy owner set those without requests
//! - `lease`: renews a lease in the background, and says when it is lost
//! - `wait`: takes a lock, in turn with other waiters
//! - `list`: lists the leases of all shards below a path
//! - `send`: sends one operation or query, and follows a renamed file

mod expansion;
mod guard;
mod handover;
mod held;
mod lease;
mod list;
mod ranges;
mod send;
mod wait;

pub use guard::{LockGuard, LockOptions};
pub use handover::SavedLocks;
pub use held::HeldLock;
pub use ranges::RangeLocks;
