//! The verbs for old versions and the trash.

pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod undelete;
pub(crate) mod versions;
