//! Pure: cached listings. A listing is current whenever its directory is seen with the same version.
//!
//! That version covers the names and the attributes of files, but not the times of subdirectories.

use crate::attr::Stat;
use dfs_client::types::{FileId, Kind, Name};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use std::sync::Arc;
use std::time::Duration;

/// Memory of all listings: about 150,000 entries.
const BYTES_MAX: u64 = 32 << 20;
/// Pages of one directory that are kept, so that a huge one does not displace all others.
const PAGES_MAX: usize = 16;
/// What a listing or a name costs beyond its own bytes.
const LISTING_OVERHEAD_BYTES: usize = 256;
const NAME_OVERHEAD_BYTES: usize = 16;

/// Consecutive entries of a directory.
#[derive(Debug)]
pub struct Page {
    /// The name that the first entry follows; `None`: the page is the first.
    pub after: Option<Name>,
    /// Sorted by name.
    pub entries: Vec<Listed>,
    /// More entries follow.
    pub more: bool,
    /// The version of the directory.
    pub version: u64,
    /// When the request for the page was started.
    pub read_at: Duration,
}

/// An entry of a [`Page`].
#[derive(Debug)]
pub struct Listed {
    pub name: Name,
    pub stat: Stat,
    /// Only its id and its type are known.
    pub is_bare: bool,
}

impl Page {
    /// Returns the entries whose names follow `after`.
    pub fn after(&self, after: Option<&Name>) -> &[Listed] {
        let start = (self.entries).partition_point(|entry| Some(&entry.name) <= after);
        &self.entries[start..]
    }

    /// Returns whether the page has the entry that follows `after`, or shows that none does.
    pub fn continues(&self, after: Option<&Name>) -> bool {
        self.after.as_ref() <= after && (!self.more || after < self.last_name())
    }

    /// Returns whether any entry is a directory.
    pub fn has_dirs(&self) -> bool {
        (self.entries.iter()).any(|entry| entry.stat.kind == Kind::Dir)
    }

    fn last_name(&self) -> Option<&Name> {
        self.entries.last().map(|entry| &entry.name)
    }

    fn bytes(&self) -> usize {
        let each = self.entries.iter().map(|entry| {
            let target = entry.stat.target.as_ref().map_or(0, |target| target.len());
            size_of::<Listed>()
                + NAME_OVERHEAD_BYTES
                + entry.name.as_str().len()
                + target
                + entry.stat.acls.entries().map(size_of_val).sum::<usize>()
        });
        LISTING_OVERHEAD_BYTES + each.sum::<usize>()
    }
}

/// The first pages of one version of a directory.
struct Listing {
    pages: Vec<Arc<Page>>,
    version: u64,
    /// When the latest request was started that found this version.
    validated: Duration,
    bytes: usize,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<FileId, Listing> for ByBytes {
    fn weight(&self, _: &FileId, listing: &Listing) -> u64 {
        listing.bytes as u64
    }
}

/// The listings of directories. Each getter also returns when its result was last validated.
pub(super) struct Listings(Cache<FileId, Listing, ByBytes>);

impl Listings {
    pub fn new() -> Listings {
        Listings(Cache::with_weighter(BYTES_MAX, ByBytes))
    }

    /// Keeps a page if it is the first, or the next of the same version.
    pub fn insert(&mut self, dir: FileId, page: &Arc<Page>) {
        self.validate(dir, page.version, page.read_at);
        let mut listing = Listing {
            pages: Vec::new(),
            version: page.version,
            validated: page.read_at,
            bytes: 0,
        };
        if page.after.is_some() {
            let is_same = |old: &Listing| old.version == page.version;
            let fits = self.missing_after(dir).flatten() == page.after;
            match self.0.remove_if(&dir, |old| fits && is_same(old)) {
                Some((_, old)) => listing = old,
                None => return,
            }
        }
        listing.bytes += page.bytes();
        listing.pages.push(page.clone());
        self.0.insert(dir, listing);
    }

