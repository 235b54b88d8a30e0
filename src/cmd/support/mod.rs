//! What the verbs share at run time:
//! - the process: `context` (settings and connection), `renewal`, `runtime/` (log and signals);
//! - commands with several paths: `operands/`;
//! - administration: `confirm`, `home`, `secret`;
//! - transfers: `progress`, `transfer`;
//! - trees and listings: `listings/`.

pub(crate) mod confirm;
pub(crate) mod context;
pub(crate) mod home;
pub(crate) mod listings;
pub(crate) mod operands;
pub(crate) mod progress;
pub(crate) mod renewal;
pub(crate) mod runtime;
pub(crate) mod secret;
pub(crate) mod transfer;
