//! Keeps every accepted write: refuses those that cannot be stored, and saves those that were not.
//!
//! - `room`: refuses a change that is known not to fit
//! - `conflict`: saves what cannot be committed beside its file; `local_copy`: or else on the local disk
//! - `write_behind`: makes the queue durable, and saves the contents that it loses

mod conflict;
mod local_copy;
mod room;
mod write_behind;

pub(super) use write_behind::save_when_lost;
