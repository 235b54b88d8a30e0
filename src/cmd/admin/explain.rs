//! `dfs explain`: shows the shard, the leader and the chunk locations of a path.

use crate::admin::ring::show_chunk_locations;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::admin;
use dfs_core::error::Error;
use dfs_core::types::{DfsPath, NameRange, ReadLevel, ShardMap};
use dfs_json::admin::ExplainJson;
use dfs_proto::{ChunkLocation, EntryInfo, GroupInfo};

const EXAMPLES: &str = "\
# Show the shard, its leader and the chunk locations of a file
dfs explain /backups/db.dump";

/// Show where a path is stored
///
/// Prints its shard, the shard's leader and replicas, and the nodes that hold its chunks.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Remote file or directory
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let info = client.fs().stat(&path, ReadLevel::Linearizable).await?;
    let groups = client.admin().shards().await?;
    let shard = shard_of(&groups, &path).ok_or_else(|| {
        Error::unavailable("the shard of this path is not known yet")
            .at(&path)
            .hint("the shard was split off a moment ago; try again")
    })?;
    let mut chunks = Vec::new();
    let mut ring_epochs = Vec::new();
    if matches!(info, EntryInfo::File(_)) {
        chunks = client.admin().locate_chunks(&path).await?;
    }
    if !chunks.is_empty() {
        ring_epochs = client.admin().call(admin::Ring).await?.epochs;
    }
    show(cx, &path, shard, ring_epochs, &chunks)
}

/// Returns the shard with the longest prefix of `path`.
fn shard_of<'a>(groups: &'a [GroupInfo], path: &DfsPath) -> Option<&'a GroupInfo> {
    let shards = ShardMap::from_iter(groups.iter().map(|it| &it.prefix).zip(0_usize..));
    groups.get(shards.get(path.into())?)
}

fn show(
    cx: &Context,
    path: &DfsPath,
    shard: &GroupInfo,
    ring_epochs: Vec<u64>,
    chunks: &[ChunkLocation],
) -> Outcome {
    if cx.json() {
        return cx.out.json(&ExplainJson(path, shard, &ring_epochs, chunks));
    }
    let leader = shard
        .leader
        .map_or("none".into(), |node| format!("node {node}"));
    let prefix = NameRange::describe_prefix(&shard.prefix);
    let replicas: Vec<String> = shard.replicas.iter().map(ToString::to_string).collect();
    cx.out.line(format_args!(
        "   shard: {}, rooted at {}",
        shard.group,
        Escaped::always(&prefix)
    ))?;
    cx.out
        .line(format_args!("  leader: {leader} (term {})", shard.term))?;
    cx.out
        .line(format_args!("replicas: on nodes {}", replicas.join(", ")))?;
    if chunks.is_empty() {
        return cx.out.line("  chunks: none");
    }
    let epochs: Vec<String> = ring_epochs.iter().map(u64::to_string).collect();
    cx.out
        .line(format_args!("    ring: epoch {}", epochs.join(", ")))?;
    show_chunk_locations(cx, chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::GroupId;

    #[test]
    fn the_shard_with_the_longest_prefix_owns_the_path() {
        let group = |number: u64, prefix: &str| GroupInfo {
            group: GroupId(number),
            prefix: prefix.into(),
            leader: None,
            replicas: Vec::new(),
            term: 0,
            applied: 0,
            entries: 0,
            bytes: 0,
            deletions: 0,
            rate: 0,
        };
        let groups = [
            group(0, "(root group)"),
            group(1, "/"),
            group(2, "/a"),
            group(3, "/a/b"),
            group(4, "(new shard)"),
        ];
        let shard = |path| {
            let path = DfsPath::parse(path).unwrap();
            shard_of(&groups, &path).unwrap().group.0
        };
        assert_eq!(
            ["/", "/a", "/a/b/c", "/a/bc", "/x"].map(shard),
            [1, 2, 3, 2, 1]
        );
    }
}
