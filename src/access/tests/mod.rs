//! Tests of [`decide`](crate::decide()), by topic.

mod acls;
mod fixtures;
mod moves;
mod order;
mod reads;
