//! Runs a command on several paths, and reports each failure.

pub(crate) mod changes;
pub(crate) mod expand;
mod implicit;
pub(crate) mod items;
pub(crate) mod locks;
pub(crate) mod past;
pub(crate) mod remote;
pub(crate) mod retained;
