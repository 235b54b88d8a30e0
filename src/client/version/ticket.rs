//! Sends the requests that need a version's read ticket, and renews the ticket for them.

use crate::rpc::call::Destination;
use crate::rpc::component::Rpc;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::PinId;
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::{ExtentPage, ReadTicket, RenewalTicket};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Tickets and proofs of this age are replaced before they are used. A proof expires with its
/// ticket, so an old proof of an old ticket still has a third of the lifetime left.
pub(super) const RENEW_AFTER: Duration = Duration::from_millis(TICKET_TTL_MS / 3);

/// The read ticket of one version.
pub(super) struct Ticket {
    rpc: Rpc,
    /// Locked during a renewal.
    current: Mutex<Current>,
}

struct Current {
    ticket: ReadTicket,
    /// `None` if the cluster renews the ticket without a check, as for an administrator.
    renewal: Option<Box<RenewalTicket>>,
    received: Instant,
}

/// A [`Ticket`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedTicket {
    ticket: ReadTicket,
    renewal: Option<Box<RenewalTicket>>,
    age: Duration,
}

impl Ticket {
    pub(super) fn new(rpc: Rpc, ticket: ReadTicket, renewal: Option<RenewalTicket>) -> Ticket {
        let current = Mutex::new(Current {
            ticket,
            renewal: renewal.map(Box::new),
            received: Instant::now(),
        });
        Ticket { rpc, current }
    }

    pub(super) async fn save(&self) -> SavedTicket {
        let current = self.current.lock().await;
        SavedTicket {
            ticket: current.ticket,
            renewal: current.renewal.clone(),
            age: current.received.elapsed(),
        }
    }

    pub(super) fn restore(rpc: Rpc, saved: SavedTicket) -> Ticket {
        let now = Instant::now();
        let current = Mutex::new(Current {
            ticket: saved.ticket,
            renewal: saved.renewal,
            received: now.checked_sub(saved.age).unwrap_or(now),
        });
        Ticket { rpc, current }
    }

    /// Fetches the page that contains `offset`.
    pub(super) async fn page(&self, offset: u64) -> Result<ExtentPage> {
        self.call(|ticket| call::Extents { ticket, offset }).await
    }

    /// Places or extends a pin, or releases it.
    pub(super) async fn pin(&self, pin: PinId, release: bool) -> Result<()> {
        let request = |ticket| call::Pin {
            ticket,
            pin,
            release,
        };
        if !release {
            return self.call(request).await;
        }
        // A release needs no renewal, which may have been denied.
        let ticket = self.current.lock().await.ticket;
        self.rpc.call(Destination::Any, request(ticket)).await
    }

    async fn call<C: ClientCall>(&self, request: impl Fn(ReadTicket) -> C) -> Result<C::Response> {
        let ticket = self.fresh(None).await?;
        match self.rpc.call(Destination::Any, request(ticket)).await {
            // The local clock stands still while this machine is suspended.
            Err(error) if error.is(Reason::TicketExpired) => {
                let ticket = self.fresh(Some(ticket)).await?;
                self.rpc.call(Destination::Any, request(ticket)).await
            }
            response => response,
        }
    }

    /// Returns the ticket, after renewing it if it is old or the one that a node has `rejected`.
    async fn fresh(&self, rejected: Option<ReadTicket>) -> Result<ReadTicket> {
        let mut current = self.current.lock().await;
        if current.received.elapsed() >= RENEW_AFTER || rejected == Some(current.ticket) {
            if let Some(renewal) = current.renewal.clone() {
                let request = call::RenewRead(renewal);
                let (ticket, renewal) = self.rpc.call(Destination::Any, request).await?;
                current.ticket = ticket;
                current.renewal = Some(renewal);
            } else {
                let request = call::RenewTicket(current.ticket);
                current.ticket = self.rpc.call(Destination::Any, request).await?;
            }
            current.received = Instant::now();
        }
        Ok(current.ticket)
    }
}
