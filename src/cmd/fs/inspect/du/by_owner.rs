//! `dfs du --by-owner`. Directories store no totals by owner, so this walks the tree.

use crate::output::error::{Denials, Outcome};
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{Client, EntryInfo, WalkOptions, WalkStep};
use dfs_core::config::units::human_size;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Kind, QuotaUnit, ReadLevel, Uid, Usage};
use dfs_json::OwnerUsageJson;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Returns the usage of a file, or of everything below a directory.
pub(super) async fn count(
    client: &Client,
    path: &DfsPath,
    top: &EntryInfo,
    level: ReadLevel,
    denials: &mut Denials,
) -> Result<BTreeMap<Uid, Usage>> {
    let mut owners = BTreeMap::<Uid, Usage>::new();
    let mut add = |info: &EntryInfo| {
        let bytes = match info {
            EntryInfo::File(file) if file.kind() == Kind::File => file.size,
            _ => 0,
        };
        if let Some(attrs) = info.attrs() {
            *owners.entry(attrs.uid).or_default() += Usage::of_entry(bytes);
        }
    };
    if top.kind() != Kind::Dir {
        add(top);
        return Ok(owners);
    }
    let options = WalkOptions {
        attrs: true,
        level,
        ..WalkOptions::default()
    };
    let mut walk = client.fs().walk(path, options);
    while let Some(step) = walk.try_next().await? {
        match step {
            WalkStep::Entry(entry) => add(&entry.info),
            WalkStep::Failed(error) => denials.report(&error),
            WalkStep::Page | WalkStep::Leave(_) => {}
        }
    }
    Ok(owners)
}

/// Prints one line for each owner.
pub(super) async fn show(
    cx: &Context,
    client: &Client,
    path: &DfsPath,
    owners: BTreeMap<Uid, Usage>,
    human: bool,
) -> Outcome {
    let names = client.fs().all_account_names().await?;
    let mut owners = Vec::from_iter(owners);
    owners.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    for (uid, usage) in owners {
        let owner = &*names.user(uid);
        let [bytes, entries] = QuotaUnit::ALL.map(|unit| usage.shown(unit));
        if cx.json() {
            cx.out.json(&OwnerUsageJson {
                path,
                owner,
                uid,
                entries,
                bytes,
            })?;
        } else {
            let size = if human {
                human_size(bytes)
            } else {
                bytes.to_string()
            };
            let shown = Escaped::new(path.as_str(), cx.out.terminal);
            cx.out
                .line(format_args!("{size}\t{entries}\t{owner}\t{shown}"))?;
        }
    }
    Ok(())
}
