//! `dfs disk drain --wait`: follows the drain of a disk until it can be unmounted.

use crate::admin::node::wait::{LINE_INTERVAL, POLL_INTERVAL, bar};
use crate::output::error::{Outcome, print_note};
use crate::output::text::Count;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DiskState;
use dfs_proto::{DiskResponse, DiskStatus};

/// Repeats the call `show` until the drain that `started` reports has ended. Returns the node's last
/// message.
pub async fn until_drained(
    cx: &Context,
    client: &Client,
    show: admin::Disk,
    started: DiskResponse,
) -> Outcome<String> {
    let Some(disk) = unfinished(&started)? else {
        return Ok(started.message);
    };
    let _ = (cx.interrupt_hint).set("the drain continues; `dfs disk add` cancels it");
    let total = disk.chunk_bytes.unwrap_or(0);
    let bar = bar(cx, total);
    let say = |text: String| {
        if !cx.quiet() && !cx.json() {
            bar.suspend(|| print_note(text));
        }
    };
    say(started.message.clone());
    let mut line_at = cx.env.clock.now() + LINE_INTERVAL;
    let mut shown = None;
    let outcome = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let obstacle = match client.admin().call(show.clone()).await {
            Ok(response) => {
                let disk = match unfinished(&response) {
                    Ok(Some(disk)) => disk,
                    Ok(None) => break Ok(response.message),
                    Err(error) => break Err(error),
                };
                let bytes = disk.chunk_bytes.unwrap_or(0);
                let chunks = Count(disk.chunks.unwrap_or(0), "chunk", "chunks");
                bar.set_position(total.saturating_sub(bytes));
                bar.set_message(format!("{chunks} left"));
                if !cx.shows_progress() && cx.env.clock.now() >= line_at {
                    say(format!("{chunks} left ({})", human_size(bytes)));
                    line_at = cx.env.clock.now() + LINE_INTERVAL;
                }
                let is_hung = disk.state == DiskState::Hung;
                let hang = is_hung.then(|| "the disk does not respond".to_owned());
                hang.or(disk.reason.clone())
            }
            Err(e) if e.code == Code::Unavailable || e.code.is_retryable() => Some(e.to_string()),
            Err(error) => break Err(error),
        };
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != shown) {
            say(format!("the drain is stuck: {why}"));
        }
        shown = obstacle;
    };
    bar.finish_and_clear();
    Ok(outcome?)
}

/// Returns the disk while it drains, and `None` once the node has stopped using it.
///
/// # Errors
/// The disk has failed, or the drain was cancelled.
fn unfinished(response: &DiskResponse) -> Result<Option<&DiskStatus>> {
    let Some(disk) = &response.disk else {
        return Ok(None);
    };
    match disk.state {
        DiskState::Drained => Ok(None),
        DiskState::Draining | DiskState::Hung => Ok(Some(disk)),
        DiskState::Failed | DiskState::Missing => {
            let why = disk.reason.as_deref().unwrap_or_default();
            let error = Error::failed(format!("the disk has failed during its drain ({why})"));
            let hint = "its chunks are restored from other nodes; drain it again to forget it";
            Err(error.at(&disk.path).hint(hint))
        }
        DiskState::Healthy | DiskState::Rebalancing | DiskState::Full => {
            Err(Error::new(Code::Conflict, "the drain was cancelled").at(&disk.path))
        }
    }
}
