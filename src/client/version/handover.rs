//! Passes an open version to another process of the same user, with its ticket and its pin.

use crate::client::Client;
use crate::version::open::OpenVersion;
use crate::version::pin::Pin;
use crate::version::ticket::{SavedTicket, Ticket};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, PinId};
use dfs_proto::{ExtentPage, Resolved};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An [`OpenVersion`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedVersion {
    path: DfsPath,
    /// Has all extents if there is no ticket, and else none.
    resolved: Resolved,
    hold: Option<(SavedTicket, PinId)>,
}

impl OpenVersion {
    pub(crate) async fn save(&self) -> SavedVersion {
        let OpenVersion {
            client: _,
            path,
            file,
            xattrs,
            cached,
            fetching: _,
            hold,
        } = self;
        let mut first = ExtentPage::default();
        let hold = if let Some((ticket, pin)) = hold {
            Some((ticket.save().await, pin.id))
        } else {
            let cached = cached.lock();
            let extents = cached.within(0..file.size);
            first.extents = Vec::from_iter(extents.map(|(placed, _)| placed.extent.clone()));
            None
        };
        let resolved = Resolved {
            file: file.clone(),
            xattrs: xattrs.clone(),
            first,
            ticket: None,
        };
        SavedVersion {
            path: path.clone(),
            resolved,
            hold,
        }
    }

    /// Continues to read a version. Dropping the result releases the pin of the other process too.
    pub(crate) fn restore(client: &Client, saved: SavedVersion) -> Result<OpenVersion> {
        let mut version = OpenVersion::new(client, &saved.path, saved.resolved)?;
        version.hold = saved.hold.map(|(ticket, id)| {
            let ticket = Arc::new(Ticket::restore(client.rpc.clone(), ticket));
            let pin = Pin::with_id(client.env(), ticket.clone(), id);
            // The usual delay would start again with each process, and might never end.
            pin.hurry();
            (ticket, pin)
        });
        Ok(version)
    }
}
