//! The log, the signals and the shutdown of the process.

mod log_limit;
mod log_writer;
pub(crate) mod logging;
pub(crate) mod shutdown;
pub(crate) mod signals;
