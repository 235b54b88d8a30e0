//! Converts QUIC errors into errors that a user can act on, and defines the close and reset codes.
//!
//! Errors are built from codes, because reason text from a peer is untrusted. It is shown only when
//! a server with a verified certificate explains why it rejects this side, and then truncated and
//! without control characters.

use dfs_core::error::{Code, Error, Reason};
use quinn::{ConnectionError, ReadError, VarInt, WriteError};
use std::net::SocketAddr;

/// Connection close codes.
pub(crate) mod close {
    use quinn::VarInt;
    /// Normal close.
    pub(crate) const DONE: VarInt = VarInt::from_u32(0);
    /// The certificate is missing or not allowed on this protocol, or the admission check denied
    /// the peer and the reason says why.
    pub(crate) const DENIED: VarInt = VarInt::from_u32(1);
    /// The process is shutting down.
    pub(crate) const STOPPING: VarInt = VarInt::from_u32(2);
    /// The peer violated the framing.
    pub(crate) const MALFORMED: VarInt = VarInt::from_u32(3);
    /// Too many connections of this kind.
    pub(crate) const BUSY: VarInt = VarInt::from_u32(4);
    /// The admission check accepts no new connections for now; the reason says why.
    pub(crate) const UNAVAILABLE: VarInt = VarInt::from_u32(5);
    /// The peer is a node that was removed from the cluster.
    pub(crate) const NODE_REMOVED: VarInt = VarInt::from_u32(6);
    /// The peer is a node that a recovery declared lost.
    pub(crate) const NODE_LOST: VarInt = VarInt::from_u32(7);
}

/// Maximum length of a close reason, sent or shown: one sentence that fits in a packet.
const REASON_BYTES_MAX: usize = 256;

/// An identity from a retired CA looks like one of another cluster.
const WRONG_IDENTITY_HINT: &str = "check the address, or name the right identity with --identity; \
                                   if the cluster was created again or its CA was rotated, get a new token";

/// For a node that accepts no connections for now. It may be the only one.
const LATER_HINT: &str = "try again later, or try another node";

/// Stream reset and stop codes.
pub(crate) mod abort {
    use quinn::VarInt;
    /// The stream was dropped midway, because it was cancelled or its handler failed.
    pub(crate) const ABANDONED: VarInt = VarInt::from_u32(16);
    /// The request never reached the service and was certainly not executed.
    pub(crate) const NOT_SERVED: VarInt = VarInt::from_u32(17);
    /// The peer sent or read nothing for the stall timeout.
    pub(crate) const STALLED: VarInt = VarInt::from_u32(18);
    /// A frame was too long or truncated.
    pub(crate) const MALFORMED: VarInt = VarInt::from_u32(19);
}

/// TLS alerts (RFC 8446, 6.2) that concern identities.
mod alert {
    pub(crate) const UNSUPPORTED_CERTIFICATE: u64 = 43;
    pub(crate) const CERTIFICATE_EXPIRED: u64 = 45;
    /// Sent only by a node that is not in a cluster yet.
    pub(crate) const ACCESS_DENIED: u64 = 49;
    pub(crate) const NO_APPLICATION_PROTOCOL: u64 = 120;
    /// All alerts that reject a certificate: bad, unsupported, revoked, expired, unknown, unknown
    /// CA, bad signature, missing.
    pub(crate) const CERTIFICATE_ALERTS: [u64; 8] = [42, 43, 44, 45, 46, 48, 51, 116];
}

/// Returns whether a dial has failed without any response, so that the address or the network may be
/// at fault. Only such an error comes without a hint: the caller knows whether other nodes respond.
pub fn is_unanswered(error: &Error) -> bool {
    error.code == Code::Unavailable && error.reason.is_none() && error.hint.is_none()
}

/// Keeps the error of a node that has responded from passing for [`is_unanswered`].
pub fn from_reached_node(error: Error) -> Error {
    if is_unanswered(&error) {
        return error.hint("the node has responded, so try again, or see its log");
    }
    error
}

