//! `--at`: replaces live paths by those in the snapshots of some time, and names the snapshots.

use crate::output::error::{Outcome, print_note};
use crate::support::context::Context;
use dfs_client::{Client, PARTIAL_SUFFIX};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Name, SnapshotOrigin, WallTime};
use dfs_json::values::parse_past_time;
use dfs_json::{ChosenSnapshotJson, Time};
use std::collections::BTreeMap;

/// `--at` of a command that reads paths.
#[derive(clap::Args)]
pub struct AtFlag {
    /// Read the newest snapshot that is not later than this time, such as 2027-01-31T12:00:00Z, or 2h
    /// for two hours ago
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
}

/// The snapshots that `--at` has chosen. Without that flag, its methods change nothing.
pub struct Past {
    time: Option<WallTime>,
    /// The time of each, by its root.
    snapshots: BTreeMap<DfsPath, WallTime>,
}

impl AtFlag {
    /// Parses the time.
    pub fn parse(&self, cx: &Context) -> Result<Past> {
        let parse = |text| parse_past_time(text, cx.env.clock.wall());
        Ok(Past {
            time: self.at.as_deref().map(parse).transpose()?,
            snapshots: BTreeMap::new(),
        })
    }
}

impl Past {
    /// Returns whether the command reads the live tree.
    pub fn is_live(&self) -> bool {
        self.time.is_none()
    }

    /// Returns the paths to read instead of these, and names each snapshot on standard error.
    ///
    /// # Errors
    /// `not_found` if a path has no snapshot of that age.
    pub async fn resolve(
        &mut self,
        cx: &Context,
        client: &Client,
        paths: Vec<DfsPath>,
    ) -> Outcome<Vec<DfsPath>> {
        let Some(time) = self.time else {
            return Ok(paths);
        };
        let mut resolved = Vec::new();
        for (path, history) in paths
            .iter()
            .zip(client.snapshots().histories(&paths).await?)
        {
            let found = history.at(time)?;
            let found = found.ok_or_else(|| no_snapshot(time, history.oldest()).at(path))?;
            let created = found.snapshot.attrs.created;
            if self.snapshots.insert(found.root.clone(), created).is_none() {
                let root = &found.root;
                let created = Time::human(created);
                cx.advise(format_args!("reading the snapshot {root} of {created}"))?;
                warn_if_partial(root);
            }
            resolved.push(found.path);
        }
        Ok(resolved)
    }

    /// Makes the next JSON documents name the snapshot of a resolved path.
    pub fn name_in_json(&self, cx: &Context, path: &DfsPath) -> Outcome {
        let mut snapshots = self.snapshots.iter();
        match snapshots.find(|(root, _)| path.is_at_or_below(root)) {
            Some((snapshot, &as_of)) => cx.out.add_fields(&ChosenSnapshotJson { snapshot, as_of }),
            None => Ok(()),
        }
    }

    /// Returns the last name of the path for which a resolved one stands.
    pub fn name_of(&self, path: &DfsPath) -> Option<Name> {
        match path.split_snapshot().filter(|_| !self.is_live()) {
            Some(parts) if parts.below.is_empty() => parts.dir.name(),
            _ => path.name(),
        }
    }
}

/// Warns, also with `--quiet`, if a path is in a snapshot of a mirror's run in which entries have failed.
pub fn warn_if_partial(path: &DfsPath) {
    let snapshot = path.split_snapshot().and_then(|it| it.name);
    let name = snapshot.as_ref().map_or("", Name::as_str);
    if name.starts_with(SnapshotOrigin::Mirror.as_str()) && name.ends_with(PARTIAL_SUFFIX) {
        print_note(format_args!(
            "warning: {path} is incomplete, because its mirror could not copy some entries"
        ));
    }
}

fn no_snapshot(time: WallTime, oldest: Option<WallTime>) -> Error {
    let Some(oldest) = oldest else {
        return Error::not_found(
            "neither it nor a directory above it has a snapshot that you may list",
        )
        .hint("try `dfs versions`, `dfs undelete` or `dfs backup restore --at`");
    };
    Error::not_found(format!(
        "no snapshot of it is as old as {}",
        Time::human(time)
    ))
    .hint(format!("the oldest is of {}", Time::human(oldest)))
}
