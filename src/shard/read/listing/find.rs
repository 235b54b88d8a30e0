//! Pure: searches the part of a tree that one shard has, in pages of bounded work. The result is
//! that of listing every directory as the same user, including the errors.

use crate::read::decisions::PathAccess;
use crate::read::listing::list::{bare_info, listed_bytes, listing_action, page_limit};
use crate::read::listing::public::{public_dir, public_file, scan_with_trash};
use crate::read::listing::uncoded;
use crate::read::paths::{ListedDir, UserView, dir_info, inside};
use crate::read::records::{dir_record, header, interval_at};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, Header, decode, encode};
use crate::schema::versioning::hidden_dir;
use crate::state::intents::first_locked_name;
use crate::state::write_batch::WriteBatch;
use crate::versioning::chain::VersionChain;
use crate::versioning::markers;
use bytes::Bytes;
use dfs_access::{Action, Ancestors, Details, Subject};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{DEPTH_MAX, NAME_BYTES_MAX, PAGE_BYTES_MAX, PATH_BYTES_MAX};
use dfs_core::types::{DfsPath, Inode, Kind, Name};
use dfs_proto::{EntryInfo, FindItem, FindPage, FindPosition, FindRequest, Matcher};
use dfs_store::KeyspaceRead;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The work after which a page ends: about ten milliseconds. Passing one small entry costs 1.
const WORK_MAX: usize = 65_536;
const DECODE_WORK: usize = 2;
/// The cost of a lookup, or of starting a scan.
const SEEK_WORK: usize = 8;
/// This many bytes of a record, or steps of a pattern, cost 1.
const STEPS_PER_WORK: usize = 256;
/// An upper estimate of the size of an error without its path and message.
const ERROR_BYTES: usize = 256;
/// The byte after the codec's version in an encoded [`Entry::File`].
const FILE_VARIANT: u8 = 1;

impl UserView<'_> {
    /// Returns one page of a search.
    ///
    /// # Errors
    /// As [`list`](Self::list) for the request's directory; `usage` for a bad pattern; `busy` while a
    /// name of the position has an intent. A page ends before any other such name.
    pub fn find(&self, request: &FindRequest) -> Result<FindPage> {
        self.find_within(request, WORK_MAX)
    }

    /// Like [`find`](Self::find), with another bound on the work.
    pub(crate) fn find_within(&self, request: &FindRequest, work_max: usize) -> Result<FindPage> {
        let matcher = request.filter.compile()?;
        let action = listing_action(request.reads_attributes());
        let ListedDir {
            inode,
            record,
            ancestors,
        } = match self.dir_for(&request.dir, action, Details::default()) {
            Err(error)
                if request.public
                    && matches!(
                        error.reason,
                        Some(Reason::NotDir { .. } | Reason::NoSuchEntry)
                    ) =>
            {
                return self.find_public_file(&request.dir);
            }
            listed => listed?,
        };
        let header = header(self.view)?;
        let names = interval_at(self.view, &header, inode, request.from.first_name())?;
        let next_range = names
            .ok_or_else(|| Reason::WrongShard.at(&request.dir))?
            .end;
        let mut search = Search {
            view: self.view,
            seen: self,
            request,
            matcher,
            header,
            intent_dirs: WriteBatch::new(self.view)?.intent_dirs()?,
            top_depth: request.dir.depth(),
            page: FindPage::default(),
            page_bytes: 0,
            work: 0,
            work_max,
        };
        let access = self.at(request.dir.as_str(), &ancestors);
        if request.public && request.from.0.is_empty() {
            search.push_public(
                request.dir.clone(),
                public_dir(access, search.header.group, inode, &record),
            )?;
        }
        let mut open = Vec::new();
        if request.depth_max != Some(0)
            && let Some(mut top) =
                search.open(&request.dir, access, inode, &record, &request.from.0)?
        {
            if let Some(name) = &next_range {
                top.end = top.end.into_iter().chain([keys::entry(inode, name)]).min();
                top.locked.take_if(|locked| *locked >= *name);
            }
            open.push(top);
        }
        while search.page.next.is_none()
            && let Some(dir) = open.last_mut()
        {
            match search.read_entries(dir)? {
                Some(subdir) => open.push(subdir),
                None => drop(open.pop()),
            }
        }
        if search.page.next.is_none() {
            search.page.next = next_range.map(|name| FindPosition(vec![name]));
        }
        Ok(search.page)
    }

    /// Answers a search for what is public at a name that is no directory.
    fn find_public_file(&self, path: &DfsPath) -> Result<FindPage> {
        let (walk, chain) = self.chain(path, true)?;
        let access = self.after(path, &walk);
        let chain = chain.map_err(|why| access.failure(Action::Lookup, why))?;
        access.ensure(Action::Lookup, Subject::File(&chain.latest))?;
        let found = public_file(access, chain)?.map(|info| FindItem::Match(path.clone(), info));
        Ok(FindPage {
            items: Vec::from_iter(found),
            scanned: 1,
            next: None,
        })
    }
}