/// Converts a failed or lost connection to `remote` into an error.
pub(crate) fn from_connection_error(error: &ConnectionError, remote: SocketAddr) -> Error {
    let unavailable = |why: &str| Error::unavailable(format!("cannot reach {remote} ({why})"));
    match error {
        ConnectionError::TimedOut => unavailable("no response")
            .hint("check that the node is running and the address is correct"),
        ConnectionError::Reset => unavailable("the node has restarted").hint("try again"),
        ConnectionError::LocallyClosed => unavailable("the connection was closed locally"),
        ConnectionError::CidsExhausted => unavailable("too many connections from this process"),
        ConnectionError::VersionMismatch => unavailable("it uses another version of QUIC"),
        // This side detected a problem with the peer.
        ConnectionError::TransportError(e) => match crypto_alert(e.code.into()) {
            Some(alert) => from_alert(alert, remote, Side::Remote),
            None => unavailable("its packets violate the QUIC protocol"),
        },
        // The peer detected a problem with this side.
        ConnectionError::ConnectionClosed(closed) => match crypto_alert(closed.error_code.into()) {
            Some(alert) => from_alert(alert, remote, Side::Local),
            None if closed.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED => {
                unavailable("the node is stopping or has too many connections").hint("try again")
            }
            None => unavailable("the node aborted the connection"),
        },
        ConnectionError::ApplicationClosed(closed) => match closed.error_code {
            close::DENIED => match sanitize_reason(&closed.reason) {
                Some(why) => denied(format!("{remote} rejected this identity ({why})")),
                None => denied(format!(
                    "{remote} rejected this identity (not allowed on this protocol)"
                ))
                .hint("use a node identity for nodes and a user identity for clients"),
            },
            close::NODE_REMOVED => Reason::NodeRemoved.into(),
            close::NODE_LOST => Reason::NodeLost.into(),
            close::UNAVAILABLE => match sanitize_reason(&closed.reason) {
                Some(why) => unavailable(&why),
                None => unavailable("the node accepts no new connections"),
            }
            .hint(LATER_HINT),
            close::STOPPING => unavailable("the node is stopping").hint(LATER_HINT),
            close::BUSY => unavailable("the node has too many connections").hint("try again"),
            close::MALFORMED => unavailable("the node did not understand this program")
                .hint("use the same version of dfs on both sides"),
            _ => unavailable("the node closed the connection"),
        },
    }
}

/// Like [`from_connection_error`], for a client that trusts only a token's pin. An untrusted
/// certificate then means that the server is not in the token's cluster.
pub(crate) fn from_join_error(error: &ConnectionError, remote: SocketAddr) -> Error {
    if let ConnectionError::TransportError(e) = error
        && let Some(alert) = crypto_alert(e.code.into())
        && alert::CERTIFICATE_ALERTS.contains(&alert)
        && ![alert::CERTIFICATE_EXPIRED, alert::UNSUPPORTED_CERTIFICATE].contains(&alert)
    {
        return denied(format!(
            "{remote} is not trusted (wrong CA pin: this is not the cluster the token is for)"
        ))
        .hint("check the address, or create a token in the cluster that is to be joined");
    }
    from_connection_error(error, remote)
}

/// Truncates a reason to [`REASON_BYTES_MAX`] for sending.
pub(crate) fn reason_bytes(reason: &str) -> &[u8] {
    let end = reason.floor_char_boundary(REASON_BYTES_MAX.min(reason.len()));
    &reason.as_bytes()[..end]
}

/// Sanitizes a peer's reason for display. Returns `None` if it is empty.
fn sanitize_reason(bytes: &[u8]) -> Option<String> {
    let bytes = &bytes[..bytes.len().min(REASON_BYTES_MAX)];
    let text = String::from_utf8_lossy(bytes);
    let shown: String = text.chars().filter(|c| !c.is_control()).collect();
    let shown = shown.trim();
    (!shown.is_empty()).then(|| shown.to_owned())
}

enum Side {
    Local,
    Remote,
}

fn crypto_alert(code: u64) -> Option<u64> {
    (0x100..0x200).contains(&code).then_some(code & 0xff)
}

