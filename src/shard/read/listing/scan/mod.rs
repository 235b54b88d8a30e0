//! Pure: lists the keys of a bucket in S3's order, which is the byte order of whole keys.
//!
//! The scan walks the tree depth first, and keeps a position: all keys before it are done. It stops
//! at the limit of items, at the bound on its work, and where another shard's keys begin. It never
//! skips what it cannot read, because clients delete their copies of the keys that a listing omits.
//!
//! - `access`: the action of a scan, and its details.
//! - `entries`: the entries of one directory, in the order of their keys.
//! - `names`: those entries, merged with the delete markers.
//! - `ranges`: where the keys of another name range begin.
//! - `subdirs`: the scan that lists directories instead.

mod access;
mod entries;
mod names;
mod ranges;
mod subdirs;

use crate::read::decisions::{PathAccess, VersionAccess, path_in};
use crate::read::history::is_hidden;
use crate::read::paths::{LookupResult, UserView, inside};
use crate::read::records::{dir_record, header, partial_layout, prefix};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry};
use crate::state::write_batch::has_intents;
use crate::versioning::chain::VersionChain;
use access::{action_of, as_unreadable, details_of, ensure_may_start};
use dfs_access::{Action, Ancestors, Details, Subject};
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use dfs_core::types::{Content, DfsPath, DirOrigin, FileInfo, Inode, Kind, VersionHistory};
use dfs_proto::{
    ScanEntry, ScanItem, ScanMode, ScanPage, ScanRequest, position_after_key, position_after_prefix,
};
use names::{Named, OrderedNames};
use ranges::next_foreign_key;

/// Records after which a scan stops, however few keys it has found: about the cost of the largest
/// page of a directory with attributes.
const RECORDS_MAX: usize = 2 * PAGE_ENTRIES_MAX;

/// Upper estimate of the bytes of an item without its key.
const ITEM_BYTES: usize = 256;

impl DirRecord {
    /// Returns whether the directory is a key itself. One that mkdir has made is a key while it is
    /// empty, apart from hidden directories, so that S3 clients can see and delete it.
    fn is_key(&self, are_ranges_empty: bool) -> bool {
        match self.origin {
            DirOrigin::Marker => true,
            DirOrigin::Plain => self.is_empty() || are_ranges_empty && self.has_only_ranges(),
            DirOrigin::Implicit => false,
        }
    }

    fn is_empty(&self) -> bool {
        (self.stats.visible_entries(), self.stats.junctions) == (0, 0)
    }

    /// Returns whether this shard has nothing in the directory but hidden directories and name ranges.
    pub fn has_only_ranges(&self) -> bool {
        self.stats.visible_entries() == 0 && self.stats.junctions == self.division().ranges
    }
}

