//! Makes sure that a joining node gets addresses that it can use. `dial_back` checks the opposite
//! direction.
//!
//! The first node has to guess its address, because it has no peers to find a route to. The first
//! join shows which network the cluster uses.

use crate::auth::component::Auth;
use crate::replica::group::RootGroup;
use dfs_core::error::{Error, Result};
use dfs_net::Endpoint;
use dfs_proto::NodeInfo;
use dfs_root::RootCommand;
use std::net::{IpAddr, SocketAddr};

impl Auth {
    /// Prepares for a joiner that has answered at this address. If it is on another machine, a first
    /// node without a configured address registers that of its route to the joiner.
    ///
    /// # Errors
    /// `failed` if such a joiner would get a loopback address.
    pub(super) async fn ensure_reachable_from(
        &self,
        root: &RootGroup,
        joiner: SocketAddr,
    ) -> Result<()> {
        let is_remote = |own: &IpAddr| !own.is_loopback() && *own != joiner.ip();
        let Some(own_ip) = Endpoint::local_ip_for(joiner).filter(is_remote) else {
            return Ok(());
        };
        let mut members = root.cluster_view()?.nodes;
        members.retain(|info| info.state.is_in_cluster());
        if let [only] = &mut members[..]
            && let Some(endpoint) = self.cluster.endpoint()
            && self.local.detects_address
            && needs_no_scope_id(own_ip)
        {
            let address = SocketAddr::new(own_ip, endpoint.local_addr().port()).to_string();
            if address != only.address {
                tracing::info!(%address, "advertising the address of the route to the joining node");
                self.cluster.peers().address.write().clone_from(&address);
                only.address = address;
                root.propose(RootCommand::NodeStarted(only.clone())).await?;
            }
        }
        let unreachable = members.iter().find(|it| is_loopback_address(&it.address));
        let Some(NodeInfo { node, address, .. }) = unreachable else {
            return Ok(());
        };
        let why = format!("node {node} advertises {address}, which other machines cannot reach");
        Err(Error::failed(why).hint(format!(
            "restart node {node} with --advertise HOST:PORT; the token is still valid"
        )))
    }
}

/// Returns true if the address is reachable only from this machine.
pub(crate) fn is_loopback_address(address: &str) -> bool {
    let at = address.parse::<SocketAddr>();
    at.is_ok_and(|at| at.ip().is_loopback()) || address.starts_with("localhost:")
}

/// Returns false for a link-local IPv6 address: it needs an interface name, which differs between
/// machines.
pub(crate) fn needs_no_scope_id(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(_) => true,
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    }
}
