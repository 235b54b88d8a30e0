//! Passes the open directories to another process, which reads their pages again.

use super::offsets::Offsets;
use super::state::{LinkCopy, Namespace, OpenDir};
use crate::inodes::Recent;
use dfs_client::types::FileId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A [`Namespace`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub struct SavedNamespace {
    dirs: Vec<SavedDir>,
    next_dir_handle: u64,
    link_copies: Recent<FileId, LinkCopy>,
}

/// The other fields are those of [`OpenDir`].
#[derive(Serialize, Deserialize)]
struct SavedDir {
    handle: u64,
    id: FileId,
    opened: Duration,
    was_read: bool,
    offsets: Offsets,
}

impl Namespace {
    /// No request may be in flight.
    pub async fn save(&self) -> SavedNamespace {
        let Namespace {
            inodes: _,
            files: _,
            dirs,
            next_dir_handle,
            cookies: _,
            xattrs: _,
            link_copies,
            capacity: _,
            capacity_request: _,
        } = self;
        let open = dirs.lock().clone();
        let mut dirs = Vec::new();
        for (handle, (id, dir)) in open {
            let OpenDir {
                opened,
                was_read,
                page: _,
                offsets,
            } = &*dir.lock().await;
            dirs.push(SavedDir {
                handle,
                id,
                opened: *opened,
                was_read: *was_read,
                offsets: offsets.clone(),
            });
        }
        SavedNamespace {
            dirs,
            next_dir_handle: next_dir_handle.load(Ordering::Relaxed),
            link_copies: link_copies.lock().clone(),
        }
    }

    /// Fills a namespace that has served no request.
    pub fn restore(&self, saved: SavedNamespace) {
        for dir in saved.dirs {
            let open = OpenDir {
                opened: dir.opened,
                was_read: dir.was_read,
                page: None,
                offsets: dir.offsets,
            };
            let entry = (dir.id, Arc::new(open.into()));
            self.dirs.lock().insert(dir.handle, entry);
        }
        (self.next_dir_handle).store(saved.next_dir_handle, Ordering::Relaxed);
        *self.link_copies.lock() = saved.link_copies;
    }
}
