//! Locks and advisory byte-range locks. `docs/design/metadata/locks.md` has the rules.
//!
//! - `subject`: resolves what a lease is held on, and checks the permission to lock it.
//! - `change`: applies `Op::Lease`.
//! - `guard`: checks the other operations against the locks and the request's tokens.
//! - `query`: the reads that show leases; `list`: the pages of `dfs lock ls`.

mod change;
mod guard;
mod list;
mod query;
mod subject;

pub(crate) use change::{apply, is_allowed_in_batch};
pub(crate) use guard::{guarded, tokens_of};
pub use list::list;
pub use query::{blocker, locate_file, lock_below, lock_on};
