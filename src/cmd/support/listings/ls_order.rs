//! The sort orders of `dfs ls`. Nothing is written before the first page arrives, so that a
//! rejected listing leaves standard output empty.

use crate::output::error::{Denials, Outcome};
use crate::support::listings::listing::Listing;
use clap::ValueEnum;
use dfs_client::{Client, ListOptions, SortEntries, WalkOptions, WalkStep};
use dfs_core::types::DfsPath;
use dfs_json::{Revision, Trailer};
use dfs_proto::EntryInfo;
use std::cmp::Reverse;

/// The values of `--sort`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Sort {
    Name,
    Size,
    Time,
}

impl Sort {
    /// Returns the function that puts the largest or newest entry first; `None` for name order.
    /// Ties stay in name order.
    fn function(self) -> Option<SortEntries> {
        match self {
            Sort::Name => None,
            Sort::Size => Some(|entries| entries.sort_by_key(|(_, info)| Reverse(size(info)))),
            Sort::Time => Some(|entries| {
                entries.sort_by_key(|(_, info)| Reverse(info.attrs().map(|attrs| attrs.mtime)));
            }),
        }
    }
}

/// Lists a directory in name order, page by page.
pub async fn by_name(path: &DfsPath, options: ListOptions, mut listing: Listing<'_>) -> Outcome {
    let mut pages = listing.pages(path, options, false);
    let mut dir = None;
    while let Some(page) = pages.next_page().await.map_err(|e| e.at(path))? {
        dir = Some(page.dir);
        listing.open(path)?;
        listing.page(path, &page.entries).await?;
    }
    let one_point_in_time = pages.one_point_in_time();
    let next = pages.next();
    listing.close(&Trailer {
        revision: pages.cursor().map(Revision),
        dir_version: dir.map(|dir| dir.version),
        one_point_in_time,
        validator: pages.validator().map(|tag| tag.to_string()),
        truncated: next.is_some(),
        next,
    })
}

/// Lists a directory with the largest or newest entry first. Holds the directory in memory.
pub async fn sorted(
    path: &DfsPath,
    mut options: ListOptions,
    sort: Sort,
    mut listing: Listing<'_>,
) -> Outcome {
    let limit = options
        .limit
        .take()
        .map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let mut all = listing
        .pages(path, options, false)
        .all()
        .await
        .map_err(|e| e.at(path))?;
    if let Some(sort) = sort.function() {
        sort(&mut all.entries);
    }
    let truncated = all.entries.len() > limit;
    all.entries.truncate(limit);
    listing.open(path)?;
    listing.page(path, &all.entries).await?;
    let one_point_in_time = all.one_point_in_time;
    listing.close(&Trailer {
        revision: all.cursor.as_ref().map(Revision),
        dir_version: Some(all.dir.version),
        one_point_in_time,
        validator: all.validator.map(|tag| tag.to_string()),
        truncated,
        next: None,
    })
}

/// Lists a tree depth first, with each directory in the order `sort`.
pub async fn recursive(
    client: &Client,
    path: &DfsPath,
    mut options: ListOptions,
    sort: Sort,
    mut listing: Listing<'_>,
) -> Outcome {
    let mut remaining = options.limit.take().unwrap_or(u64::MAX);
    // The revision is taken before the walk, so that a watch from it misses nothing.
    let first_entry = ListOptions {
        limit: Some(1),
        level: options.level,
        ..ListOptions::default()
    };
    let mut start = listing.pages(path, first_entry, true);
    if listing.has_trailer() {
        start.next_page().await.map_err(|e| e.at(path))?;
    }
    let options = WalkOptions {
        attrs: options.attrs,
        level: options.level,
        sort: sort.function(),
        ..WalkOptions::default()
    };
    let mut walk = client.fs().walk(path, options);
    let mut denials = Denials::new(listing.is_json());
    let truncated = loop {
        let step = walk.try_next().await.map_err(|e| e.at(path))?;
        listing.open(path)?;
        match step {
            None => break false,
            Some(WalkStep::Page | WalkStep::Leave(_)) => {}
            Some(WalkStep::Failed(error)) => denials.report(&error),
            Some(WalkStep::Entry(_)) if remaining == 0 => break true,
            Some(WalkStep::Entry(visit)) => {
                listing
                    .entry(relative(path, &visit.path), &visit.path, &visit.info)
                    .await?;
                remaining -= 1;
            }
        }
    };
    listing.close(&Trailer {
        revision: start.cursor().map(Revision),
        truncated,
        ..Trailer::default()
    })?;
    denials.finish()
}

/// Returns `path` relative to `root`.
fn relative<'a>(root: &DfsPath, path: &'a DfsPath) -> &'a str {
    let below = path
        .as_str()
        .strip_prefix(root.as_str())
        .unwrap_or(path.as_str());
    below.trim_start_matches('/')
}

fn size(info: &EntryInfo) -> u64 {
    match info {
        EntryInfo::File(file) => file.size,
        EntryInfo::Dir(dir) => dir.stats.bytes,
        EntryInfo::Bare { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recursive_listings_show_relative_paths() {
        let path = |text| DfsPath::parse(text).unwrap();
        assert_eq!(relative(&path("/"), &path("/a/b")), "a/b");
        assert_eq!(relative(&path("/a"), &path("/a/b/c")), "b/c");
    }
}
