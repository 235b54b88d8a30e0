//! `dfs shard`: lists, splits and merges shards, and moves their replicas and leadership.

use crate::admin::node::show_done;
use crate::admin::node_names::{resolve, resolve_all};
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::status::shard_label;
use crate::output::table::Table;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use dfs_client::{Client, admin};
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MERGED_ENTRIES_MAX;
use dfs_core::types::{DfsPath, GroupId, Name, NameRange, NodeId, RouteKey, ShardMap};
use dfs_json::admin::{ListedShardJson, SplitJson};
use dfs_json::name_range::{dir_of, names_of};
use dfs_proto::GroupInfo;
use std::time::Duration;

/// Interval between checks of whether a replica move has completed.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(300);

const LS_EXAMPLES: &str = "\
# List the shards with their ids and leaders
dfs shard ls";

const SPLIT_EXAMPLES: &str = "\
# Give a busy directory its own shard
dfs shard split /photos
# Give the names of /logs from 2025 on a shard of their own
dfs shard split /logs --at 2025";

const MERGE_EXAMPLES: &str = "\
# Merge the shard at /photos back into its parent
dfs shard merge /photos
# Remove the empty range of /logs that starts at 2025
dfs shard merge /logs --at 2025
# Merge that range although it has entries
dfs shard merge /logs --at 2025 --with-entries";

const TRANSFER_EXAMPLES: &str = "\
# Make node 3 the leader of shard 2
dfs shard transfer 2 --to 3";

const MOVE_EXAMPLES: &str = "\
# Move two replicas of shard 2 to nodes 4 and 5
dfs shard move 2 --to 4,5";

const RESOLVE_EXAMPLES: &str = "\
# Rebuild the replicas of shard 2 that differ from the one on node 3
dfs shard resolve 2 --keep 3";

