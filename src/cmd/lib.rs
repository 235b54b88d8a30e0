//! The command line, with one file per verb. A verb parses its arguments, makes one client call (or
//! a loop of them) and prints the result. File system rules do not belong here.
//!
//! From the top down:
//! - `process`: parses the arguments, runs the verb and returns the exit status.
//! - `cli`: the list of verbs and the dispatch to them.
//! - `fs/`, `attrs/`, `admin/`, `accounts/`, `tools/`: the verbs for files, for their attributes,
//!   for the cluster, for users, and for the command line.
//! - `backup/`: the verbs for backups.
//! - `bucket/`: the verbs for S3 buckets.
//! - `lock/`: the verbs for locks, and the supervision of a command that runs under one.
//! - `mount/`: the verb that mounts a directory, also as a daemon and for `/etc/fstab`.
//! - `snapshot/`: the verbs for snapshots and their schedules.
//! - `csi`: the verb that runs the plugins for Kubernetes.
//! - `watch`: the verb that follows changes.
//! - `help/`: the help text and the manual pages, built from the clap definition.
//! - `support/`: what verbs share at run time: the context, transfers, tree walks, signals.
//! - `args/`: shared flags, operands and usage errors.
//! - `output/`: results and errors, as text and as JSON.
//!
//! Results go to standard output, everything else to standard error.

mod accounts;
mod admin;
mod args;
mod attrs;
mod backup;
mod bucket;
mod cli;
mod csi;
mod fs;
mod help;
mod lock;
mod mount;
mod output;
mod process;
mod snapshot;
mod support;
#[cfg(test)]
mod tests;
mod tools;
mod watch;
mod webhook;

pub use process::main;
