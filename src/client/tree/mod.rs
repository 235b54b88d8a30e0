//! The tree copier, which serves `put -r`, `get -r`, `cp -r`, `sync`, clone, restore, rollback and
//! mirror. `docs/design/data/copier.md` has the rules.
//!
//! ```text
//! source ─┐                               ┌─ enter directories, parents first
//!         ├─ walk ── pairs ── plan ── run ┼─ compare, copy and link files, `jobs` batches at a time
//! target ─┘                               └─ finish directories, children first
//! ```
//! A verb is a source, a target and [`Rules`](plan::Rules). The copier keeps no state between runs, so
//! an interrupted one is simply run again. Each change is conditional on what the run has seen.
//!
//! # Modules
//! From the top layer down:
//! - `verbs/`: the entry points, except for `crate::mirror`
//! - `run/`: the scheduler, and the steps that are the same for each target
//! - `target/`: changes a cluster or a local directory
//! - `tally`: the failure rule and the report; `directory`: a directory in progress
//! - `walk/`: pairs the entries of two trees, and finds renames
//! - `settings/`: reads, plans and applies the settings of a directory
//! - `plan`: what to do about a pair; `attrs`: the attributes of a copy; `keep`: what each verb keeps
//! - `entry`: an entry of any tree; `remote`: a tree in a cluster; `compare`: two entries of clusters

pub(crate) mod attrs;
pub(crate) mod compare;
mod directory;
mod entry;
pub(crate) mod keep;
mod plan;
pub(crate) mod remote;
pub(crate) mod run;
mod settings;
mod tally;
mod target;
pub(crate) mod verbs;
pub(crate) mod walk;
