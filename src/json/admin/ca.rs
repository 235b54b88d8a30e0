//! The document of `dfs ca`.

use crate::timestamp::time;
use dfs_core::types::{NodeId, WallTime};
use dfs_proto::ca::{CaStatus, Step};
use serde::Serialize;

/// The CAs of a cluster, and the progress of their rotation.
#[derive(Serialize)]
pub struct CaJson<'a> {
    /// `stable`, `trusting` or `reissuing`.
    pub phase: &'static str,
    /// The running rotation responds to a compromise.
    compromised: bool,
    /// The trusted CAs, oldest first.
    authorities: Vec<AuthorityJson<'a>>,
    /// The nodes that the rotation waits for.
    pending_nodes: Vec<NodeId>,
    /// The users who have had a certificate, but none from the newest CA.
    pending_users: &'a [String],
}

#[derive(Serialize)]
struct AuthorityJson<'a> {
    /// SHA-256 of the certificate, in hexadecimal form.
    fingerprint: &'a str,
    #[serde(serialize_with = "time")]
    expires: WallTime,
    /// It signs new certificates.
    signs: bool,
}

impl<'a> CaJson<'a> {
    pub fn new(status: &'a CaStatus) -> Self {
        let authorities = status.authorities.iter().map(|ca| AuthorityJson {
            fingerprint: &ca.fingerprint,
            expires: ca.expires,
            signs: ca.signs,
        });
        CaJson {
            phase: match status.step {
                None => "stable",
                Some(Step::Trust) => "trusting",
                Some(_) => "reissuing",
            },
            compromised: status.is_compromised,
            authorities: authorities.collect(),
            pending_nodes: status.pending_nodes.iter().map(|(node, _)| *node).collect(),
            pending_users: &status.pending_users,
        }
    }
}
