//! Runs commands over several items. Each failure is reported when it happens, the remaining items
//! are still tried, and the exit status is `partial`. An `unavailable` error ends the command,
//! because the remaining items would wait for the same timeout. If a request spans several shards
//! and only some are unavailable, the results of the others are still printed.
//!
//! Also records the start and end of a multi-request command, and reports unresponsive nodes.

use crate::args::globals::OpFlag;
use crate::output::error::{Failure, Outcome, report};
use crate::output::text::Count;
use crate::support::context::Context;
use dfs_client::{ChangeReport, Client};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, NodeId};
use dfs_json::ChangedJson;

/// Counts the attempted and the failed items of one command.
pub struct Items {
    count: usize,
    tried: usize,
    failed: usize,
    json: bool,
}

impl Items {
    pub fn new(count: usize, cx: &Context) -> Self {
        Items {
            count,
            tried: 0,
            failed: 0,
            json: cx.json(),
        }
    }

    /// Counts items that were found after the start.
    pub fn add(&mut self, count: usize) {
        self.count += count;
    }

    /// Records the result of one item. With several items, reports a failure and returns `None`.
    /// With a single item, returns its failure as the command's.
    ///
    /// # Errors
    /// The failure of a single item; `unavailable`, with the number of items not tried; a closed
    /// standard output.
    pub fn record<T>(&mut self, result: Outcome<T>) -> Outcome<Option<T>> {
        self.tried += 1;
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Failure::Error(error)) if error.code == Code::Unavailable => {
                Err(Failure::Error(self.with_untried_count(error)))
            }
            Err(Failure::Error(error)) if self.count > 1 => {
                report(&error, self.json);
                self.failed += 1;
                Ok(None)
            }
            Err(Failure::Reported(_)) if self.count > 1 => {
                self.failed += 1;
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Records and reports an item whose shard was unavailable while other items of the request
    /// have results.
    pub fn record_unavailable(&mut self, error: &Error) {
        self.tried += 1;
        self.failed += 1;
        report(error, self.json);
    }

    /// Appends the number of items not tried to an error that ends the command.
    pub fn with_untried_count(&self, mut error: Error) -> Error {
        let left = self.count.saturating_sub(self.tried);
        if left > 0 {
            let left = Count(left as u64, "item was", "items were");
            error.message = format!("{}; {left} not tried", error.message);
        }
        error
    }

    /// Returns the result of the command: `partial` if any item failed.
    pub fn finish(self) -> Outcome {
        if self.failed > 0 {
            Err(Failure::Reported(Code::Partial))
        } else {
            Ok(())
        }
    }
}

/// Parses all remote paths, so that an invalid one is caught before anything is sent.
///
/// # Errors
/// `usage` for the first invalid path.
pub fn parse_paths(typed: &[String]) -> Result<Vec<DfsPath>> {
    typed.iter().map(|text| DfsPath::parse(text)).collect()
}

/// Prints an applied mutation: its JSON with `--json`, and its operation id with `-v`.
pub fn show_changed(
    cx: &Context,
    path: &DfsPath,
    from: Option<&DfsPath>,
    changed: &ChangeReport,
) -> Outcome {
    cx.note_op(path, &changed.op_id);
    if cx.json() {
        cx.out
            .json(&ChangedJson::new(path, &changed.done, &changed.op_id).from(from))?;
    }
    Ok(())
}

/// Reports the nodes that did not respond to a request sent to all nodes.
///
/// # Errors
/// `partial`, already reported, if there are any.
pub fn report_unresponsive(cx: &Context, unresponsive: Vec<(NodeId, Error)>) -> Outcome {
    if unresponsive.is_empty() {
        return Ok(());
    }
    for (node, error) in unresponsive {
        let error = Error {
            path: Some(format!("node {node}")),
            may_have_happened: false,
            ..error
        };
        report(
            &error.hint("check the node's state with `dfs node ls`"),
            cx.json(),
        );
    }
    Err(Failure::Reported(Code::Partial))
}

/// Runs the requests of a multi-request command between a start marker and an end marker, so that
/// `dfs op status` can tell whether the command started and whether it completed. The start marker
/// uses the first id of the pair, which may be generated. The end marker uses the second, which the
/// user gave.
pub async fn with_op_markers(
    cx: &Context,
    client: &Client,
    start_op: &OpFlag,
    given: &OpFlag,
    is_one_tree: bool,
    steps: impl Future<Output = Outcome>,
) -> Outcome {
    // A tree records the start marker of a generated id together with its own.
    if !(is_one_tree && start_op.is_generated) {
        client.ops().begin(&start_op.single()).await?;
    }
    steps.await?;
    record_end(cx, client, given).await;
    Ok(())
}

/// Records the end marker of a multi-request command. A failure is only noted, because the command
/// itself succeeded.
pub async fn record_end(cx: &Context, client: &Client, op: &OpFlag) {
    if let Err(error) = client.ops().end(&op.single()).await {
        cx.note(format_args!(
            "`dfs op status` will not show this command as complete: {error}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(count: usize) -> Items {
        Items {
            count,
            tried: 0,
            failed: 0,
            json: false,
        }
    }

    fn rejected() -> Outcome {
        Err(Failure::Error(Error::new(Code::Exists, "taken").at("/x")))
    }

    #[test]
    fn a_single_items_error_is_the_commands_error() {
        assert_eq!(items(1).record(rejected()).unwrap_err().exit_status(), 4);
    }

    #[test]
    fn one_failure_among_several_items_is_partial() {
        let mut items = items(3);
        assert_eq!(items.record(Ok(1)).unwrap(), Some(1));
        assert_eq!(items.record(rejected()).unwrap(), None);
        assert_eq!(items.record(Ok(2)).unwrap(), Some(2));
        assert_eq!(items.finish().unwrap_err().exit_status(), 10);
    }

    #[test]
    fn an_unavailable_cluster_ends_the_command() {
        let mut items = items(4);
        assert_eq!(items.record(rejected()).unwrap(), None);
        let unresponsive = || -> Outcome { Err(Error::unavailable("no node responds").into()) };
        let failure = items.record(unresponsive()).unwrap_err();
        assert_eq!(failure.exit_status(), 6);
        let Failure::Error(error) = failure else {
            panic!("reported: {failure:?}");
        };
        assert_eq!(error.message, "no node responds; 2 items were not tried");
        // After the last item there is no count to append.
        items.tried = 3;
        let last = Err(Error::unavailable("no node responds").into());
        assert_eq!(items.record(unresponsive()), last);
    }

    #[test]
    fn one_unavailable_shard_among_several_is_partial() {
        let mut items = items(3);
        items.record_unavailable(&Error::unavailable("no quorum").at("/a"));
        assert_eq!(items.record(Ok(1)).unwrap(), Some(1));
        let rest = items.with_untried_count(Error::unavailable("a shard is unavailable"));
        let expected = "a shard is unavailable; 1 item was not tried";
        assert_eq!(rest.message, expected);
        assert_eq!(items.finish().unwrap_err().exit_status(), 10);
    }

    #[test]
    fn the_command_succeeds_if_all_items_do() {
        let mut items = items(2);
        items.record(Ok(())).unwrap();
        items.record(Ok(())).unwrap();
        assert_eq!(items.finish(), Ok(()));
    }

    #[test]
    fn a_closed_pipe_ends_the_command_at_once() {
        let closed: Outcome = Err(Failure::PipeClosed);
        assert_eq!(items(3).record(closed), Err(Failure::PipeClosed));
    }

    #[test]
    fn paths_are_all_checked_before_anything_is_sent() {
        let typed = ["/a".to_string(), "b".to_string()];
        assert_eq!(parse_paths(&typed).unwrap_err().path.as_deref(), Some("b"));
    }
}
