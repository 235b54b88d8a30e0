//! Sorts and prints listings and trees.

pub(crate) mod draw_tree;
pub(crate) mod listing;
pub(crate) mod ls_order;
