//! Converts cold files, as `dfs policy set --after` asks. Each node does so for the directories in the
//! shards that it leads. docs/design/data/redundancy.md explains the design.
//!
//! - `worker`: [`ColdConverter`], which takes turns with the directories that are due
//! - `turn`: a part of one run over one directory
//! - `schedule`: when a run is due, and when it must wait
//! - `host`: what they need of their node; `metrics`

mod host;
mod metrics;
mod schedule;
mod turn;
mod worker;

pub use host::ConverterHost;
pub use worker::ColdConverter;
