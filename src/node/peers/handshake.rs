//! The handshake that starts each connection: exchanges incarnations and announced addresses. The
//! parent module describes the protocol.

use crate::peers::{DIAL_TIMEOUT, Peers};
use bytes::Bytes;
use dfs_core::config;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::NodeId;
use dfs_net::Connection;
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{HandshakeRequest, HandshakeResponse, Incarnation};

/// Maximum length of an announced address; a DNS name has at most 253 bytes.
const ADDRESS_BYTES_MAX: usize = 300;

impl Peers {
    /// Records the feature level of a connecting node, and then handles its handshake.
    pub async fn answer_handshake(
        &self,
        node: NodeId,
        request: &HandshakeRequest,
    ) -> Result<HandshakeResponse> {
        self.adopt_level(&request.extensions).await?;
        Ok(self.handle_handshake(node, request))
    }

    /// Handles the handshake of a connecting node. The response includes that node's newest known
    /// incarnation, even if the connecting one is superseded.
    pub fn handle_handshake(&self, node: NodeId, request: &HandshakeRequest) -> HandshakeResponse {
        let incarnation = request.incarnation;
        self.clock.advance_to(request.time);
        match self.validate_incarnation(node, incarnation) {
            Ok(()) => self.record_announced_address(node, incarnation, &request.address),
            Err(error) => {
                tracing::warn!(%node, %error, "a superseded incarnation of a node connected");
            }
        }
        self.notify_reachable(node);
        HandshakeResponse {
            incarnation: self.incarnation,
            requester_incarnation: self.newest_incarnation(node),
            cluster_incarnation: self.cluster_incarnation.lock().unwrap_or_default(),
            time: self.clock.now(),
            clock: self.wall_clock.read(),
            extensions: self.handshake_extensions(),
        }
    }

    /// Records an announced address. Of two incarnations with the same start number, the first one
    /// seen wins until one of them is registered.
    pub(super) fn record_announced_address(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        address: &str,
    ) {
        if address.len() > ADDRESS_BYTES_MAX || config::address(address).is_err() {
            return;
        }
        if !self.addresses.read().contains_key(&node) {
            // A node that is not in the view may have been removed, so ignore it. The exception is
            // when this node has no view: it then gets one from any peer that connects.
            let has_view = self
                .incarnations
                .lock()
                .values()
                .any(|incarnation| incarnation.start > 0);
            if !has_view && node != self.me {
                self.addresses.write().insert(node, address.to_owned());
            }
            return;
        }
        let registered = self.newest_incarnation(node);
        let mut announced = self.announced.lock();
        let newer = announced.get(&node).is_none_or(|(known, _)| {
            *known == incarnation || known.start < incarnation.start || registered == incarnation
        });
        if newer {
            announced.insert(node, (incarnation, address.to_owned()));
        }
    }

    /// Validates the incarnation that a peer claims. One that is newer than the registered one is
    /// accepted but not recorded: only the root group decides between two incarnations with the
    /// same start number.
    ///
    /// # Errors
    /// `denied` if the incarnation is superseded.
    fn validate_incarnation(&self, node: NodeId, incarnation: Incarnation) -> Result<()> {
        let known = self.newest_incarnation(node);
        if incarnation == known || incarnation.start > known.start {
            Ok(())
        } else {
            Err(superseded_error(node, incarnation, known))
        }
    }

    /// Records an incarnation that the root group has registered.
    pub fn record_incarnation(&self, node: NodeId, incarnation: Incarnation) {
        let mut incarnations = self.incarnations.lock();
        let known = incarnations.entry(node).or_default();
        if known.start <= incarnation.start {
            *known = incarnation;
        }
    }

    pub fn newest_incarnation(&self, node: NodeId) -> Incarnation {
        self.incarnations
            .lock()
            .get(&node)
            .copied()
            .unwrap_or_default()
    }

    /// Stops this node if an incarnation of it that a peer or the cluster view reports supersedes
    /// the running one.
    pub fn check_own_incarnation(&self, reported: Incarnation) {
        let newer = reported.start > self.incarnation.start
            || (reported.start == self.incarnation.start
                && reported.nonce != self.incarnation.nonce);
        if newer && reported.start > 0 {
            (self.on_superseded)(&superseded_error(self.me, self.incarnation, reported));
        }
    }

    /// Stops this node if the cluster was recovered without it. Nodes that were declared lost are not
    /// even admitted; this is for a node whose join the survivors had not heard of.
    fn check_cluster_incarnation(&self, response: &HandshakeResponse) -> Result<()> {
        let own = *self.cluster_incarnation.lock();
        let is_behind = own.is_some_and(|own| own < response.cluster_incarnation);
        // A member may be behind for a moment, while a recovery goes from node to node.
        if !is_behind || response.requester_incarnation.start > 0 {
            return Ok(());
        }
        let error = Error::from(Reason::NodeLost);
        (self.on_superseded)(&error);
        Err(error)
    }

    pub(super) fn handshake_request(&self) -> HandshakeRequest {
        HandshakeRequest {
            incarnation: self.incarnation,
            cluster_incarnation: self.cluster_incarnation.lock().unwrap_or_default(),
            address: self.address.read().clone(),
            time: self.clock.now(),
            padding: Bytes::new(),
            extensions: self.handshake_extensions(),
        }
    }

    pub(super) async fn send_handshake(
        &self,
        node: NodeId,
        connection: &Connection,
    ) -> Result<Incarnation> {
        let request = self.handshake_request();
        let handshake = call::Handshake { request };
        let sent_ms = self.wall_clock.uptime_ms();
        let frame = connection.call(&handshake.encode(), DIAL_TIMEOUT).await?;
        let response = call::Handshake::decode_response(&frame)?;
        self.clock.advance_to(response.time);
        self.check_own_incarnation(response.requester_incarnation);
        self.check_cluster_incarnation(&response)?;
        // A superseded peer must not look like a denial of this node.
        self.validate_incarnation(node, response.incarnation)
            .map_err(|error| Error {
                code: Code::Unavailable,
                ..error
            })?;
        if !self.wall_clock.is_known() {
            self.wall_clock.record(node, response.clock);
            self.wall_clock.adopt(response.clock, sent_ms);
        }
        self.adopt_level(&response.extensions).await?;
        Ok(response.incarnation)
    }
}

fn superseded_error(node: NodeId, incarnation: Incarnation, newest: Incarnation) -> Error {
    let why = if incarnation.start == newest.start {
        format!(
            "node {node} was also started from another copy of its data directory (both were \
             started {} times)",
            incarnation.start
        )
    } else {
        format!(
            "node {node} was started {} times, but this start is number {}: its data directory \
             is an old copy",
            newest.start, incarnation.start
        )
    };
    Error::new(Code::Denied, why).hint("use the newest copy, or join again with an empty directory")
}
