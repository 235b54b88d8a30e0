//! Tests of power cuts, disk errors and corruption.

mod chunk_disks;
mod crash;
mod failed_sync;
mod faults;
mod flush_order;
mod gc_requests;
mod log_corruption;
mod recovery;
