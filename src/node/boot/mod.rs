//! Opens the data directory, assembles the node and starts its background tasks.
//!
//! - `serve`: the entry point; starts, registers and stops the node.
//! - `handle`: what the gateways may ask of the running node.
//! - `data_dir`: opens or initializes the data directory.
//! - `first_start`, `join`, `discovery`: how an empty directory creates or joins a cluster.
//! - `preflight`, `chunk_disks`: check the file system of a new node, and the chunk directories.
//! - `settings_check`: compares the settings of a restart with the cluster.
//! - `lost_db`, `wal_tail`: recovery from a lost metadata database and from a corrupt log.
//! - `advertise`: determines the address at which other nodes reach this one.
//! - `clone_check`: rejects a copy of a node that is still running.
//! - `config`, `assemble`, `components`: the configuration, the stores and the components.
//! - `tasks`: the list of background tasks.

pub(crate) mod advertise;
pub(crate) mod assemble;
pub(crate) mod chunk_disks;
pub(crate) mod clone_check;
mod components;
pub(crate) mod config;
pub(crate) mod data_dir;
pub(crate) mod discovery;
mod first_start;
pub(crate) mod handle;
mod join;
mod lost_db;
mod preflight;
pub(crate) mod serve;
mod settings_check;
pub(crate) mod tasks;
mod wal_tail;
