//! Pure: the directory and the names of a shard, from its prefix.

use dfs_core::types::NameRange;
use dfs_proto::GroupInfo;
use serde::Serialize;
use std::collections::BTreeMap;

/// The names of a directory that a range has.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
#[schema(as = NameRange)]
pub struct NamesJson {
    /// The first name.
    pub start: Option<String>,
    /// The first name after the range; `null`: it goes to the end.
    pub end: Option<String>,
}

impl From<NameRange> for NamesJson {
    fn from(names: NameRange) -> Self {
        NamesJson {
            start: names.start.map(String::from),
            end: names.end.map(String::from),
        }
    }
}

/// Returns a shard's prefix without the names of a range.
pub fn dir_of(prefix: &str) -> &str {
    match NameRange::of_prefix(prefix) {
        Some(("", _)) => "/",
        Some((dir, _)) => dir,
        None => prefix,
    }
}

/// Returns the names of each group that is a range, without those that were split off at its ends.
pub fn names_of(groups: &[GroupInfo]) -> Vec<Option<NamesJson>> {
    let ranges = Vec::from_iter(groups.iter().map(|it| NameRange::of_prefix(&it.prefix)));
    let mut by_boundary = BTreeMap::<_, Vec<&NameRange>>::new();
    for (dir, names) in ranges.iter().flatten() {
        for name in [&names.start, &names.end] {
            by_boundary
                .entry((*dir, name.clone()))
                .or_default()
                .push(names);
        }
    }
    let narrowed = |(dir, names): &(&str, NameRange)| {
        let mut own = names.clone();
        // The widest range at either end is a child.
        while let Some(child) = [&own.start, &own.end]
            .into_iter()
            .flat_map(|name| by_boundary[&(*dir, name.clone())].clone())
            .filter(|it| own.covers(it) && **it != own)
            .min_by_key(|it| it.nesting_order())
        {
            if child.start == own.start {
                own.start.clone_from(&child.end);
            } else {
                own.end.clone_from(&child.start);
            }
        }
        NamesJson::from(own)
    };
    ranges
        .iter()
        .map(|range| range.as_ref().map(narrowed))
        .collect()
}
