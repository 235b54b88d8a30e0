//! Hedged requests: finds the one node among many candidates that can serve a request, without
//! waiting for each dead node in turn. Used to reach the root leader; the caller supplies the
//! candidates.

use dfs_core::error::{Code, Error, Result};
use dfs_core::types::NodeId;
use futures::stream::{FuturesUnordered, StreamExt};
use std::time::Duration;

/// A request is hedged after this long without a response, within a rack.
pub(super) const HEDGE_AFTER: Duration = Duration::from_millis(200);
/// Number of additional nodes tried at each hedge. Small, because the first node may just be slow
/// and all nodes may be hedging.
const HEDGE_FAN_OUT: usize = 4;

/// Returns the first node that is reachable and does not redirect, with its result. The
/// `candidates` are tried in order, moving on when one fails. With `hedge_after`, more are tried
/// concurrently while none responds for that long; set it only for requests that are safe to deliver to
/// several nodes.
///
/// # Errors
/// The last candidate's error, or `none` if there are no candidates. Any error, also in the
/// returned result, has `may_have_happened` set if another candidate may have executed the request.
pub(super) async fn first_response<T, A: Future<Output = Result<T>>>(
    candidates: Vec<NodeId>,
    hedge_after: Option<Duration>,
    send: impl Fn(NodeId) -> A,
    none: Error,
) -> Result<(NodeId, Result<T>)> {
    let mut left = candidates.into_iter();
    let mut last = none;
    let mut pending = FuturesUnordered::new();
    let mut more = 1;
    loop {
        for node in left.by_ref().take(more) {
            let response = send(node);
            pending.push(async move { (node, response.await) });
        }
        more = match tokio::time::timeout(hedge_after.unwrap_or(HEDGE_AFTER), pending.next()).await
        {
            Ok(None) => return Err(last),
            Ok(Some((_, Err(error)))) if should_try_next(&error) => {
                last = inherit_outcome(error, last.may_have_happened);
                usize::from(pending.is_empty())
            }
            Ok(Some((node, result))) => {
                // A request that is still pending is abandoned, and may yet be executed.
                let in_doubt = last.may_have_happened || !pending.is_empty();
                return Ok((
                    node,
                    result.map_err(|error| inherit_outcome(error, in_doubt)),
                ));
            }
            Err(_) if hedge_after.is_some() => HEDGE_FAN_OUT,
            Err(_) => 0,
        };
    }
}

/// Marks an error as having an unknown outcome if another attempt had one.
fn inherit_outcome(mut error: Error, other_in_doubt: bool) -> Error {
    error.may_have_happened |= other_in_doubt;
    error
}

/// Returns true if another node might succeed.
fn should_try_next(error: &Error) -> bool {
    error.code.is_retryable() || error.code == Code::Unavailable
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const DEAD: Duration = Duration::from_secs(2);

    /// Returns the responding node and the elapsed time. Nodes up to 20 are dead; nodes 21 to 40
    /// redirect.
    async fn try_nodes(nodes: &[u64], hedge: bool) -> (Result<u64>, Duration) {
        let began = Instant::now();
        let candidates = nodes.iter().map(|node| NodeId(*node)).collect();
        let response = |node: NodeId| async move {
            match node.0 {
                ..=20 => {
                    tokio::time::sleep(DEAD).await;
                    Err(Error::unavailable("dead"))
                }
                21..=40 => Err(Error::new(Code::Redirect, "not the leader")),
                _ => Ok(()),
            }
        };
        let none = Error::unavailable("no candidates");
        let result = first_response(candidates, hedge.then_some(HEDGE_AFTER), response, none).await;
        (result.map(|(node, _)| node.0), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn hedging_does_not_wait_for_each_dead_node() {
        let dead: Vec<u64> = (1..=20).collect();
        let all = [&dead[..], &[50]].concat();
        let (found, took) = try_nodes(&all, true).await;
        assert_eq!(found, Ok(50));
        assert!(took < DEAD, "{took:?}");
        // Without hedging, each dead node is waited for.
        let (found, took) = try_nodes(&all[17..], false).await;
        assert_eq!(found, Ok(50));
        assert!(took >= 3 * DEAD, "{took:?}");
        let (found, _) = try_nodes(&dead, true).await;
        assert_eq!(found.unwrap_err().message, "dead");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_survives_errors_from_later_candidates() {
        let send = |node: NodeId| async move {
            Err::<(), _>(match node.0 {
                1 => Error::unavailable("no answer").unknown_outcome(),
                2 => Error::new(Code::Redirect, "not the leader"),
                3 => Error::new(Code::Conflict, "rejected"),
                _ => std::future::pending().await,
            })
        };
        for (nodes, in_doubt) in [
            ([1, 2], true),
            ([1, 3], true),
            ([4, 3], true),
            ([2, 3], false),
        ] {
            let none = Error::unavailable("no candidates");
            let sent =
                first_response(nodes.map(NodeId).into(), Some(HEDGE_AFTER), send, none).await;
            let error = sent.and_then(|(_, result)| result).unwrap_err();
            assert_eq!(error.may_have_happened, in_doubt, "{nodes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_redirect_moves_on_to_the_next_candidate() {
        assert_eq!(
            try_nodes(&[30, 31, 50], false).await,
            (Ok(50), Duration::ZERO)
        );
        let (found, _) = try_nodes(&[30, 31], true).await;
        assert_eq!(found.unwrap_err().code, Code::Redirect);
        assert_eq!(
            try_nodes(&[], true).await.0.unwrap_err().message,
            "no candidates"
        );
    }
}
