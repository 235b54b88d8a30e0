//! Sends and checks the responses to requests.

use dfs_core::error::{Error, Result};
use dfs_core::limits::FRAME_BYTES_MAX;
use dfs_net::Stream;

/// Checks that a response has one result for each item of the request.
pub(crate) fn ensure_result_count<T>(results: &[T], expected: usize) -> Result<()> {
    match results.len() {
        len if len == expected => Ok(()),
        len => Err(Error::failed(format!(
            "unexpected response from the node ({len} results instead of {expected})"
        ))),
    }
}

/// Sends the last frame of a response. An oversized frame is replaced by the error, as encoded by
/// `too_long`.
pub(crate) async fn reply_frame(
    stream: &mut Stream,
    frame: Vec<u8>,
    too_long: impl FnOnce(Error) -> Vec<u8>,
) -> Result<()> {
    let frame = if frame.len() > FRAME_BYTES_MAX {
        let error = Error::usage(format!("the response is too large ({} bytes)", frame.len()));
        too_long(error.hint("request less at a time"))
    } else {
        frame
    };
    stream.send_frame_vectored(&[frame.into()]).await?;
    stream.finish()
}
