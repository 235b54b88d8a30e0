//! What every other crate shares. Depends on no other crate of the workspace.
//!
//! - [`error`]: the error type, and its exit statuses and JSON names.
//! - [`types`]: identifiers, paths, attributes and certificates.
//! - [`limits`]: every limit and default.
//! - [`codec`]: the binary encoding on the wire and on disk.
//! - [`config`]: the settings, and the syntax of sizes and durations.

pub mod codec;
pub mod config;
pub mod error;
pub mod limits;
pub mod types;
mod values;
