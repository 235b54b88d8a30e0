//! One server process: opens a data directory, starts its Raft groups, serves requests and runs the
//! background tasks. This is the only crate that sees both the metadata plane and the data plane.
//!
//! A node consists of components. Each owns its state, which is private to its folder, and holds
//! only the components that it uses. A component may use only components listed before it.
//!
//! | Component     | Module      | Uses, besides `Local`                                     |
//! |---------------|-------------|-----------------------------------------------------------|
//! | `Local`       | `local`     |                                                           |
//! | `Peers`       | `peers`     |                                                           |
//! | `Storage`     | `storage`   |                                                           |
//! | `Replicas`    | `replica`   | `Peers`, `Storage`                                        |
//! | `Cluster`     | `cluster`   | `Peers` (shared with later components), `Replicas`        |
//! | `Chunks`      | `chunk`     | `Storage`, `Cluster`                                      |
//! | `Auth`        | `auth`      | `Replicas`, `Cluster`                                     |
//! | `Coordinator` | `txn`       | `Replicas`, `Cluster`, `Chunks`                           |
//! | `Repair`      | `repair`    | `Storage`, `Replicas`, `Cluster`, `Chunks`                |
//! | `Status`      | `status`    | all from `Storage` to `Repair`                            |
//! | `Placement`   | `placement` | `Storage`, `Replicas`, `Cluster`, `Coordinator`, `Status` |
//! | `Meta`        | `meta`      | `Replicas`, `Cluster`, `Chunks`, `Coordinator`            |
//! | `Recovery`    | `recovery`  | `Storage`, `Replicas`, `Cluster`, `Coordinator`           |
//!
//! `Local` is the node's identity and `Peers` its connections. `Storage` has the stores, `Replicas`
//! the local Raft replicas, and `Cluster` the cluster view, the routes and the way to any leader.
//! `Chunks` and `Meta` serve file contents and the namespace; `Auth` signs certificates;
//! `Coordinator` runs cross-shard transactions, splits and merges. `Repair` backfills, scrubs and
//! collects garbage; `Status` sends heartbeats and reports health; `Placement` moves replicas and
//! leaders and maintains the ring; `Recovery` serves `dfs recover`.
//!
//! `Node` is the set of components. Only two modules see it: `boot` builds it and starts the
//! background tasks, and `rpc` dispatches requests to the components. `caller` and `user_limits`
//! describe the user behind a request.
//!
//! Each background job is a `Worker`, defined in the folder of its component. The runner in
//! `dfs_env::worker` drives them all and records their activity, which `Status` exports as metrics.
//! A `ScanThrottle` paces their scans.
//!
//! No component calls a higher one. It signals instead: `Chunks` fills a queue that `Repair`
//! drains, and `Local::heartbeat_now` makes `Status` send a heartbeat.
//!
//! The Raft cores, the log and the timers have their own runtime and never wait for the KV engine:
//! applies and reads run on the blocking pool.

mod auth;
mod boot;
mod caller;
mod chunk;
mod cluster;
mod local;
mod meta;
mod node;
mod peers;
pub mod placement;
mod recovery;
mod repair;
mod replica;
mod rpc;
mod status;
mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod txn;
mod user_limits;
mod work_limits;

pub use auth::enroll::enroll;
pub use auth::local_login::identity_from_data_dir;
pub use boot::chunk_disks::separate_dirs;
pub use boot::discovery::login::token_for_secret;
pub use boot::handle::NodeHandle;
pub use boot::serve::{Server, serve};
pub use cluster::topology::domains::Domains;
pub use cluster::topology::tolerance::Tolerance;
pub use dfs_store::reserve::LOW_SPACE_BYTES;
pub use rpc::doctor::machine::{measure_encryption, measure_machine};
pub use rpc::doctor::reach::Dialer;
pub use status::monitor::EVENT_LOG_TARGET;
