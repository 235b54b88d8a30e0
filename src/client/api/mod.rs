//! What callers pass to the client, and what they get back.
//!
//! - `options`: endpoints, timeouts, operation ids, cancellation and typed paths.
//! - `report`: results.
//! - `error`: classifies errors for retries.

pub(crate) mod error;
pub(crate) mod options;
pub(crate) mod report;
