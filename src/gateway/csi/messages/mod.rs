//! The messages of CSI 1.x, with the field numbers of its specification. Fields that the driver does not
//! use are left out, and prost skips them. A `oneof` is a set of optional fields, which has the same encoding.

pub(crate) mod common;
pub(crate) mod controller;
mod define;
pub(crate) mod node;
