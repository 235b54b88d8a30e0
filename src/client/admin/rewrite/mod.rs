//! `dfs policy apply`: stores existing files as the policies of their directories demand.
//!
//! - `plan`: which bytes of a file become new chunks
//! - `run`: walks a tree, and rewrites its files
//! - `cold`: the worker that does so for cold files

mod cold;
mod plan;
mod run;
#[cfg(test)]
mod tests;

pub use cold::{ColdConverter, ConverterHost};
pub use run::{RewriteOptions, RewriteReport};
