//! What every other crate shares. Depends on no other crate of the workspace.
//!
//! - [`error`]: the error type, and its exit statuses and JSON names.
//! - [`types`]: identifiers, paths, attributes and certificates.
//! - [`limits`]: every limit and default.
//! - [`outboard`]: the verification of part of a chunk.
//! - [`text`]: the escaping of untrusted text.
//! - [`token_bucket`]: the one rate limiter.
//! - [`codec`]: the binary encoding on the wire and on disk.
//! - [`config`]: the settings, and the syntax of sizes and durations.

mod allowance;
pub mod codec;
pub mod config;
pub mod error;
pub mod limits;
pub mod outboard;
pub mod text;
pub mod token_bucket;
pub mod types;
mod values;
