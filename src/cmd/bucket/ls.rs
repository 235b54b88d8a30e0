//! `dfs bucket ls`: lists the buckets.

use crate::bucket::show::render_buckets;
use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_gateway_server::bucket::check_name;
use dfs_json::BucketsJson;

const EXAMPLES: &str = "\
# Show the size of each bucket, and whether it is public
dfs bucket ls";

/// List the buckets that you may read
///
/// OBJECTS and SIZE count the current objects. PUBLIC says whether the bucket's policy or ACL admits
/// everyone; `dfs access --public /s3` also finds single public objects.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {}

pub async fn run(cx: &Context) -> Outcome {
    let directory = cx.config.server.gateway.buckets();
    let client = cx.connect().await?;
    let is_valid = |name: &str| check_name(name).is_ok();
    let mut all = BucketsJson::read(&client, &directory, None, is_valid).await?;
    while all.next.is_some() {
        let page = BucketsJson::read(&client, &directory, all.next, is_valid).await?;
        all.buckets.extend(page.buckets);
        all.next = page.next;
    }
    if cx.json() {
        return cx.out.json(&all);
    }
    cx.out.text(render_buckets(&all.buckets))
}
