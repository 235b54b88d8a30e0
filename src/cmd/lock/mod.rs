//! The verbs for locks, and the processes around `dfs lock PATH -- COMMAND`.
//!
//! - `acquire`: `dfs lock`; `ls`: `dfs lock ls`; `unlock`: `dfs unlock`
//! - `command`: runs COMMAND while the lock is held
//! - `supervisor`: the process that ends COMMAND in time; `descendants`: how it does that

pub(crate) mod acquire;
mod command;
mod descendants;
mod ls;
pub(crate) mod supervisor;
pub(crate) mod unlock;
