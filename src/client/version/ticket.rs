//! Sends the requests that need a version's read ticket, and renews the ticket for them.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::rpc::call::Destination;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::PinId;
use dfs_proto::{ClientRequest, ClientResponse, ExtentPage, ReadTicket, RenewalTicket};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Tickets and proofs of this age are replaced before they are used. A proof expires with its
/// ticket, so an old proof of an old ticket still has a third of the lifetime left.
pub(super) const RENEW_AFTER: Duration = Duration::from_millis(TICKET_TTL_MS / 3);

/// The read ticket of one version.
pub(super) struct Ticket {
    client: Client,
    /// Locked during a renewal.
    current: Mutex<Current>,
}

struct Current {
    ticket: ReadTicket,
    /// `None` if the cluster renews the ticket without a check, as for an administrator.
    renewal: Option<Box<RenewalTicket>>,
    received: Instant,
}

impl Ticket {
    pub(super) fn new(
        client: Client,
        ticket: ReadTicket,
        renewal: Option<RenewalTicket>,
    ) -> Ticket {
        let current = Mutex::new(Current {
            ticket,
            renewal: renewal.map(Box::new),
            received: Instant::now(),
        });
        Ticket { client, current }
    }

    /// Fetches the page that contains `offset`.
    pub(super) async fn page(&self, offset: u64) -> Result<ExtentPage> {
        let request = |ticket| ClientRequest::Extents { ticket, offset };
        match self.call(request).await? {
            ClientResponse::Extents(page) => Ok(page),
            _ => Err(unexpected_response("extents")),
        }
    }

    /// Places or extends a pin, or releases it.
    pub(super) async fn pin(&self, pin: PinId, release: bool) -> Result<()> {
        let request = |ticket| ClientRequest::Pin {
            ticket,
            pin,
            release,
        };
        let response = match release {
            // Needs no renewal, which may have been denied.
            true => {
                let ticket = self.current.lock().await.ticket;
                self.client.call(Destination::Any, &request(ticket)).await
            }
            false => self.call(request).await,
        };
        match response? {
            ClientResponse::Pinned => Ok(()),
            _ => Err(unexpected_response("a pin")),
        }
    }

    async fn call(&self, request: impl Fn(ReadTicket) -> ClientRequest) -> Result<ClientResponse> {
        let ticket = self.fresh(None).await?;
        match self.client.call(Destination::Any, &request(ticket)).await {
            // The local clock stands still while this machine is suspended.
            Err(error) if error.is(Reason::TicketExpired) => {
                let ticket = self.fresh(Some(ticket)).await?;
                self.client.call(Destination::Any, &request(ticket)).await
            }
            response => response,
        }
    }

    /// Returns the ticket, after renewing it if it is old or the one that a node has `rejected`.
    async fn fresh(&self, rejected: Option<ReadTicket>) -> Result<ReadTicket> {
        let mut current = self.current.lock().await;
        if current.received.elapsed() >= RENEW_AFTER || rejected == Some(current.ticket) {
            let request = match &current.renewal {
                Some(renewal) => ClientRequest::RenewRead(renewal.clone()),
                None => ClientRequest::RenewTicket(current.ticket),
            };
            match self.client.call(Destination::Any, &request).await? {
                ClientResponse::ReadTicket(renewed) => current.ticket = renewed,
                ClientResponse::ReadRenewed(renewed, renewal) => {
                    (current.ticket, current.renewal) = (renewed, Some(renewal));
                }
                _ => return Err(unexpected_response("a ticket")),
            }
            current.received = Instant::now();
        }
        Ok(current.ticket)
    }
}
