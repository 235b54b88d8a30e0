//! Waits for a condition without polling it.

use tokio::sync::Notify;

/// Waits until `condition` holds. Code that may make it true must call `changed.notify_waiters()`
/// afterwards.
///
/// Unlike a `watch` channel, a `Notify` wakes its waiters in a fixed order, which keeps the
/// simulation deterministic.
pub async fn wait_until(changed: &Notify, mut condition: impl FnMut() -> bool) {
    loop {
        // Subscribe before the check, so that a change during the check is not lost.
        let next_change = changed.notified();
        if condition() {
            return;
        }
        next_change.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_change_during_the_check_is_not_lost() {
        let changed = Notify::new();
        let mut is_done = false;
        let condition = || {
            changed.notify_waiters();
            std::mem::replace(&mut is_done, true)
        };
        assert!(wait_until(&changed, condition).now_or_never().is_some());
    }
}
