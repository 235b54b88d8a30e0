//! Tests that run the real `dfs` binary. They are one program, so that they are linked once.

#[path = "../support/mod.rs"]
mod support;

mod admission;
mod bad_input;
mod compose;
mod corpora;
mod corruption;
mod get_tree;
mod handle;
mod host_faults;
mod kill;
mod long_reads;
mod lost_chunks;
mod membership;
mod one_node;
mod op_ids;
mod put_tree;
mod shards;
mod startup;
mod sync;
mod three_nodes;
mod tickets;
mod transcripts;
mod users;
mod verbs;
mod wrong_cluster;