    /// Notes that a request which was started at `at` has found the directory at this version.
    pub fn validate(&mut self, dir: FileId, version: u64, at: Duration) {
        let is_outdated = match self.0.peek_mut(&dir) {
            Some(mut listing) if listing.version == version => {
                listing.validated = listing.validated.max(at);
                false
            }
            Some(listing) => listing.version < version,
            None => false,
        };
        if is_outdated {
            self.remove(dir);
        }
    }

    pub fn remove(&mut self, dir: FileId) {
        self.0.remove(&dir);
    }

    /// Returns the entry with this name, unless it is a directory.
    pub fn file(&self, dir: FileId, name: &Name) -> Option<(&Stat, Duration)> {
        let listing = self.0.get(&dir)?;
        let page = (listing.pages.iter()).find(|page| Some(name) <= page.last_name())?;
        let index = page.entries.binary_search_by(|entry| entry.name.cmp(name));
        let entry = &page.entries[index.ok()?];
        (entry.stat.kind != Kind::Dir && !entry.is_bare).then_some((&entry.stat, listing.validated))
    }

    /// Returns the page that [continues](Page::continues) after a name.
    pub fn page(&self, dir: FileId, after: Option<&Name>) -> Option<(Arc<Page>, Duration)> {
        let listing = self.0.get(&dir)?;
        let page = listing.pages.iter().find(|page| page.continues(after))?;
        Some((page.clone(), listing.validated))
    }

    /// Returns where the next page to keep starts; `None` if no further page would be kept.
    pub fn missing_after(&self, dir: FileId) -> Option<Option<Name>> {
        let Some(listing) = self.0.peek(&dir) else {
            return Some(None);
        };
        let last = listing.pages.last()?;
        (last.more && listing.pages.len() < PAGES_MAX).then(|| last.last_name().cloned())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const DIR: FileId = FileId(2);

    pub fn name(text: &str) -> Name {
        Name::parse(text).unwrap()
    }

    /// Returns a page of files whose ids are the first bytes of their names.
    pub fn page(after: Option<&str>, names: &[&str], version: u64, at: Duration) -> Arc<Page> {
        let entries = names.iter().map(|text| Listed {
            name: name(text),
            stat: Stat::bare(FileId(text.as_bytes()[0].into()), Kind::File),
            is_bare: false,
        });
        Arc::new(Page {
            after: after.map(name),
            entries: entries.collect(),
            more: !names.contains(&"z"),
            version,
            read_at: at,
        })
    }

    #[test]
    fn only_consecutive_pages_of_one_version_are_joined() {
        let mut listings = Listings::new();
        let at = Duration::ZERO;
        listings.insert(DIR, &page(None, &["a", "c"], 5, at));
        listings.insert(DIR, &page(Some("d"), &["e"], 5, at));
        listings.insert(DIR, &page(Some("c"), &["e"], 4, at));
        assert!(listings.file(DIR, &name("e")).is_none());
        assert!(listings.page(DIR, Some(&name("c"))).is_none());
        listings.insert(DIR, &page(Some("c"), &["e", "z"], 5, at));
        for (text, is_listed) in [("a", true), ("b", false), ("c", true), ("e", true)] {
            assert_eq!(listings.file(DIR, &name(text)).is_some(), is_listed);
        }
        assert_eq!(listings.missing_after(DIR), None);
    }

    #[test]
    fn the_same_version_renews_a_listing_and_a_newer_one_drops_it() {
        let mut listings = Listings::new();
        let later = Duration::from_secs(9);
        listings.insert(DIR, &page(None, &["z"], 5, Duration::ZERO));
        listings.validate(DIR, 5, later);
        listings.validate(DIR, 4, 2 * later);
        assert_eq!(listings.file(DIR, &name("z")).unwrap().1, later);
        listings.validate(DIR, 6, later);
        assert!(listings.file(DIR, &name("z")).is_none());
    }
}
