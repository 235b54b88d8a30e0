//! Pins a version while it is open. A task of its own does that, because the reader may be stalled
//! for hours by whatever consumes its output.

use crate::version::ticket::Ticket;
use dfs_core::error::Reason;
use dfs_core::limits::{PIN_AFTER, PIN_TTL_MS};
use dfs_core::types::PinId;
use dfs_env::Env;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Time between extensions of a pin. Each also renews the ticket.
const EXTEND_AFTER: Duration = Duration::from_millis(PIN_TTL_MS / 3);
/// Time between attempts while the cluster cannot pin; well within `RELEASE_DELAY_MIN_MS`.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a reader waits for its pin to be released. A pin that is left behind expires.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(2);

/// What the reader needs from the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// A pin after `PIN_AFTER`. Most reads end sooner, and cost no log entry.
    Later,
    Now,
    Release,
}

/// The reader's end of the task. Dropping it releases the pin in the background.
pub(super) struct Pin {
    pub(super) id: PinId,
    need: watch::Sender<Need>,
}

impl Pin {
    pub(super) fn start(env: &Env, ticket: Arc<Ticket>) -> Pin {
        Pin::with_id(env, ticket, PinId(env.rng.bytes16()))
    }

    pub(super) fn with_id(env: &Env, ticket: Arc<Ticket>, id: PinId) -> Pin {
        let (sender, need) = watch::channel(Need::Later);
        env.spawn.spawn("pin", Box::pin(hold(ticket, id, need)));
        Pin { id, need: sender }
    }

    /// Pins without the usual delay. Does not wait: the cluster keeps a dropped version for long
    /// enough, and a read from a minority must go on although it cannot pin.
    pub(super) fn hurry(&self) {
        self.need.send_if_modified(|need| {
            let is_later = *need == Need::Later;
            if is_later {
                *need = Need::Now;
            }
            is_later
        });
    }

    /// Releases the pin, if there is one, and waits briefly until that is done.
    pub(super) async fn release(&self) {
        self.need.send_replace(Need::Release);
        let _ = timeout(RELEASE_WAIT_MAX, self.need.closed()).await;
    }
}

async fn hold(ticket: Arc<Ticket>, id: PinId, mut need: watch::Receiver<Need>) {
    let _ = timeout(PIN_AFTER, need.changed()).await;
    let mut may_be_pinned = false;
    while need.has_changed().is_ok() && *need.borrow_and_update() != Need::Release {
        may_be_pinned = true;
        let pause = match ticket.pin(id, false).await {
            Ok(()) => EXTEND_AFTER,
            Err(error) if error.is(Reason::VersionExpired) => return,
            Err(error) if error.is(Reason::ReadRevoked) || error.is(Reason::OpenFileLost) => break,
            Err(error) if error.is(Reason::NoSuchSnapshot) => break,
            Err(error) => {
                tracing::debug!(%error, "cannot pin a version that is being read");
                RETRY_AFTER
            }
        };
        let _ = timeout(pause, need.changed()).await;
    }
    if may_be_pinned && let Err(error) = ticket.pin(id, true).await {
        tracing::debug!(%error, "cannot release a pin");
    }
}
