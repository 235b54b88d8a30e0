//! Passes a mount from its running process, the predecessor, to a new one, the successor.
//! `docs/design/interfaces/mount-takeover.md` gives the reasons.
//!
//! ```text
//! predecessor                                   successor
//!   checks the uid     <── greetings ──>          checks the uid and the format
//!                      ── Offer, Settings ──>     connects to the cluster
//!   commits            <── Settings ──
//!   pauses             ── State, device ──>       restores the state
//!                      <── TAKEN ──               serves, and tells systemd
//!   exits              <── end of stream ──>      opens the disk cache
//! ```
//!
//! 1. At most one process reads requests or commits. The successor starts only after it has sent `TAKEN`, and
//!    the predecessor goes on only when that can no longer be sent.
//! 2. Until then, the successor releases no lock, pin or upload, not even if it fails.
//! 3. Every request that the predecessor has read has a reply, or is a lock wait in the state.
//!
//! - `give`: the predecessor's part; `take`: the successor's
//! - `replay`: starts a session of fuser on a connection that is in use
//! - `channel`: the socket; `messages`: what is sent over it

mod channel;
mod give;
mod messages;
mod replay;
mod take;

pub use give::Listener;
pub use messages::pid_namespace;
pub use take::Predecessor;
