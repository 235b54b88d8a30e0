//! Tests that run the real `dfs` binary. They are one program, so that they are linked once.

#![allow(unsafe_code, reason = "system calls and a counting allocator")]

#[path = "../support/mod.rs"]
mod support;

mod accounts;
mod admission;
mod audit;
mod bad_input;
mod compose;
mod corpora;
mod corruption;
mod disks;
mod distance;
mod examples;
mod five_nodes;
mod gateways;
mod get_tree;
mod handle;
mod host_faults;
mod joining;
mod kernel;
mod kill;
mod links;
mod locks;
mod long_reads;
mod lost_chunks;
mod membership;
mod minority;
mod one_node;
mod op_ids;
mod operator;
mod overload;
mod permissions;
mod put_tree;
mod read_access;
mod read_levels;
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
mod watch;
mod wrong_cluster;
