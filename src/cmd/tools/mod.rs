//! The verbs that describe the command line itself. They need no cluster, and receive the clap
//! definition as an argument.

pub(crate) mod complete;
pub(crate) mod completions;
pub(crate) mod help;
pub(crate) mod man;
