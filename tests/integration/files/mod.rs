//! Files and directories: transfers, handles, sync, locks, watches and repeated commands.

mod compose;
mod examples;
mod find;
mod get_tree;
mod handle;
mod locks;
mod long_reads;
mod mirror;
mod old_backups;
mod one_node;
mod op_ids;
mod put_tree;
mod restore_dry_run;
mod rollback;
mod sync;
mod verbs;
mod watch;
