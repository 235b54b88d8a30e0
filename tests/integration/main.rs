//! Tests that run the real `dfs` binary. They are one program, so that they are linked once.

#[path = "../support/mod.rs"]
mod support;

mod admission;
mod bad_input;
mod compose;
mod corpora;
mod corruption;
mod disks;
mod distance;
mod five_nodes;
mod get_tree;
mod handle;
mod host_faults;
mod joining;
mod kill;
mod lines;
mod long_reads;
mod lost_chunks;
mod membership;
mod minority;
mod one_node;
mod op_ids;
mod put_tree;
mod recover;
mod shards;
mod space;
mod startup;
mod sync;
mod three_nodes;
mod tickets;
mod transcripts;
mod users;
mod verbs;
mod wrong_cluster;
