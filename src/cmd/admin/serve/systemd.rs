//! Tells systemd the state of the node, for `Type=notify`. Does nothing outside such a service.

use sd_notify::NotifyState;

/// Reports that the node is opening its data or joining, which may take long.
pub(super) fn starting() {
    notify(&[NotifyState::Status(
        "starting: replaying the log and contacting the cluster",
    )]);
}

/// Reports that the node serves requests. `systemctl status` shows the text.
pub(super) fn ready(text: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(text)]);
}

pub(super) fn stopping() {
    let status = NotifyState::Status("stopping: finishing requests and handing over leaderships");
    notify(&[NotifyState::Stopping, status]);
}

fn notify(state: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
