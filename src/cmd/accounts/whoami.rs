//! `dfs whoami`: shows the user that the cluster takes the caller for.

use crate::accounts::user::limits_text;
use crate::output::error::{Outcome, print_note};
use crate::support::context::Context;
use crate::support::home;
use dfs_client::admin;
use dfs_json::admin::WhoAmIJson;

const EXAMPLES: &str = "\
# Show your user, groups, home directory and rate limits
dfs whoami";

/// Show your user, groups and home directory
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {}

pub async fn run(_: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let me = client.admin().call(admin::WhoAmI).await?;
    // The identity matters most when something is wrong, so an unavailable shard is no failure.
    let found = client.fs().home(&me.user, me.uid).await;
    if let Err(error) = &found {
        print_note(format_args!(
            "cannot look for your home directory ({})",
            error.message
        ));
    }
    let home = found.clone().unwrap_or_default();
    let cluster = client.who_am_i().cluster;
    if cx.json() {
        return cx.out.json(&WhoAmIJson(&me, &home, &cluster));
    }
    let [requests, bytes] = limits_text(me.limits);
    let groups = [std::slice::from_ref(&me.group), &me.groups].concat();
    for (name, value) in [
        ("user", format!("{} (uid {})", me.user, me.uid)),
        ("groups", format!("{} (gid {})", groups.join(","), me.gid)),
        ("admin", if me.admin { "yes" } else { "no" }.into()),
        ("home", home.map_or("-".into(), String::from)),
        ("requests/s", requests),
        ("bytes/s", bytes),
        ("cluster", cluster.to_string()),
        (
            "identity",
            me.identity.map_or("-".into(), |it| it.to_string()),
        ),
    ] {
        cx.out.line(format_args!("{name:<10}  {value}"))?;
    }
    cx.out.flush()?;
    if found == Ok(None) && !me.admin && !cx.quiet() {
        print_note(home::advice(&me.user, None));
    }
    Ok(())
}
