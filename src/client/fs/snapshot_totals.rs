//! Adds up the totals of a directory in a snapshot across junctions. The routes describe only the
//! live tree, so this finds the junctions by listing the directories whose stats count one.

use crate::api::error::invalid_response;
use crate::client::Fs;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind, ReadLevel, RecursiveStats};
use dfs_proto::call::client as call;
use dfs_proto::{DirInfo, EntryInfo};

impl Fs<'_> {
    /// Adds the shards below `top` to its `stats`. Returns a `denied` error for each directory that
    /// keeps one from being counted.
    pub(super) async fn add_snapshot_shards(
        self,
        top: &DfsPath,
        stats: &mut RecursiveStats,
        level: ReadLevel,
    ) -> Result<Vec<Error>> {
        let mut denied = Vec::new();
        let mut pending = vec![(top.clone(), stats.junctions)];
        while let Some((dir, junctions)) = pending.pop() {
            for (path, mut subdir) in self.subdirs_with_junctions(&dir, junctions, level).await? {
                if !subdir.is_readable() {
                    denied.push(Reason::NoReadPermission.at(&path));
                }
                if subdir.is_behind_junction() {
                    add(stats, subdir.stats);
                    // A junction counts as an entry, but not as a directory.
                    stats.dirs += 1;
                }
                // A listing of `.snap` shows the root of each snapshot without its name ranges.
                if subdir.without_ranges().is_some()
                    && let EntryInfo::Dir(complete) = self.stat(&path, level).await?
                {
                    add(stats, complete.stats.zip(subdir.stats, u64::wrapping_sub));
                    subdir = complete;
                }
                pending.push((path, subdir.stats.junctions));
            }
        }
        Ok(denied)
    }

    /// Lists a directory until it has found the subdirectories that are or contain its `junctions`.
    /// If some stay hidden, the result includes the subdirectories that the user may not read.
    async fn subdirs_with_junctions(
        self,
        dir: &DfsPath,
        mut junctions: u64,
        level: ReadLevel,
    ) -> Result<Vec<(DfsPath, DirInfo)>> {
        let mut found = Vec::new();
        let mut unreadable = Vec::new();
        let mut after = None;
        while junctions > 0 {
            let request = |path| call::List {
                path,
                after: after.take(),
                limit: 0,
                attrs: true,
                known: None,
            };
            let page = self.read_path(dir, level, request).await?;
            let page = page.ok_or_else(|| invalid_response("a listing").at(dir))?;
            after = page.last_name().filter(|_| page.more).cloned();
            let mut subdirs = Vec::new();
            let mut bare = Vec::new();
            for (name, info) in page.entries {
                match info {
                    EntryInfo::Dir(info) => subdirs.push((dir.join(&name)?, info)),
                    _ if info.kind() == Kind::Dir => bare.push(dir.join(&name)?),
                    _ => {}
                }
            }
            let infos = self.stat_many(&bare, level).await?;
            for (path, info) in bare.into_iter().zip(infos) {
                if let EntryInfo::Dir(info) = info? {
                    subdirs.push((path, info));
                }
            }
            for (path, info) in subdirs {
                let counted = if info.is_behind_junction() {
                    1
                } else {
                    info.stats.junctions
                };
                junctions = junctions.saturating_sub(counted);
                if counted > 0 {
                    found.push((path, info));
                } else if !info.is_readable() {
                    unreadable.push((path, info));
                }
            }
            if after.is_none() {
                break;
            }
        }
        if junctions > 0 {
            found.extend(unreadable);
        }
        Ok(found)
    }
}

/// Adds the totals of another shard.
pub(super) fn add(stats: &mut RecursiveStats, more: RecursiveStats) {
    *stats = RecursiveStats {
        bytes: stats.bytes.saturating_add(more.bytes),
        ..stats.zip(more, u64::wrapping_add)
    };
}
