//! The signals that stop every command except `serve`. Each acts like Ctrl-C: the command exits and
//! cleans up work that cannot be resumed.

use dfs_env::real::procfs;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Completes at the first SIGINT, SIGTERM or SIGHUP. Never completes if no handler can be
/// installed.
pub async fn stop_signal() {
    tokio::select! {
        () = wait_for_signal(SignalKind::interrupt()) => {}
        () = wait_for_signal(SignalKind::terminate()) => {}
        () = wait_for_signal(SignalKind::hangup()) => {}
    }
}

async fn wait_for_signal(kind: SignalKind) {
    match listen_for(kind) {
        Ok(Some(mut arrivals)) => {
            arrivals.recv().await;
        }
        _ => std::future::pending().await,
    }
}

/// Installs a handler, unless the process runs under `nohup` and must outlive its terminal.
fn listen_for(kind: SignalKind) -> io::Result<Option<Signal>> {
    if kind == SignalKind::hangup() && is_ignored(&proc_status(), kind) {
        Ok(None)
    } else {
        signal(kind).map(Some)
    }
}

/// The signals that `dfs lock` passes on to its COMMAND. They no longer end this process.
pub struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    pub fn listen() -> io::Result<Signals> {
        let mut all = Vec::new();
        for kind in [
            SignalKind::hangup(),
            SignalKind::interrupt(),
            SignalKind::quit(),
            SignalKind::terminate(),
            SignalKind::user_defined1(),
            SignalKind::user_defined2(),
        ] {
            all.extend(listen_for(kind)?.map(|arrivals| (kind, arrivals)));
        }
        Ok(Signals(all))
    }

    /// Returns the number of the next signal. Cancelling the call loses none.
    pub async fn next(&mut self) -> i32 {
        std::future::poll_fn(|cx| {
            for (kind, arrivals) in &mut self.0 {
                if arrivals.poll_recv(cx).is_ready() {
                    return Poll::Ready(kind.as_raw_value());
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns `/proc/self/status`, or an empty string if it cannot be read.
fn proc_status() -> String {
    std::fs::read_to_string("/proc/self/status").unwrap_or_default()
}

/// Returns whether the process was started with this signal ignored. `SigIgn:` is a hexadecimal
/// mask whose lowest bit is signal 1 (proc(5)).
fn is_ignored(status: &str, kind: SignalKind) -> bool {
    let mask = procfs::number(status, "SigIgn:", 16).unwrap_or(0);
    mask >> (kind.as_raw_value() - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_mask() {
        let status = "Name:\tdfs\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\n";
        assert!(is_ignored(status, SignalKind::hangup()));
        assert!(!is_ignored(status, SignalKind::terminate()));
        assert!(!is_ignored("", SignalKind::hangup()));
    }
}
