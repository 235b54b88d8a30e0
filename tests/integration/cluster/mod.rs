//! Clusters: membership, shards, read levels, and what an operator sees and steers.

mod cold_files;
mod events;
mod five_nodes;
mod joining;
mod many_routes;
mod membership;
mod metrics;
mod quotas;
mod read_levels;
mod replacement;
mod shards;
mod snapshot_reads;
mod space;
mod startup;
mod status;
mod steering;
mod three_nodes;
