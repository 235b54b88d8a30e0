//! Tests that later changes never alter a snapshot, and that removing it frees what it held. The
//! snapshot rows are inserted directly, without the protocol that creates them.
//!
//! - `harness`: takes snapshots of a set of shards, and reads them back.
//! - `model`: random histories.
//! - `rules`: one case for each rule of saving, retaining and freeing.

pub mod harness;
mod model;
mod rules;