/// The state of one request.
struct Search<'a> {
    view: &'a dyn KeyspaceRead,
    seen: &'a UserView<'a>,
    request: &'a FindRequest,
    matcher: Matcher,
    header: Header,
    /// The directories that have an intent at any depth.
    intent_dirs: Arc<BTreeSet<Inode>>,
    top_depth: usize,
    page: FindPage,
    page_bytes: usize,
    work: usize,
    work_max: usize,
}

/// A directory on the current path.
struct OpenDir<'a> {
    path: DfsPath,
    depth: usize,
    /// The keys of the entries that remain to be read.
    start: Bytes,
    end: Option<Bytes>,
    /// The name with an intent at which these keys end.
    locked: Option<Name>,
    /// The rest of the request's position, if that is below this directory.
    from: &'a [Name],
    /// Those of its entries.
    ancestors: Ancestors,
    /// Its inode, if the names behind its delete markers are tested too.
    with_markers: Option<Inode>,
    /// A longer name has no valid path.
    name_bytes_max: usize,
}

impl<'a> Search<'a> {
    /// Finds the keys to read in a directory; `None`: it has no matches, or the user may not list it.
    fn open(
        &mut self,
        path: &DfsPath,
        access: PathAccess<'_>,
        inode: Inode,
        record: &DirRecord,
        from: &'a [Name],
    ) -> Result<Option<OpenDir<'a>>> {
        let own = record.inherited();
        let may_see_totals = access.may(Action::List, own.subject())?;
        let action = listing_action(self.request.reads_attributes());
        if !may_see_totals && let Some(reason) = access.verdict(action, own.subject())?.denial {
            self.push_error(reason.at(path));
            return Ok(None);
        }
        let uses_totals = may_see_totals && self.can_use_totals(inode, record);
        if uses_totals && self.has_no_matches(record) || uncoded::skips(self.request, path, record)
        {
            return Ok(None);
        }
        let depth = path.depth();
        // Only a policy can open an old version.
        let has_markers = self.request.public
            && record.version_stats().markers > 0
            && access.has_policy(own.subject());
        let mut prefix = keys::rows_of(keys::ENTRIES, inode);
        if record.stats.dirs == 0 && uses_totals {
            // There is nothing to enter, so only the names that can match are read.
            prefix = [&prefix[..], self.name_prefix()].concat().into();
        }
        let locked = self.first_locked(inode, from.first())?;
        let key = |name| keys::entry(inode, name);
        let end = locked.as_ref().map(key).or_else(|| keys::after(&prefix));
        let start = prefix.max(from.first().map(key).unwrap_or_default());
        let name_bytes_max = if depth < DEPTH_MAX {
            PATH_BYTES_MAX.saturating_sub(path.as_str().len() + 1)
        } else {
            0
        };
        Ok(Some(OpenDir {
            path: path.clone(),
            depth,
            start,
            end,
            locked,
            from,
            ancestors: inside(access.ancestors, record),
            with_markers: has_markers.then_some(inode),
            name_bytes_max,
        }))
    }

    /// Returns the start of all matching names, as far as it fits in a key.
    fn name_prefix(&self) -> &[u8] {
        let prefix = self.matcher.name_prefix().as_bytes();
        prefix.get(..NAME_BYTES_MAX).unwrap_or(prefix)
    }

    /// Returns the first name at or after `from` that has an intent.
    fn first_locked(&self, dir: Inode, from: Option<&Name>) -> Result<Option<Name>> {
        match from {
            _ if !self.intent_dirs.contains(&dir) => Ok(None),
            Some(name) if self.view.get(&keys::intent(dir, name))?.is_some() => Ok(from.cloned()),
            _ => first_locked_name(self.view, dir, from),
        }
    }

    /// Reads a directory until it ends, the page ends, or a subdirectory must be entered.
    fn read_entries(&mut self, dir: &mut OpenDir<'a>) -> Result<Option<OpenDir<'a>>> {
        let view = self.view;
        let mut entered = None;
        self.work += SEEK_WORK;
        let mut visit = |key: &[u8], value: Option<&[u8]>| -> Result<bool> {
            if self.is_full() {
                self.end_page(dir, keys::name_of(key)?)?;
                return Ok(false);
            }
            self.visit_marker(dir, key)?;
            if let Some(value) = value
                && let Some(subdir) = self.visit(dir, key, value)?
            {
                entered = Some((keys::successor(key), subdir));
            } else if let Some(inode) = dir.with_markers
                && let Some(hidden) = hidden_dir(view, inode, &keys::name_of(key)?)?
                && let Some(subdir) = self.visit(dir, key, &encode(&hidden))?
            {
                entered = Some((keys::successor(key), subdir));
            }
            Ok(entered.is_none())
        };
        let end = dir.end.as_deref();
        match dir.with_markers {
            _ if end.is_some_and(|end| dir.start[..] >= *end) => {}
            Some(inode) => scan_with_trash(view, inode, &dir.start, end, &mut visit)?,
            None => view.scan(&dir.start, end, &mut |key, value| visit(key, Some(value)))?,
        }
        if let Some((rest, subdir)) = entered {
            dir.start = rest;
            return Ok(Some(subdir));
        }
        if self.page.next.is_none()
            && let Some(name) = dir.locked.take()
        {
            self.end_page(dir, name)?;
        }
        Ok(None)
    }

    /// A page tests at least one entry, so that every search ends.
    fn is_full(&self) -> bool {
        self.page.scanned > 0
            && (self.work >= self.work_max
                || self.seen.is_spent()
                || self.page_bytes >= PAGE_BYTES_MAX
                || self.page.items.len() >= page_limit(self.request.limit as usize))
    }

    /// Ends the page before a name. Only an intent can keep it from advancing.
    fn end_page(&mut self, dir: &OpenDir<'_>, name: Name) -> Result<()> {
        let mut next = FindPosition::of(&dir.path, &self.request.dir);
        next.0.push(name);
        if next <= self.request.from {
            return Err(Reason::NameLocked.at(&dir.path));
        }
        self.page.next = Some(next);
        Ok(())
    }

    /// Tests the versions behind the delete marker of the name with this key, if that is wanted.
    #[inline]
    fn visit_marker(&mut self, dir: &OpenDir<'_>, key: &[u8]) -> Result<()> {
        let Some(inode) = dir.with_markers else {
            return Ok(());
        };
        let name = keys::name_of(key)?;
        // An earlier page has tested the ancestors of the position.
        if dir.from.len() > 1 && dir.from[0] == name {
            return Ok(());
        }
        self.work += 3 * SEEK_WORK;
        self.page.scanned += 1;
        let marker = markers::find(self.view, inode, &name)?;
        marker.map_or(Ok(()), |it| self.visit_public(dir, key, it.row.entry))
    }

    /// Tests whether a file is public. No request can name one that has no valid path.
    fn visit_public(&mut self, dir: &OpenDir<'_>, key: &[u8], entry: Entry) -> Result<()> {
        if let (Some(chain), Ok(path)) = (VersionChain::of(entry), dir.path_of(key)) {
            let found = public_file(self.seen.at(path.as_str(), &dir.ancestors), chain);
            self.push_public(path, found)?;
        }
        Ok(())
    }

    /// Tests an entry by its key. Returns it if it must be entered.
    #[inline]
    fn visit(
        &mut self,
        dir: &OpenDir<'a>,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<OpenDir<'a>>> {
        let name = keys::entry_name(key);
        let from = match dir.from {
            [first, below @ ..] if first.as_str().as_bytes() == name => below,
            _ => &[],
        };
        let pattern_bytes = self.request.filter.name.as_ref().map_or(0, String::len);
        self.work += 1 + (value.len() + name.len() * pattern_bytes) / STEPS_PER_WORK;
        // An earlier page has tested the ancestors of the position.
        self.page.scanned += u64::from(from.is_empty());
        let is_candidate = from.is_empty() && self.matcher.matches_name(name);
        if name.len() > dir.name_bytes_max
            && let Err(mut error) = dir.path_of(key)
        {
            error.hint = Some("move a directory above it closer to /".into());
            self.push_error(error);
            return Ok(None);
        }
        if !is_candidate && value.get(1) == Some(&FILE_VARIANT) {
            return Ok(None);
        }
        self.visit_record(dir, key, value, is_candidate, from)
    }

    /// Continues [`visit`](Self::visit) for a directory, or for a file whose name matches.
    fn visit_record(
        &mut self,
        dir: &OpenDir<'a>,
        key: &[u8],
        value: &[u8],
        is_candidate: bool,
        from: &'a [Name],
    ) -> Result<Option<OpenDir<'a>>> {
        self.work += DECODE_WORK;
        let entry: Entry = decode(value)?;
        let bytes = listed_bytes(&entry, value.len(), self.request.attrs);
        let level = dir.depth + 1 - self.top_depth;
        let descends = self
            .request
            .depth_max
            .is_none_or(|max| level < max as usize);
        let seen = self.seen;
        let bare = bare_info(&entry);
        match entry {
            _ if !is_candidate && !descends => {}
            Entry::File { .. } if self.request.public => self.visit_public(dir, key, entry)?,
            Entry::File { mut file, .. } => {
                let work = &mut self.work;
                if self
                    .matcher
                    .matches_record(file.kind(), file.size, Some(&file.attrs))
                    && uncoded::test(self.view, &self.header, self.request, &mut file, work)?
                {
                    let path = dir.path_of(key)?;
                    let access = seen.at(path.as_str(), &dir.ancestors);
                    let info = self
                        .request
                        .attrs
                        .then(|| access.listed_file(file))
                        .transpose()?;
                    self.push_match(path, info.map_or(bare, EntryInfo::File), bytes);
                }
            }
            Entry::Junction { id, .. } => {
                let path = dir.path_of(key)?;
                self.page_bytes += path.as_str().len() + bytes;
                self.page.items.push(FindItem::Junction(path, id));
            }
            Entry::Dir { inode, .. } => {
                // Building the path takes time for each of its names.
                self.work += SEEK_WORK + dir.depth;
                let record = dir_record(self.view, inode)?;
                let path = dir.path_of(key)?;
                let access = seen.at(path.as_str(), &dir.ancestors);
                let shard = self.header.group;
                let attrs = Some(&record.attrs);
                if is_candidate && self.request.public {
                    self.push_public(path.clone(), public_dir(access, shard, inode, &record))?;
                } else if is_candidate && self.matcher.matches_record(Kind::Dir, 0, attrs) {
                    let describe = || dir_info(access, shard, inode, record.clone());
                    let info = self.request.attrs.then(describe).transpose()?;
                    self.push_match(path.clone(), info.map_or(bare, EntryInfo::Dir), bytes);
                }
                if descends {
                    return self.open(&path, access, inode, &record, from);
                }
            }
        }
        Ok(None)
    }

    /// Returns whether the totals of a directory cover all that a walk would show below it. They
    /// know nothing of child shards, pending transactions or the modes of subdirectories. An
    /// administrator can at most miss the error for a denied bucket that has no matches.
    fn can_use_totals(&self, inode: Inode, dir: &DirRecord) -> bool {
        if dir.stats.junctions > 0 || self.request.public {
            return false;
        }
        if self.intent_dirs.contains(&inode) {
            return false;
        }
        self.seen.user.admin || dir.stats.dirs == 0
    }

    /// Returns whether the totals of a directory prove that nothing below it is to be reported.
    fn has_no_matches(&self, dir: &DirRecord) -> bool {
        let filter = &self.request.filter;
        let stats = &dir.stats;
        let candidates = match filter.kind {
            _ if filter.size.is_some() => stats.files,
            None => stats.entries,
            Some(Kind::File) => stats.files,
            Some(Kind::Dir) => stats.dirs,
            Some(_) => stats
                .entries
                .wrapping_sub(stats.files)
                .wrapping_sub(stats.dirs),
        };
        let newest = dir.newest.mtime.wall_time();
        let is_too_old = filter.modified_min.is_some_and(|min| newest < min);
        // Sparse files can make `stats.bytes` wrap.
        let is_too_small = filter
            .size
            .is_some_and(|test| stats.bytes < test.bytes_min())
            && dir.subtree_fields().bytes_high == 0;
        candidates == 0 || is_too_old || is_too_small
    }

    /// Adds the result of a test. One tenant's costly policy does not end the search of all.
    fn push_public(&mut self, path: DfsPath, found: Result<Option<EntryInfo>>) -> Result<()> {
        match found {
            Ok(Some(info)) => {
                let bytes = codec::encoded_len(&info);
                self.push_match(path, info, bytes);
            }
            Ok(None) => {}
            Err(error) if error.code == Code::Denied => self.push_error(error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn push_match(&mut self, path: DfsPath, info: EntryInfo, info_bytes: usize) {
        self.page_bytes += path.as_str().len() + info_bytes;
        self.page.items.push(FindItem::Match(path, info));
    }

    fn push_error(&mut self, error: Error) {
        let path_bytes = error.path.as_ref().map_or(0, String::len);
        self.page_bytes += path_bytes + error.message.len() + ERROR_BYTES;
        self.page.items.push(FindItem::Failed(error.into()));
    }
}

impl OpenDir<'_> {
    fn path_of(&self, key: &[u8]) -> Result<DfsPath> {
        self.path.join(&keys::name_of(key)?)
    }
}
