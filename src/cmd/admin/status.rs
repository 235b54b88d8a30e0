//! `dfs status`: prints the cluster overview as one screen of text or as JSON.

mod workers;

use crate::output::error::Outcome;
use crate::output::status::render_status;
use crate::support::context::Context;
use dfs_json::StatusJson;
use serde::Serialize;

const EXAMPLES: &str = "\
# Show the health of the cluster
dfs status

# Get it in a script: green, yellow or red
dfs status --json | jq -r .health

# List the background workers of the node that responds
dfs status --workers";

/// Show the health of the cluster, its nodes and its shards
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also list the background workers of the node that responds
    #[arg(long)]
    workers: bool,
}

#[derive(Serialize)]
struct StatusWithWorkers<'a> {
    #[serde(flatten)]
    status: StatusJson<'a>,
    /// Present only with `--workers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    workers: Option<Vec<workers::Worker>>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let overview = client.overview().await?;
    let workers = match args.workers {
        true => Some(workers::parse(&client.metrics().await?)),
        false => None,
    };
    if cx.json() {
        let status = StatusJson::new(&overview);
        return cx.out.json(&StatusWithWorkers { status, workers });
    }
    let mut text = render_status(&overview);
    if let Some(workers) = workers {
        text = format!("{text}\n{}", workers::render(&workers));
    }
    cx.out.write(|out| out.write_all(text.as_bytes()))
}

#[cfg(test)]
mod tests;
