//! `dfs recover`: makes the survivors of a lost quorum a working cluster.

use crate::admin::node_names::resolve_all;
use crate::output::error::{Outcome, print_note};
use crate::output::text::Escaped;
use crate::support::confirm::ask;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::error::Error;
use dfs_core::types::{GroupId, NameRange};
use dfs_json::admin::RecoveryJson;
use dfs_proto::{RecoveredGroup, RecoveryOutcome, RecoveryRequest};
use std::io::IsTerminal;

const EXAMPLES: &str = "\
# Nodes 2 and 3 are gone for good: see what may be lost, then recover
dfs recover --lost 2,3 -n
dfs recover --lost 2,3

# No node is lost, but a group's log is corrupt on all its replicas
dfs recover --corrupt-logs

# After checking the files, let the cluster delete unused chunks again
dfs fsck
dfs recover --finish";

/// Recover the cluster after a majority is lost for good
///
/// Each group without a majority continues from its newest surviving replica. Acknowledged changes
/// that only the lost nodes had are lost, and a shard without a surviving replica restarts empty.
/// The lost nodes must be off, and are never admitted again. All other nodes must be running. If
/// the lost nodes can be brought back, do that instead: it loses nothing.
///
/// An interrupted recovery continues when the command is repeated. No chunk is deleted until you
/// end the recovery with --finish.
#[derive(clap::Args)]
#[command(
    after_help = EXAMPLES,
    group = clap::ArgGroup::new("what").required(true).args(["lost", "corrupt_logs", "finish"])
)]
pub struct Args {
    /// Ids or names of the nodes that are gone for good, as shown by `dfs status`
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    lost: Vec<String>,
    /// No node is lost: open the groups that corrupt logs keep closed, without the changes from the
    /// corruption on
    #[arg(long)]
    corrupt_logs: bool,
    /// End the open recovery, so that chunks which no file uses are deleted again
    #[arg(long, conflicts_with = "dry_run")]
    finish: bool,
    /// Show what would be done and what may be lost, and change nothing
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Confirm that the lost nodes are off and that the loss is accepted, without being asked
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let lost = resolve_all(&client, &args.lost).await?;
    let start = |dry_run| RecoveryRequest::Start {
        lost: lost.clone(),
        dry_run,
    };
    if !args.finish && !args.dry_run && !args.yes {
        let planned = client.admin().call(admin::Recover(start(true))).await?;
        if !planned.groups.is_empty() {
            confirm(cx, &planned).await?;
        }
    }
    let request = if args.finish {
        RecoveryRequest::Finish
    } else {
        start(args.dry_run)
    };
    let outcome = client.admin().call(admin::Recover(request)).await?;
    if cx.json() {
        return cx.out.json(&RecoveryJson(&outcome, &args.dry_run));
    }
    for line in details(&outcome) {
        cx.out.line(Escaped::always(&line))?;
    }
    if args.finish {
        return Ok(());
    }
    cx.out.line(match (args.dry_run, outcome.is_open) {
        (true, _) if outcome.groups.is_empty() => "dry run: every group has a majority",
        (true, _) => "dry run: nothing was changed",
        (_, false) => "the cluster was already recovered without these nodes",
        (_, true) => {
            "the cluster is recovered; check the files with `dfs fsck`, add nodes, and then run \
             `dfs recover --finish`"
        }
    })
}

/// Shows the plan on the terminal, and waits for the operator's consent.
async fn confirm(cx: &Context, planned: &RecoveryOutcome) -> Outcome {
    if !std::io::stdin().is_terminal() {
        let error = Error::usage("a recovery may lose changes, and must be confirmed");
        let hint = "see what may be lost with -n, and confirm with --yes";
        return Err(error.hint(hint).into());
    }
    details(planned).into_iter().for_each(print_note);
    let question = "type `yes` if the lost nodes are off and you accept this loss:";
    ask(cx, question).await
}

fn details(outcome: &RecoveryOutcome) -> Vec<String> {
    let groups = outcome.groups.iter().map(describe);
    groups.chain(outcome.notes.iter().cloned()).collect()
}

fn describe(it: &RecoveredGroup) -> String {
    let name = match it.group {
        GroupId::ROOT => "the root group".to_owned(),
        shard if it.prefix.starts_with('/') => {
            format!("shard {shard} ({})", NameRange::describe_prefix(&it.prefix))
        }
        shard => format!("shard {shard} {}", it.prefix),
    };
    match it.survivor {
        Some((node, last)) => format!(
            "{name}: continues from node {node} at log entry {last}; any later changes are lost"
        ),
        None if it.group == GroupId::ROOT => {
            format!("{name}: has no surviving replica, and is rebuilt from what the nodes cache")
        }
        None => format!("{name}: has no surviving replica, and restarts empty; its files are lost"),
    }
}
