//! The command line itself: its output, its errors, completion, `dfs demo` and `dfs doctor`.

mod bad_input;
mod completion;
mod demo;
mod doctor;
mod transcripts;
mod wrong_cluster;