impl UserView<'_> {
    /// Returns the next keys of a bucket that this shard has. The user must be allowed to list
    /// the directory of the prefix, and each below it that no common prefix covers. A policy decides all
    /// of them by the scan's own prefix and delimiter, as in AWS.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup) for the bucket, and `conflict` if that is a file; `denied` for a
    /// directory without those permissions; `redirect` if the position is in another shard; `busy`
    /// while a name that could be on the page has an intent.
    pub fn scan(&self, request: &ScanRequest) -> Result<ScanPage> {
        self.scan_within(request, RECORDS_MAX)
    }

    /// Like [`scan`](Self::scan), in either mode.
    pub fn scan_as(&self, request: &ScanRequest, mode: ScanMode) -> Result<ScanPage> {
        if mode == ScanMode::Subdirs {
            let prefix = path_in(request.bucket.as_str(), "");
            return self.subdirs(request, details_of(request, mode, &prefix), RECORDS_MAX);
        }
        self.scan_assuming(request, mode, RECORDS_MAX, false)
    }

    /// Like [`scan`](Self::scan), with another bound on the number of records.
    pub(crate) fn scan_within(&self, request: &ScanRequest, records: usize) -> Result<ScanPage> {
        self.scan_assuming(request, ScanMode::Keys, records, false)
    }

    /// Returns the page that replaces that of [`scan`](Self::scan) if all name ranges of the shard's
    /// root are empty, which makes the root a key. `None`: the page does not depend on them.
    pub fn scan_if_ranges_are_empty(
        &self,
        request: &ScanRequest,
        mode: ScanMode,
    ) -> Result<Option<ScanPage>> {
        if !request.from.ends_with(b"/") || request.start_dir().as_str() != prefix(self.view)? {
            return Ok(None);
        }
        let root = dir_record(self.view, header(self.view)?.root)?;
        if root.is_key(true) == root.is_key(false) {
            return Ok(None);
        }
        self.scan_assuming(request, mode, RECORDS_MAX, true)
            .map(Some)
    }

    fn scan_assuming(
        &self,
        request: &ScanRequest,
        mode: ScanMode,
        records: usize,
        are_ranges_empty: bool,
    ) -> Result<ScanPage> {
        let top = request.top_dir();
        let start = request.start_dir();
        let root = DfsPath::parse(&format!("{}/", prefix(self.view)?))?;
        if !start.is_at_or_below(&root) {
            return Err(Reason::WrongShard.at(&start));
        }
        let is_below_top = root.depth() > top.depth();
        let base = if is_below_top { root } else { top };
        let prefix = path_in(request.bucket.as_str(), &request.prefix);
        let details = details_of(request, mode, &prefix);
        let (way, found) = match mode {
            ScanMode::Keys => self.walk(&base)?,
            _ => self.walk_history(&base, true)?,
        };
        let access = self.after(&base, &way).with(details);
        let (inode, record) = match found {
            Ok(LookupResult::Dir { inode, record }) => (inode, record),
            Ok(LookupResult::Junction { .. }) => return Err(Reason::WrongShard.at(&start)),
            _ => return self.empty_page(access, request, mode),
        };
        ensure_may_start(access, request, mode, &record)?;
        let names = base.names().skip(request.bucket.depth());
        let key: String = names.map(|name| format!("{name}/")).collect();
        let mut end = None;
        if let Some(layout) = partial_layout(self.view, &header(self.view)?, inode)? {
            if layout.interval_at(request.start_name_in(&base)).is_none() {
                return Err(Reason::WrongShard.at(&start));
            }
            let position = request.from.strip_prefix(key.as_bytes()).unwrap_or(&[]);
            end = next_foreign_key(&layout, position).map(|it| [key.as_bytes(), &it].concat());
        }
        let mut walk = KeyWalk {
            seen: self,
            details,
            request,
            mode,
            has_intents: has_intents(self.view)?,
            are_ranges_empty,
            key,
            end,
            position: request.from.clone(),
            items: Vec::new(),
            items_left: (request.limit as usize).clamp(1, PAGE_ENTRIES_MAX),
            bytes: 0,
            records_left: records,
            is_stopped: false,
        };
        if walk.is_within_prefix() {
            walk.run(&way.ancestors, inode, record)?;
        }
        Ok(walk.into_page(is_below_top))
    }

    /// Returns the response for a prefix that names no directory, unless the bucket is missing too.
    fn empty_page(
        &self,
        access: PathAccess<'_>,
        request: &ScanRequest,
        mode: ScanMode,
    ) -> Result<ScanPage> {
        access.ensure(action_of(mode), Subject::DirName)?;
        let bucket = &request.bucket;
        match UserView::unchecked(self.view).lookup(bucket) {
            Ok(LookupResult::File { file, .. }) => {
                Err(Reason::NotDir { kind: file.kind() }.at(bucket))
            }
            // A shard that is attached below the bucket proves that it exists.
            Err(error) if !error.is(Reason::WrongShard) => Err(error),
            _ => Ok(ScanPage::default()),
        }
    }
}

/// Returns whether a listing of versions shows this one. Links and special files are not objects.
fn is_listed(file: &FileInfo) -> bool {
    matches!(file.kind(), Kind::File | Kind::DeleteMarker)
}

fn is_versioned(latest: &FileInfo) -> bool {
    latest.attrs.extensions.contains::<VersionHistory>()
}

/// The state of one scan.
struct KeyWalk<'a> {
    seen: &'a UserView<'a>,
    details: Details<'a>,
    request: &'a ScanRequest,
    mode: ScanMode,
    has_intents: bool,
    are_ranges_empty: bool,
    /// The key of the entry that is being visited.
    key: String,
    /// All keys before it are done.
    position: Vec<u8>,
    /// The first key of another name range.
    end: Option<Vec<u8>>,
    items: Vec<ScanItem>,
    items_left: usize,
    /// Estimated size of the items.
    bytes: usize,
    records_left: usize,
    is_stopped: bool,
}

/// A directory on the path to the current key.
struct OpenDir {
    names: OrderedNames,
    /// Those of its entries.
    ancestors: Ancestors,
    /// The length of its own key.
    key_len: usize,
    /// The first of its keys that has an intent.
    locked: Option<String>,
}

