//! `dfs op`: looks up the result of a request whose response was lost.

use crate::output::error::Outcome;
use crate::support::context::Context;
use clap::Subcommand;
use dfs_client::OpState;
use dfs_core::error::{Code, Error};
use dfs_json::{OpResultJson, OpStatusJson};
use dfs_proto::OpOutput;

const EXAMPLES: &str = "\
# Give an upload an id, and look it up if the response was lost
dfs put --op-id nightly-42 db.dump /backups/
dfs op status nightly-42";

/// Look up operations by their id
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: OpVerb,
}

#[derive(Subcommand)]
enum OpVerb {
    /// Check whether an operation with an unknown outcome was applied
    ///
    /// Exit status 0: the operation was executed, and its result is printed. Exit status 3: the id
    /// is unknown. The request never arrived, is more than an hour old, or its record was evicted
    /// early by a very large number of later requests. Check the path itself before you retry with
    /// a different id.
    ///
    /// Some commands take several requests: recursive ones, put and cp of several files, and
    /// commands with more than 512 paths. For these, exit status 0 means that the command completed
    /// without a failure. Exit status 10 means only that it started: it is still running, was
    /// interrupted, or partly failed. Run it again with the same --op-id to resume; completed work
    /// is not repeated. You can look up its items as ID.0, ID.1, …, and each request by the op_id
    /// that --json or -v prints.
    #[command(after_help = EXAMPLES)]
    Status {
        /// The id that was passed to --op-id or printed by -v
        #[arg(value_name = "ID")]
        id: String,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let OpVerb::Status { id } = args.verb;
    let outcomes = match cx.connect().await?.ops().status(&id).await? {
        OpState::Applied(outcomes) => outcomes,
        OpState::Started => return report_incomplete(&id, cx),
        OpState::Unknown => {
            let why =
                "unknown operation id (the request never arrived, or is more than an hour old)";
            return Err(Error::not_found(why)
                .at(&id)
                .hint("check the path itself, then retry")
                .into());
        }
    };
    if cx.json() {
        let outcomes = outcomes.iter().map(OpResultJson::new).collect();
        return cx.out.json(&OpStatusJson {
            op_id: &id,
            state: "applied",
            outcomes,
        });
    }
    if outcomes.is_empty() {
        return cx.out.line("done: all requests");
    }
    for outcome in &outcomes {
        match outcome {
            Ok(OpOutput { etag, .. }) if etag.version.0 > 0 => {
                let version = etag.version;
                cx.out
                    .line(format_args!("done: version {version}, ETag {etag}"))?;
            }
            Ok(_) => cx.out.line("done")?,
            Err(rejection) => {
                let error = Error::from(rejection.reason);
                cx.out.line(format_args!("rejected: {error}"))?;
            }
        }
    }
    Ok(())
}

/// Reports a multi-request command that started and is not known to have completed.
fn report_incomplete(id: &str, cx: &Context) -> Outcome {
    let document = OpStatusJson {
        op_id: id,
        state: "begun",
        outcomes: Vec::new(),
    };
    cx.show(&document, "started")?;
    let why = "the command started and is not known to have completed (it is still running, was \
         interrupted, or partly failed)";
    let hint =
        format!("run the same command with --op-id {id} again: completed work is not repeated");
    Err(Error::new(Code::Partial, why).at(id).hint(hint).into())
}