fn from_alert(alert: u64, remote: SocketAddr, side: Side) -> Error {
    match (alert, side) {
        (alert::CERTIFICATE_EXPIRED, Side::Local) => denied(format!(
            "{remote} rejected this identity (the identity has expired)"
        ))
        .hint(
            "take a new `admin.dfs` from the data directory of the first node, or `dfs login` with a \
             new token; check both machines' clocks",
        ),
        (alert::CERTIFICATE_EXPIRED, Side::Remote) => denied(format!(
            "{remote} cannot be trusted (the node's certificate has expired)"
        ))
        .hint(
            "check both machines' clocks; a running node renews its certificate automatically, \
             but a node that was down until it expired must be removed and joined again",
        ),
        (alert::UNSUPPORTED_CERTIFICATE, Side::Remote) => denied(format!(
            "{remote} cannot be trusted (its certificate is not a node's)"
        )),
        (alert::NO_APPLICATION_PROTOCOL, _) => Error::unavailable(format!(
            "cannot reach {remote} (the node uses another version of the protocol)"
        ))
        .because(Reason::OtherProtocol)
        .hint("use the same version of dfs on both sides (see docs/guide/operate/upgrade.md)"),
        (alert::ACCESS_DENIED, _) => Error::unavailable(format!(
            "cannot reach {remote} (the node has not joined a cluster yet)"
        ))
        .hint("its log says what it waits for"),
        (alert, Side::Remote) if alert::CERTIFICATE_ALERTS.contains(&alert) => denied(format!(
            "{remote} is not trusted (the node belongs to another cluster than this identity)"
        ))
        .because(Reason::OtherCluster)
        .hint(WRONG_IDENTITY_HINT),
        (alert, Side::Local) if alert::CERTIFICATE_ALERTS.contains(&alert) => denied(format!(
            "{remote} does not trust this identity (the identity is not of this cluster)"
        ))
        .hint(WRONG_IDENTITY_HINT),
        _ => Error::unavailable(format!("cannot reach {remote} (TLS failed, alert {alert})")),
    }
}

fn denied(message: String) -> Error {
    Error::new(Code::Denied, message)
}

/// Converts a stream read error.
pub(crate) fn from_read_error(error: &ReadError, remote: SocketAddr) -> Error {
    match error {
        ReadError::Reset(code) => from_abort_code(*code, remote),
        ReadError::ConnectionLost(e) => from_connection_error(e, remote),
        _ => Error::failed(format!("the stream from {remote} is already closed")),
    }
}

/// Converts a stream write error.
pub(crate) fn from_write_error(error: &WriteError, remote: SocketAddr) -> Error {
    match error {
        WriteError::Stopped(code) => from_abort_code(*code, remote),
        WriteError::ConnectionLost(e) => from_connection_error(e, remote),
        _ => Error::failed(format!("the stream to {remote} is already closed")),
    }
}

fn from_abort_code(code: VarInt, remote: SocketAddr) -> Error {
    let unavailable =
        |why: &str| Error::unavailable(format!("{remote} aborted the stream ({why})"));
    match code {
        abort::NOT_SERVED => Error::new(
            Code::Busy,
            format!("{remote} did not accept the request (the node is stopping or overloaded)"),
        ),
        abort::STALLED => unavailable("this side was too slow"),
        abort::MALFORMED => unavailable("it did not understand what was sent"),
        _ => unavailable("it abandoned the request"),
    }
}

/// Returns the error for a peer that violated the framing.
pub(crate) fn malformed(remote: SocketAddr, why: &str) -> Error {
    Error::unavailable(format!("{remote} sent malformed bytes ({why})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn reasons_are_truncated_at_a_char_boundary_and_sanitized() {
        assert_eq!(reason_bytes("node 4 was removed"), b"node 4 was removed");
        let long = format!("a{}", "é".repeat(300));
        let sent = reason_bytes(&long);
        assert_eq!(sent.len(), 255);
        assert!(long.starts_with(&sanitize_reason(sent).unwrap()));
        assert_eq!(sanitize_reason(b"a\x1b[31m\nb").unwrap(), "a[31mb");
        assert_eq!(sanitize_reason(b""), None);
        assert_eq!(sanitize_reason(b" \n"), None);
        assert_eq!(
            sanitize_reason(&[b'x'; 9_999]).unwrap().len(),
            REASON_BYTES_MAX
        );
    }

    proptest! {
        #[test]
        fn arbitrary_reason_is_sanitized(bytes: Vec<u8>) {
            if let Some(text) = sanitize_reason(&bytes) {
                prop_assert!(!text.chars().any(char::is_control));
                prop_assert!(text.chars().count() <= REASON_BYTES_MAX);
            }
        }

        #[test]
        fn arbitrary_peer_code_becomes_an_error(code in 0u64..1 << 62) {
            let remote = "127.0.0.1:1".parse().unwrap();
            let code = VarInt::from_u64(code).unwrap();
            from_abort_code(code, remote);
            let error = from_connection_error(&ConnectionError::ApplicationClosed(quinn::ApplicationClose {
                error_code: code,
                reason: bytes::Bytes::from_static(b"\x1b[31m"),
            }), remote);
            prop_assert!(!error.to_string().contains('\x1b'));
            from_alert(code.into_inner(), remote, Side::Local);
        }
    }
}
