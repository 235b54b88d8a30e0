//! `dfs mount`.
//!
//! - `verb`: the flags, and the mount's process from its connection to its last commit.
//! - `conflicts`: lists the rescue copies on this machine.
//! - `daemon`: moves that process to the background once it is ready.
//! - `helper`: translates the arguments with which mount(8) calls dfs for a line of `/etc/fstab`.

mod conflicts;
pub mod daemon;
pub mod helper;
pub mod verb;
