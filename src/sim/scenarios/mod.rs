//! Directed scenarios: one specific fault each, in an otherwise healthy cluster. Each file is named
//! for its fault; `fixture` has what they share.

mod ca_rotation;
mod chains;
mod corrupt_chunks;
mod corrupt_logs;
mod corrupt_records;
mod cut_links;
mod dead_node;
mod degraded_writes;
mod delegations;
mod distance;
mod double_loss;
mod erasure_codes;
mod faulty_nodes;
mod fixture;
mod fragment_repair;
mod full_disks;
mod full_links;
mod lost_chunks;
mod lost_quorum;
mod replaced_node;
mod triple_loss;
mod wrong_clocks;
