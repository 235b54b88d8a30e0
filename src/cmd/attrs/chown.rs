//! `dfs chown`: sets the owner, the group or both of each path.

use crate::args::globals::OpFlag;
use crate::args::owner::Owner;
use crate::args::paths;
use crate::attrs::set_attrs::{set_all, set_each};
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::expand::expand_targets;
use crate::support::operands::items::parse_paths;
use dfs_json::values::{group_id, user_id};
use dfs_proto::AttrChanges;

const EXAMPLES: &str = "\
# Change the owner and the group
dfs chown ann:staff /docs/report.pdf

# Change only the group, of two directories
dfs chown :staff /docs /photos

# Give a tree to a numeric user and group, which need no names
dfs chown -R 1000:1000 /photos";

/// Change the owner and group of files and directories
///
/// Only an administrator may give files to another user. An owner may choose among the groups that
/// `dfs whoami` shows. A file loses its set-id bits. Symbolic links are never followed: the link
/// itself is changed.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also change everything below each directory
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    op: OpFlag,
    /// New owner: USER, USER:GROUP or :GROUP, each a name or a number
    #[arg(value_name = "USER[:GROUP]", value_parser = Owner::parse)]
    owner: Owner,
    /// Remote files, directories or quoted patterns
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let names = client.fs().all_account_names().await?;
    let Owner { user, group } = args.owner;
    let attrs = AttrChanges {
        uid: user.map(|user| user_id(&names, &user)).transpose()?,
        gid: group.map(|group| group_id(&names, &group)).transpose()?,
        ..AttrChanges::default()
    };
    let paths = expand_targets(cx, &client, &paths, &args.op.single()).await?;
    let sender = Sender::new(cx, &client, &args.op);
    if args.recursive {
        set_each(sender, &client, paths, true, |_| Some(attrs.clone())).await
    } else {
        set_all(sender, paths, &attrs).await
    }
}
