//! Tests of [`decide`](crate::decide()), by topic.

mod fixtures;
mod moves;
mod order;
mod reads;
