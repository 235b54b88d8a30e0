//! `dfs credentials`: prints temporary credentials for S3.

use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_json::admin::CredentialsJson;
use dfs_json::values::parse_ms;
use dfs_proto::sign_in::NewSession;

const EXAMPLES: &str = "\
# Print credentials that last for two hours
dfs credentials --ttl 2h";

/// Print temporary S3 credentials that stand for your identity
///
/// The output is always the JSON that AWS's tools expect from `credential_process = dfs credentials` in
/// ~/.aws/config. The credentials end with the identity.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// How long they work: from 15m to the setting session_max (default: 1h)
    #[arg(long, value_name = "DUR", value_parser = parse_ms)]
    ttl: Option<u64>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let new = NewSession {
        duration_ms: args.ttl,
        policy: None,
    };
    let client = cx.connect().await?;
    let session = client.admin().call(admin::CreateSession(new)).await?;
    cx.out.json(&CredentialsJson(&session))
}
