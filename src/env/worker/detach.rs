//! Runs work that must not end when its caller is dropped, or that belongs on another runtime.

use crate::environment::Env;
use dfs_core::error::{Error, Result};
use futures::future::BoxFuture;
use tracing::Instrument;

/// Starts `work` in a task of its own, in the caller's tracing span. The returned future yields its
/// result, or `unavailable` if the node stops first. The work goes on if that future is dropped.
pub fn detach<T: Send + 'static>(
    env: &Env,
    name: &'static str,
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let (send, receive) = tokio::sync::oneshot::channel();
    let task = async move { drop(send.send(work.await)) };
    env.spawn.spawn(name, Box::pin(task.in_current_span()));
    let stopping = |_| Error::unavailable("the node is stopping");
    Box::pin(async move { receive.await.map_err(stopping)? })
}
