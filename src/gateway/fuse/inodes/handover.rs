//! Passes to another process what the kernel knows about inodes. Both must have the same clock.

use super::cache::Cache;
use super::ctimes::ShownCtimes;
use super::generations::Generations;
use super::recent::Recent;
use super::snapshots::LocalIds;
use super::state::{Inodes, State};
use super::table::Table;
use crate::attr::Stat;
use dfs_client::types::{FileId, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// [`Inodes`] on their way to another process.
#[derive(Serialize, Deserialize)]
pub struct SavedInodes {
    /// Its references include one for each open file.
    table: Table,
    links: Recent<FileId, Vec<Name>>,
    local_ids: LocalIds,
    generations: Generations,
    ctimes: ShownCtimes,
    /// The attributes that the kernel may still use, and when they were true. An open compares the sizes.
    attrs: Vec<(Stat, Duration)>,
    /// The names that the kernel may still use, and those of hard links.
    names: Vec<ToldName>,
}

/// See [`Cache::told`].
#[derive(Serialize, Deserialize)]
struct ToldName {
    dir: FileId,
    name: Name,
    id: Option<FileId>,
    until: Duration,
}

impl Inodes {
    /// No request may be in flight.
    pub fn save(&self) -> SavedInodes {
        let ctimes = self.ctimes.lock().clone();
        self.locked(|state, now| {
            let State {
                table,
                cache,
                links,
                local_ids,
                generations,
                root_stat: _,
                rights_read_at: _,
            } = &*state;
            let in_use = BTreeSet::from_iter(cache.in_use(now));
            let mut places = Vec::from_iter(in_use.iter().filter_map(|id| table.place(*id)));
            for (id, names) in links.iter() {
                if let Some((dir, _)) = table.place(*id) {
                    places.extend(names.iter().map(|name| (dir, name)));
                }
            }
            let told = |(dir, name)| told_name(cache, dir, name);
            SavedInodes {
                table: table.clone(),
                links: links.clone(),
                local_ids: local_ids.clone(),
                generations: *generations,
                ctimes,
                attrs: Vec::from_iter(in_use.iter().filter_map(|id| cache.dated_attrs(*id))),
                names: Vec::from_iter(places.into_iter().filter_map(told)),
            }
        })
    }

    /// Replaces the table of a mount that has served no request.
    pub fn restore(&self, saved: SavedInodes) {
        self.locked(|state, now| {
            state.table = saved.table;
            state.links = saved.links;
            state.local_ids = saved.local_ids;
            state.generations = saved.generations;
            for (stat, at) in saved.attrs {
                state.cache.learn(stat, at, now);
            }
            for told in saved.names {
                state.cache.told(told.dir, &told.name, told.id, told.until);
            }
        });
        *self.ctimes.lock() = saved.ctimes;
        self.shown.lock().forget_all(self.start());
    }
}

fn told_name(cache: &Cache, dir: FileId, name: &Name) -> Option<ToldName> {
    let (id, until) = cache.name(dir, name)?;
    Some(ToldName {
        dir,
        name: name.clone(),
        id,
        until,
    })
}
