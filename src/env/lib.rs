//! Interfaces to the outside world: clock, randomness, tasks, disk and KV engine. Each has a
//! production and a simulated implementation. Higher layers reach them only through an [`Env`].
//!
//! - `clock`, `rng`, `spawn`, [`disk`], `engine`: one trait each. `environment` bundles the first
//!   four.
//! - [`real`]: the production implementations, including LMDB.
//! - `sim`: the deterministic implementations, including a disk that can lose power. Needs the
//!   feature `testing`.
//! - [`kv`]: the KV engine's trait and both implementations under one path.
//! - [`metrics`]: instruments for Prometheus.
//! - `throttle`: [`ScanThrottle`], which paces background scans.
//! - `wait`: [`wait_until`], which waits for a condition without polling.
//! - [`worker`]: recurring background jobs, and their runner.
//!
//! Threads exist only inside the production implementations. Higher layers may not call
//! `Instant::now`, spawn a bare task or open a file directly (`clippy.toml` and the tidy test
//! enforce this). The client's local files are the exception.

mod clock;
pub mod disk;
#[cfg(test)]
mod disk_conformance;
mod engine;
mod environment;
pub mod kv;
pub mod metrics;
pub mod real;
mod rng;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
mod spawn;
mod throttle;
mod wait;
pub mod worker;

pub use clock::{Clock, until_next_tick};
pub use disk::{Disk, DiskFile, OpenMode, Space, WRITE_ALIGN};
pub use engine::{KvEngine, KvOp, KvRead};
pub use environment::Env;
pub use rng::Rng;
pub use spawn::Spawn;
pub use throttle::ScanThrottle;
pub use wait::wait_until;
