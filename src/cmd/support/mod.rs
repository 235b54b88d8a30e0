//! What the verbs share at run time:
//! - the process: `context` (settings and connection), `logging`, `renewal`, `signals`, `shutdown`;
//! - commands with several paths: `expand`, `items`, `changes`, `remote`;
//! - administration: `confirm`, `home`, `secret`;
//! - transfers: `progress`, `transfer`;
//! - trees and listings: `listing`, `ls_order`, `draw_tree`.

pub(crate) mod changes;
pub(crate) mod confirm;
pub(crate) mod context;
pub(crate) mod draw_tree;
pub(crate) mod expand;
pub(crate) mod home;
pub(crate) mod items;
pub(crate) mod listing;
pub(crate) mod locks;
mod log_limit;
mod log_writer;
pub(crate) mod logging;
pub(crate) mod ls_order;
pub(crate) mod progress;
pub(crate) mod remote;
pub(crate) mod renewal;
pub(crate) mod secret;
pub(crate) mod shutdown;
pub(crate) mod signals;
pub(crate) mod transfer;
