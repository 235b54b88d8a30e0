//! Sends the requests that need a version's read ticket, and renews the ticket for them.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::rpc::call::Destination;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::PinId;
use dfs_proto::{ClientRequest, ClientResponse, ExtentPage, ReadTicket};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Tickets and proofs of this age are replaced before they are used. So a proof that is issued for
/// an old ticket, and then gets old itself, still has a third of its lifetime left.
pub(super) const RENEW_AFTER: Duration = Duration::from_millis(TICKET_TTL_MS / 3);

/// The read ticket of one version.
pub(super) struct Ticket {
    client: Client,
    /// The ticket, and when it was received. Locked during a renewal.
    current: Mutex<(ReadTicket, Instant)>,
}

impl Ticket {
    pub(super) fn new(client: Client, ticket: ReadTicket) -> Ticket {
        let current = Mutex::new((ticket, Instant::now()));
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
        match self.call(request).await? {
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
        let (ticket, received) = *current;
        if received.elapsed() >= RENEW_AFTER || rejected == Some(ticket) {
            let request = ClientRequest::RenewTicket(ticket);
            match self.client.call(Destination::Any, &request).await? {
                ClientResponse::ReadTicket(renewed) => *current = (renewed, Instant::now()),
                _ => return Err(unexpected_response("a ticket")),
            }
        }
        Ok(current.0)
    }
}
