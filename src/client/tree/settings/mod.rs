//! Copies the settings of a directory. Every copier of trees reads them, plans, and applies the plan
//! in two parts: before and after the directory's entries. See `docs/design/metadata/settings.md`.
//!
//! 1. A setting is applied or reported.
//! 2. A copy is never more open than its source. If a restriction is not applied, no grant is, and the
//!    copier must leave the directory closed.
//! 3. No setting locks, refuses, erases or expires what is being copied.
//!
//! - `read`: [`DirSettings`] from a cluster
//! - `rule`: what a verb does with a kind of setting; `step`: one change of a directory
//! - `plan`, with `policy` and `documents`: the steps from one record to another
//! - `apply`: sends them

mod apply;
mod documents;
mod plan;
mod policy;
mod read;
mod rule;
mod step;
#[cfg(test)]
mod tests;

pub(crate) use crate::transfer::settings::{DirSettings, SettingKind};
pub(crate) use plan::{SettingsPlan, plan};
pub(crate) use rule::{SettingRule, SettingsCaller};
pub(crate) use step::Step;