impl KeyWalk<'_> {
    fn is_within_prefix(&self) -> bool {
        self.position.starts_with(self.request.prefix.as_bytes())
    }

    /// Returns whether a key is done, and for a directory all keys below it too.
    fn is_done(&self, key: &str) -> bool {
        let is_dir = key.is_empty() || key.ends_with('/');
        key.as_bytes() < &self.position[..]
            && !(is_dir && self.position.starts_with(key.as_bytes()))
    }

    /// Walks the directory with the current key. It does not recurse, because the deepest tree
    /// could overflow the stack.
    fn run(&mut self, ancestors: &Ancestors, inode: Inode, record: DirRecord) -> Result<()> {
        let mut open = Vec::from_iter(self.visit_dir(ancestors, inode, record)?);
        while !self.is_stopped
            && let Some(dir) = open.last_mut()
        {
            self.key.truncate(dir.key_len);
            match self.next_entry(dir)? {
                Some(entry) => {
                    let subdir = self.visit(&dir.ancestors, entry)?;
                    open.extend(subdir);
                }
                None => drop(open.pop()),
            }
        }
        if let Some(end) = self.end.take().filter(|_| !self.is_stopped) {
            self.position = end.max(self.position.clone());
            self.is_stopped = true;
        }
        Ok(())
    }

    /// Ends the scan. If this shard `is_below_top`, its parent has the next keys.
    fn into_page(mut self, is_below_top: bool) -> ScanPage {
        if is_below_top && !self.is_stopped {
            self.position = self.position.max(position_after_prefix(&self.key));
        }
        let has_more = (is_below_top || self.is_stopped) && self.is_within_prefix();
        ScanPage {
            items: self.items,
            next: has_more.then_some(self.position),
        }
    }

    /// Returns the directory if its entries must be read.
    fn visit_dir(
        &mut self,
        ancestors: &Ancestors,
        inode: Inode,
        record: DirRecord,
    ) -> Result<Option<OpenDir>> {
        let path = self.path();
        let access = self.seen.at(&path, ancestors).with(self.details);
        let verdict = access.verdict(action_of(self.mode), record.inherited().subject())?;
        let is_covered = self.request.common_prefix(&self.key).is_some();
        let has_markers = self.mode != ScanMode::Keys && record.version_stats().markers > 0;
        // The totals do not include a transaction that has committed in another shard.
        let has_files = (record.stats.files > 0 || has_markers) && !self.has_intents;
        let is_empty = record.is_empty() && !has_markers && !self.has_intents;
        if is_covered && (has_files || !verdict.is_allowed()) {
            self.emit(ScanEntry::CommonPrefix);
            return Ok(None);
        }
        if let Some(reason) = verdict.denial {
            return Err(as_unreadable(reason, ancestors.count).at(path));
        }
        let ancestors = inside(ancestors, &record);
        if record.is_key(self.are_ranges_empty)
            && !self.key.is_empty()
            && self.key.as_bytes() >= &self.position[..]
            && (self.mode == ScanMode::Keys || !is_hidden(self.seen.view, inode, &record)?)
        {
            self.emit(ScanEntry::Marker(record.into_shown_attrs()));
        }
        if is_empty {
            return Ok(None);
        }
        Ok(Some(OpenDir {
            names: OrderedNames::new(inode, has_markers),
            ancestors,
            key_len: self.key.len(),
            locked: self.first_locked_key(inode)?,
        }))
    }

    /// Returns the next entry of the directory with the current key, and appends its name to that.
    fn next_entry(&mut self, dir: &mut OpenDir) -> Result<Option<Named>> {
        if self.is_done(&self.key) {
            return Ok(None);
        }
        let rest = self.position.strip_prefix(self.key.as_bytes());
        let next = dir
            .names
            .next(self.seen.view, rest.unwrap_or(&[]), &mut self.records_left)?;
        if let Some((name, _)) = &next {
            self.key.push_str(name);
        }
        if let Some(locked) = &dir.locked
            && (next.is_none() || *locked <= self.key)
        {
            self.key.clone_from(locked);
            return Err(Reason::NameLocked.at(self.path()));
        }
        let is_own = self
            .end
            .as_deref()
            .is_none_or(|end| self.key.as_bytes() < end);
        Ok(next.filter(|_| is_own).map(|(_, entry)| entry))
    }

    /// Returns the entry if it is a directory whose entries must be read.
    fn visit(&mut self, ancestors: &Ancestors, entry: Named) -> Result<Option<OpenDir>> {
        if self.is_done(&self.key) {
            return Ok(None);
        }
        // Each response must advance the position, whatever it costs to reach it.
        let is_progress = self.key.as_bytes() > &self.request.from[..];
        let is_junction = matches!(entry, Some(Entry::Junction { .. }));
        if !self.key.starts_with(&self.request.prefix)
            || is_progress && (is_junction || self.records_left == 0 || self.seen.is_spent())
        {
            self.position = self.key.clone().into();
            self.is_stopped = true;
            return Ok(None);
        }
        let Some(entry) = entry else {
            return Ok(None);
        };
        let path = self.path();
        let access = self.seen.at(&path, ancestors).with(self.details);
        match entry {
            Entry::File {
                inode,
                old_versions,
                file,
            } if self.mode != ScanMode::Keys
                && (is_listed(&file) || old_versions > 0 && is_versioned(&file)) =>
            {
                self.visit_versions(
                    access,
                    &VersionChain {
                        inode,
                        old_versions,
                        latest: file,
                    },
                )?;
                Ok(None)
            }
            Entry::File {
                file, old_versions, ..
            } if file.kind() == Kind::File => {
                let is_readable = access.may(Action::Read, Subject::File(&file))?;
                self.emit(ScanEntry::Object {
                    file: access.file_info(file, is_readable)?,
                    old_versions: if is_readable { old_versions } else { 0 },
                });
                Ok(None)
            }
            // Symbolic links and special files are not objects.
            Entry::File { .. } => Ok(None),
            Entry::Dir { inode, .. } => {
                self.records_left = self.records_left.saturating_sub(1);
                self.visit_dir(ancestors, inode, dir_record(self.seen.view, inode)?)
            }
            Entry::Junction { .. } => Err(Reason::WrongShard.at(self.path())),
        }
    }

    /// Adds the versions of the current key. If the page ends among them, the key is not done.
    fn visit_versions(&mut self, access: PathAccess<'_>, chain: &VersionChain) -> Result<()> {
        let before = match self.mode {
            ScanMode::Versions { before } if self.key.as_bytes() == self.request.from => before,
            _ => None,
        };
        let is_private =
            !chain.is_versioned() && !access.may(Action::Read, Subject::File(&chain.latest))?;
        if is_private || self.request.common_prefix(&self.key).is_some() {
            if before.is_none() {
                let file = access.listed_file(chain.latest.clone())?;
                self.emit(ScanEntry::Version {
                    file,
                    is_latest: true,
                });
            }
            return Ok(());
        }
        let mut versions = VersionAccess::new(access, chain);
        for number in chain
            .numbers()
            .filter(|number| before.is_none_or(|end| *number < end))
        {
            if self.is_stopped {
                self.position = self.key.clone().into();
                break;
            }
            self.records_left = self.records_left.saturating_sub(1);
            let mut file = chain.read(self.seen.view, number)?;
            // To S3 a link has removed the object. Its id lets a client erase it and empty the bucket.
            if chain.is_versioned() && !is_listed(&file) {
                file.content = Content::DeleteMarker;
            }
            if is_listed(&file) {
                let may_read = versions.verdict(&file)?.is_allowed();
                self.emit(ScanEntry::Version {
                    file: versions.info_with_id(file, may_read)?,
                    is_latest: number == chain.latest.version,
                });
            }
        }
        Ok(())
    }

    /// Adds the current key to the page, or else the common prefix that replaces it.
    fn emit(&mut self, entry: ScanEntry) {
        let (key, entry, position) = match self.request.common_prefix(&self.key) {
            Some(key) => (key, ScanEntry::CommonPrefix, position_after_prefix(key)),
            None => (self.key.as_str(), entry, position_after_key(&self.key)),
        };
        let key = key.to_owned();
        self.bytes += key.len() + ITEM_BYTES;
        self.items.push(ScanItem { key, entry });
        self.position = position;
        self.items_left -= 1;
        self.is_stopped =
            self.items_left == 0 || self.bytes >= PAGE_BYTES_MAX || self.seen.is_spent();
    }

    /// Returns the first key of the current directory that has an intent and may still matter to
    /// the scan. The transaction may make the name a file or a directory.
    fn first_locked_key(&self, dir: Inode) -> Result<Option<String>> {
        let mut first = None;
        if self.has_intents {
            let matters = |key: &str| key.starts_with(&self.request.prefix) && !self.is_done(key);
            let rows = keys::rows_of(keys::INTENTS, dir);
            let end = keys::after(&rows);
            self.seen.view.scan(&rows, end.as_deref(), &mut |row, _| {
                let key = format!("{}{}", self.key, keys::name_of(row)?);
                first = matters(&format!("{key}/")).then_some(key);
                Ok(first.is_none())
            })?;
        }
        Ok(first)
    }

    /// Returns the path of the current key.
    fn path(&self) -> String {
        match self.key.trim_end_matches('/') {
            "" => self.request.bucket.to_string(),
            key => path_in(self.request.bucket.as_str(), key),
        }
    }
}
