//! Faults of processes, disks, clocks and links, overload, and the recovery from them.

mod corruption;
mod disks;
mod distance;
mod divergence;
mod erasure;
mod host_faults;
mod kill;
mod links;
mod lost_chunks;
mod minority;
mod overload;
mod recover;
mod space;
