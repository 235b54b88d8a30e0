//! Tests that run the real `dfs` binary. They are one program, so that they are linked once.

#![allow(unsafe_code, reason = "system calls and a counting allocator")]

#[path = "../support/mod.rs"]
mod support;

mod cli;
mod cluster;
mod faults;
mod files;
mod security;
