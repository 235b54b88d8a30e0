//! Requests that dfs sends to other servers over HTTP.

mod connector;

pub use connector::{Connector, STALL_TIMEOUT};
