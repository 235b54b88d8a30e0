//! Tests versioned trees and Object Lock. The tree is `/b`. Ann owns it, and all may write in it.
//!
//! - `markers`, `locks`: one case for each rule of versioning, and of Object Lock.
//! - `rights`, `moves`: who may read and erase history, and what a rename must not gain.
//! - `hidden_dirs`: directories that were removed with history below them.
//! - `restore`: the versions of a backup.
//! - `attacker`: one user's random operations, under random modes and bucket documents.
//! - `bounds`: names with very many versions, and trees with very many locks.
//! - `steps`, `model`, `comparison`: random histories, against a map from keys to lists of versions.
//! - `support`: builders and queries.

mod attacker;
mod bounds;
mod comparison;
mod hidden_dirs;
mod locks;
mod markers;
mod model;
mod moves;
mod restore;
mod rights;
mod steps;
pub mod support;
