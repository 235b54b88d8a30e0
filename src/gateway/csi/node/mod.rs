//! The node service. Each staged volume has one `dfs mount` process at its staging path, and a bind mount
//! at each target. The code blocks, and each call has a thread of its own.
//!
//! - `service`: dispatches the calls; `calls`: serves them; `repair`: replaces dead and outdated mounts.
//! - `state`: what those share; `volume`: the files of a staged volume.
//! - `process`: starts, finds and stops the mount of a volume; `host`: starts it outside the container.
//! - `binds`: the mounts at targets; `mount_table`: finds mounts without touching them.

mod binds;
mod calls;
mod host;
mod mount_table;
mod process;
mod repair;
mod service;
mod state;
mod volume;

pub use state::{Node, NodeOptions};
