//! `dfs node ok-to-stop`, and the impact that the other verbs show before they change a node.

use crate::admin::node_names::resolve_all;
use crate::output::error::{Failure, Outcome};
use crate::output::impact::render_impact;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::error::Code;
use dfs_json::admin::{ImpactJson, OkToStopJson};
use dfs_proto::{NodeChange, NodeSelection};

#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub struct StopArgs {
    /// Ids or names of the nodes, as shown by `dfs node ls`
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// All nodes of this zone
    #[arg(long, value_name = "Z")]
    zone: Option<String>,
    /// All nodes of this rack; with --zone, only those in that zone
    #[arg(long, value_name = "R")]
    rack: Option<String>,
}

/// Prints whether nodes can stop, and fails with `unavailable` if not.
pub async fn ok_to_stop(args: StopArgs, client: &Client, cx: &Context) -> Outcome {
    let selection = NodeSelection {
        nodes: resolve_all(client, &args.nodes).await?,
        zone: args.zone,
        rack: args.rack,
    };
    let change = NodeChange::Stop(selection);
    let impact = &client.admin().call(admin::Impact(change)).await?;
    let ok_to_stop = impact.risk.reasons.is_empty();
    if cx.json() {
        cx.out.json(&OkToStopJson {
            ok_to_stop,
            impact: ImpactJson::new(impact),
        })?;
    } else {
        let ids: Vec<String> = impact.nodes.iter().map(ToString::to_string).collect();
        let nodes = if ids.len() == 1 { "node" } else { "nodes" };
        let verdict = if ok_to_stop { "ok" } else { "not ok" };
        cx.out
            .line(format_args!("{verdict} to stop {nodes} {}", ids.join(", ")))?;
        let details = render_impact(impact, "moves after `offline_after`");
        cx.out.text(details)?;
    }
    if ok_to_stop {
        Ok(())
    } else {
        Err(Failure::Reported(Code::Unavailable))
    }
}