/// List, split, merge and move metadata shards
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the shards with their root directory, leader and size
    #[command(after_help = LS_EXAMPLES)]
    Ls,
    /// Make a directory and its contents a separate shard; no data is copied
    #[command(after_help = SPLIT_EXAMPLES)]
    Split {
        /// Directory that becomes the root of the new shard
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
        /// Also split off the names from NAME to the end of their range; PATH may be a shard already
        #[arg(long, value_name = "NAME")]
        at: Option<String>,
    },
    /// Merge a shard back into its parent shard
    ///
    /// The shard must have at most 100,000 entries, no child shards and no uploads in progress. All
    /// of its metadata is rewritten, and requests to it wait meanwhile, for a few seconds at most.
    /// A shard that more than 100,000 commands and clients have used within an hour can be merged
    /// only after two hours.
    #[command(after_help = MERGE_EXAMPLES)]
    Merge {
        /// Root directory of the shard
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
        /// Merge the name range that has NAME; it must be empty unless --with-entries is given, and
        /// be in no snapshot
        #[arg(long, value_name = "NAME")]
        at: Option<String>,
        /// Also merge a name range that has entries, under the limits for a shard
        #[arg(long, requires = "at")]
        with_entries: bool,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
    /// Transfer the leadership of a shard to another of its replicas
    #[command(after_help = TRANSFER_EXAMPLES)]
    Transfer {
        /// Shard id, as shown by `dfs shard ls`
        shard: u64,
        /// Id or name of the node that becomes the leader
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Move replicas of a shard to other nodes; each new replica replaces an existing one
    ///
    /// Returns when the move is complete. If you interrupt the command, the move is either
    /// abandoned or completes on its own. The shard stays intact and available throughout. The
    /// balancer may move the replicas again later.
    #[command(after_help = MOVE_EXAMPLES)]
    #[command(override_usage = "dfs shard move [OPTIONS] <SHARD> --to <NODE>...")]
    Move {
        /// Shard id, as shown by `dfs shard ls`
        shard: u64,
        /// Ids or names of the destination nodes, of which those that have a replica keep it
        #[arg(long, value_name = "NODE", required = true, num_args = 1.., value_delimiter = ',')]
        to: Vec<String>,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
    /// Choose the right replica of a shard whose replicas differ without a majority
    ///
    /// Each replica that differs from it is stopped, saved in `set-aside/` if there is space, and
    /// rebuilt. That happens to one at each comparison; `dfs fsck` starts the next at once.
    #[command(after_help = RESOLVE_EXAMPLES)]
    Resolve {
        /// Shard id, as shown by `dfs status`; 0 is the root group
        shard: u64,
        /// Id or name of the node whose replica is right
        #[arg(long, value_name = "NODE")]
        keep: String,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let done = match args.verb {
        Verb::Ls => return show(cx, &client.admin().shards().await?),
        Verb::Split { path, at } => {
            let path = DfsPath::parse(&path)?;
            let shard = match at.as_deref().map(Name::parse).transpose()? {
                Some(at) => {
                    client
                        .admin()
                        .call(admin::SplitRange {
                            path: path.clone(),
                            at,
                        })
                        .await?
                }
                None => client.admin().call(admin::SplitShard(path.clone())).await?,
            };
            if cx.json() {
                return cx.out.json(&SplitJson { path: &path, shard });
            }
            match at {
                Some(at) => format!("the names of {path} from {at} on are now shard {shard}"),
                None => format!("{path} is now shard {shard}"),
            }
        }
        Verb::Merge {
            path,
            at: Some(at),
            with_entries,
            confirm,
        } => {
            let path = DfsPath::parse(&path)?;
            let at = Name::parse(&at)?;
            if confirm.shows_action() {
                let shards = client.admin().shards().await?;
                let action = describe_range_merge(&shards, &path, &at, with_entries)?;
                if !confirm.allow(cx, &action).await? {
                    return Ok(());
                }
            }
            let request = admin::MergeRange {
                path,
                at,
                require_empty: !with_entries,
            };
            client.admin().call(request).await?
        }
        Verb::Merge { path, confirm, .. } => {
            let path = DfsPath::parse(&path)?;
            if confirm.shows_action() {
                let action = describe_merge(&client.admin().shards().await?, &path)?;
                if !confirm.allow(cx, &action).await? {
                    return Ok(());
                }
            }
            client.admin().call(admin::MergeShard(path)).await?
        }
        Verb::Transfer { shard, to } => {
            let request = admin::TransferShard {
                shard: GroupId(shard),
                to: resolve(&client, to).await?,
            };
            client.admin().call(request).await?
        }
        Verb::Resolve {
            shard,
            keep,
            confirm,
        } => {
            let shard = GroupId(shard);
            let keep = resolve(&client, keep).await?;
            let action = format!(
                "rebuild the replicas of shard {shard} that differ from the one on node {keep}"
            );
            if !confirm.allow(cx, &action).await? {
                return Ok(());
            }
            client
                .admin()
                .call(admin::ResolveShard { shard, keep })
                .await?
        }
        Verb::Move { shard, to, confirm } => {
            let shard = GroupId(shard);
            let mut to = resolve_all(&client, &to).await?;
            to.sort_unstable();
            to.dedup();
            if confirm.shows_action() {
                let action = describe_move(&client, shard, &to).await?;
                if !confirm.allow(cx, &action).await? {
                    return Ok(());
                }
            }
            return move_replicas(cx, &client, shard, to).await;
        }
    };
    show_done(cx, &done)
}

/// Describes a merge. The checks repeat those of the cluster that need no change.
fn describe_merge(shards: &[GroupInfo], path: &DfsPath) -> Result<String> {
    let found = shards.iter().find(|shard| shard.prefix == path.as_str());
    let Some(shard) = found.filter(|_| !path.is_root()) else {
        let error = Error::not_found("not the root of a child shard").at(path);
        return Err(error.hint("`dfs shard ls` lists the shards"));
    };
    let below = format!("{path}/");
    let why = if let Some(child) = shards.iter().find(|it| it.prefix.starts_with(&below)) {
        format!(
            "the shard has a child shard at {}",
            NameRange::describe_prefix(&child.prefix)
        )
    } else if shard.entries > MERGED_ENTRIES_MAX {
        format!("the shard has more than {MERGED_ENTRIES_MAX} entries")
    } else {
        let id = shard.group;
        let entries = Count(shard.entries, "entry", "entries");
        return Ok(format!(
            "merge shard {id} ({path}) into its parent, and rewrite its {entries} while requests \
             to it wait"
        ));
    };
    Err(Error::new(Code::Conflict, why).at(path))
}

/// Like [`describe_merge`], for the range of a directory that has a name.
fn describe_range_merge(
    shards: &[GroupInfo],
    dir: &DfsPath,
    at: &Name,
    with_entries: bool,
) -> Result<String> {
    let map = ShardMap::from_iter(shards.iter().map(|it| &it.prefix).zip(0_usize..));
    let owner = map
        .get(RouteKey::position(dir, at.as_bytes()))
        .map(|index| &shards[index]);
    match owner.filter(|it| it.prefix != dir.as_str() && dir_of(&it.prefix) == dir.as_str()) {
        None => Err(Error::not_found(format!("the name {at} is in no name range of it")).at(dir)),
        Some(range) if range.entries > 0 && !with_entries => {
            let error = Error::new(Code::NotEmpty, format!("the range at {at} is not empty"));
            Err(error
                .at(dir)
                .hint("add --with-entries to copy them into the parent shard"))
        }
        Some(range) => Ok(format!(
            "merge shard {} ({dir} at {at}) with its {} into its parent, unless it has locks or snapshots",
            range.group,
            Count(range.entries, "entry", "entries")
        )),
    }
}

/// Describes a move. The shard's leader checks the failure domains only when it starts.
async fn describe_move(client: &Client, id: GroupId, to: &[NodeId]) -> Outcome<String> {
    let shards = client.admin().shards().await?;
    let Some(shard) = shards.iter().find(|shard| shard.group == id) else {
        let error = Error::not_found(format!("there is no shard {id}"));
        return Err(error.hint("`dfs shard ls` lists them").into());
    };
    let members = client.admin().call(admin::Nodes).await?;
    let mut new = to.to_vec();
    new.retain(|node| !shard.replicas.contains(node));
    let to = if new.is_empty() { to } else { &new };
    for node in to {
        let member = members.iter().find(|member| member.node == *node);
        let (code, why) = match member.map(|member| member.state.as_str()) {
            _ if shard.replicas.contains(node) => (
                Code::Exists,
                format!("node {node} already has a replica of shard {id}"),
            ),
            Some("online") => continue,
            None | Some("removed") => (Code::NotFound, format!("there is no node {node}")),
            Some(state) => (Code::Conflict, format!("node {node} is {state}")),
        };
        return Err(Error::new(code, why).hint("name another node").into());
    }
    let nodes: Vec<String> = to.iter().map(|node| format!("node {node}")).collect();
    Ok(format!(
        "copy shard {id} ({}) with its {} to {}, and drop {} elsewhere",
        NameRange::describe_prefix(&shard.prefix),
        Count(shard.entries, "entry", "entries"),
        nodes.join(" and "),
        Count(to.len() as u64, "replica", "replicas"),
    ))
}

/// Starts a replica move and polls until it completes.
async fn move_replicas(cx: &Context, client: &Client, shard: GroupId, to: Vec<NodeId>) -> Outcome {
    let mut request = admin::MoveShard {
        shard,
        to,
        first: true,
    };
    loop {
        if let Some(done) = client.admin().call(request.clone()).await? {
            return show_done(cx, &done);
        }
        tokio::time::sleep(MOVE_POLL_INTERVAL).await;
        request.first = false;
    }
}

fn show(cx: &Context, groups: &[GroupInfo]) -> Outcome {
    let mut shards = Vec::from_iter(groups.iter().zip(names_of(groups)));
    shards.retain(|(group, _)| group.group != GroupId::ROOT);
    shards.sort_by_cached_key(|(group, names)| {
        (dir_of(&group.prefix), names.clone().map(|it| it.start))
    });
    if cx.json() {
        let rows = shards
            .iter()
            .map(|(group, names)| ListedShardJson(group, names));
        return cx.out.json(&Vec::from_iter(rows));
    }
    let mut table = Table::new(&[
        "SHARD", "PREFIX", "LEADER", "REPLICAS", "ENTRIES", "BYTES", "OPS/S",
    ]);
    for (shard, names) in shards {
        let replicas: Vec<String> = shard.replicas.iter().map(ToString::to_string).collect();
        table.row(vec![
            shard.group.to_string(),
            shard_label(shard, names),
            shard.leader.map_or("none".into(), |node| node.to_string()),
            replicas.join(","),
            shard.entries.to_string(),
            human_size(shard.bytes),
            shard.rate.to_string(),
        ]);
    }
    cx.out.text(table)
}
