//! Calls that the kernel repeats after ESTALE.
//!
//! - `by_thread`: what each thread's second attempt must get
//! - `shared`: the same for all threads without a pid
//! - `newest`: the version that an open has found

mod by_thread;
mod newest;
mod shared;

pub(super) use by_thread::{Attempt, FirstAttempt, Lookup, Retries, SavedRetry};
pub(super) use newest::Newest;
