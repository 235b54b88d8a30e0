//! `dfs group`: adds, lists and removes groups of users.

use crate::admin::node::show_done;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::error::{Code, Error};
use dfs_core::types::Gid;
use dfs_json::admin::GroupJson;
use dfs_proto::GroupMembers;

const CREATE_EXAMPLES: &str = "\
# Add the group dev, and make ann a member
dfs group create dev
dfs user set ann --add-group dev";

const LS_EXAMPLES: &str = "\
# List the groups and their members
dfs group ls";

const RM_EXAMPLES: &str = "\
# Remove the group dev
dfs group rm dev";

/// Create, list or remove groups of users
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Create a group without members
    #[command(after_help = CREATE_EXAMPLES, alias = "add")]
    Create {
        /// Name of the group
        name: String,
        /// Numeric group id below 1073741824. The group gets all files that have it (default: one
        /// that no group has ever had)
        #[arg(long, value_name = "N")]
        gid: Option<u32>,
    },
    /// List the groups and their members
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Remove a group that is no user's primary group
    ///
    /// Its members leave it, and its files keep the numeric id. A new group of the same name gets
    /// another id.
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Name of the group
        name: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    match args.verb {
        Verb::Create { name, gid } => add(&client, name, gid.map(Gid), cx).await,
        Verb::Ls => list(client.admin().call(admin::Groups).await?, cx),
        Verb::Rm { name, confirm } => remove(&client, &name, &confirm, cx).await,
    }
}

async fn add(client: &Client, name: String, gid: Option<Gid>, cx: &Context) -> Outcome {
    let request = admin::AddGroup {
        name: name.clone(),
        gid,
    };
    let gid = client.admin().call(request).await?;
    let members = None;
    let line = format!("group {name} has gid {gid}");
    cx.show(&GroupJson { name, gid, members }, line)
}

fn list(groups: Vec<GroupMembers>, cx: &Context) -> Outcome {
    let rows = groups.into_iter().map(GroupJson::from);
    if cx.json() {
        return cx.out.json(&rows.collect::<Vec<_>>());
    }
    let mut table = Table::new(&["GROUP", "GID", "MEMBERS"]);
    for GroupJson { name, gid, members } in rows {
        let members = members.unwrap_or_default().join(",");
        table.row(vec![name, gid.to_string(), members]);
    }
    cx.out.text(table)
}

async fn remove(client: &Client, name: &str, confirm: &ConfirmFlags, cx: &Context) -> Outcome {
    // These checks repeat the cluster's, so that a dry run fails as the removal would.
    if !client.who_am_i().admin {
        let error = Error::new(Code::Denied, "only an administrator may remove a group");
        return Err(error.hint("use an administrator's identity").into());
    }
    let group = client.admin().group(name).await?;
    if let Some(user) = group.primary.first() {
        let why = format!("{name} is the primary group of {user}");
        let hint = format!("give the user another with `dfs user set {user} --group GROUP`");
        return Err(Error::new(Code::Conflict, why).hint(hint).into());
    }
    let members = Count(group.supplementary.len() as u64, "member", "members");
    let action = format!("remove group {name}, which has {members}");
    if !confirm.allow(cx, &action).await? {
        return Ok(());
    }
    client.admin().call(admin::RemoveGroup(group.gid)).await?;
    show_done(cx, &format!("removed group {name}"))
}
