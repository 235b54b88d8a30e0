//! The server side of an endpoint.
//!
//! | file | contents |
//! |---|---|
//! | `service` | what `node` supplies in order to serve, and the streams that it receives |
//! | `accept` | accepts connections and streams within the limits |
//! | `local` | connections from the same process |
//! | `admission` | the check for removed nodes and users |
//! | `registry` | the open connections, for rechecks and eviction |
//! | `account` | per-user limits |

pub(crate) mod accept;
pub(crate) mod account;
pub(crate) mod admission;
pub(crate) mod local;
pub(crate) mod registry;
pub(crate) mod service;
