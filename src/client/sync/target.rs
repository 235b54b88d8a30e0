//! The changes that a sync makes, on whichever side is its target.
//!
//! A method for many items returns an error only if a whole request has failed.

use crate::local::Dir;
use crate::sync::item::Item;
use crate::sync::pull::Pull;
use crate::sync::push::Push;
use crate::transfer::report::{NotKept, TreeReport};
use dfs_core::error::Result;
use std::sync::Arc;

pub(super) enum Target<'a> {
    Remote(Push<'a>),
    Local(Pull<'a>),
}

impl Target<'_> {
    /// Copies files, and reports those that fail. Returns the copies that were made since the last
    /// call returned.
    pub(super) async fn copy(&self, items: Vec<Item>) -> Result<TreeReport> {
        match self {
            Target::Remote(push) => push.copy(items).await,
            Target::Local(pull) => pull.copy(items).await.map(|()| pull.tree.take_report()),
        }
    }

    /// Gives files the attributes of their sources. The results are in any order.
    pub(super) async fn set_attrs(&self, items: Vec<Item>) -> Result<Vec<Result<NotKept>>> {
        match self {
            Target::Remote(push) => push.set_attrs(items).await,
            Target::Local(pull) => Ok(pull.set_attrs(items).await),
        }
    }

    /// Removes files and empty directories.
    pub(super) async fn remove(&self, items: &[Item]) -> Result<Vec<Result<()>>> {
        match self {
            Target::Remote(push) => push.remove(items).await,
            Target::Local(pull) => Ok(pull.remove(items).await),
        }
    }

    /// Creates a directory, and returns it if it is local.
    pub(super) async fn make_dir(&self, item: &mut Item, mode: u16) -> Result<Option<Arc<Dir>>> {
        match self {
            Target::Remote(push) => push.make_dir(item, mode).await.map(|()| None),
            Target::Local(pull) => pull.make_dir(item, mode).await.map(Some),
        }
    }

    /// Gives a directory the attributes of its source. `local` is its local side.
    pub(super) async fn finish_dir(&self, item: Item, local: Arc<Dir>) -> Result<NotKept> {
        match self {
            Target::Remote(push) => push.set_attrs(vec![item]).await?.remove(0),
            Target::Local(pull) => pull.finish_dir(&item, local).await,
        }
    }
}
