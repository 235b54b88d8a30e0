//! Pure: searches the part of a tree that one shard has, in pages of bounded work. The result is
//! that of listing every directory as the same user, including the errors.

use crate::read::listing::list::{listed_bytes, page_limit};
use crate::read::paths::{UserView, dir_info, file_info};
use crate::read::records::{dir_record, header, interval_at};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, Header, decode};
use crate::schema::steps::Principal;
use crate::state::intents::first_locked_name;
use crate::state::permission::{READ, SEARCH};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::{Error, Reason, Result};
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
        let (inode, record, user) = self.readable_dir(&request.dir)?;
        let header = header(self.view)?;
        let names = interval_at(self.view, &header, inode, request.from.first_name())?;
        let next_range = names
            .ok_or_else(|| Reason::WrongShard.at(&request.dir))?
            .end;
        let mut search = Search {
            view: self.view,
            user,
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
        let allowed = search.check_listing(&record, search.top_depth);
        allowed.map_err(|reason| reason.at(&request.dir))?;
        let mut open = Vec::new();
        if request.depth_max != Some(0) && !search.can_skip(inode, &record) {
            let mut top = search.open(request.dir.clone(), inode, &record, &request.from.0)?;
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
}

/// The state of one request.
struct Search<'a> {
    view: &'a dyn KeyspaceRead,
    user: &'a Principal,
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
    /// Whether the user may look up its names.
    searchable: Result<(), Reason>,
    /// A longer name has no valid path.
    name_bytes_max: usize,
}

impl<'a> Search<'a> {
    /// Finds the keys to read in a directory that the user may list.
    fn open(
        &self,
        path: DfsPath,
        inode: Inode,
        record: &DirRecord,
        from: &'a [Name],
    ) -> Result<OpenDir<'a>> {
        let depth = path.depth();
        let mut prefix = keys::rows_of(keys::ENTRIES, inode);
        if record.stats.dirs == 0 && self.can_use_totals(inode, record) {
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
        Ok(OpenDir {
            path,
            depth,
            start,
            end,
            locked,
            from,
            searchable: self.user.search(&record.attrs, depth),
            name_bytes_max,
        })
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
        if dir.end.as_ref().is_none_or(|end| dir.start < *end) {
            view.scan(&dir.start, dir.end.as_deref(), &mut |key, value| {
                if self.is_full() {
                    self.end_page(dir, keys::name_of(key)?)?;
                    return Ok(false);
                }
                let Some(subdir) = self.visit(dir, key, value)? else {
                    return Ok(true);
                };
                entered = Some((keys::successor(key), subdir));
                Ok(false)
            })?;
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
        match entry {
            _ if !is_candidate && !descends => {}
            Entry::File { file, .. } => {
                if self
                    .matcher
                    .matches_record(file.kind(), file.size, Some(&file.attrs))
                {
                    let info = EntryInfo::File(file_info(self.user, file));
                    self.push_match(dir.path_of(key)?, info, bytes);
                }
            }
            Entry::Junction { id, .. } => {
                let path = dir.path_of(key)?;
                self.page_bytes += path.as_str().len() + bytes;
                self.page.items.push(FindItem::Junction(path, id));
            }
            Entry::Dir { inode, .. } => {
                self.work += SEEK_WORK;
                let record = dir_record(self.view, inode)?;
                if is_candidate
                    && self
                        .matcher
                        .matches_record(Kind::Dir, 0, Some(&record.attrs))
                {
                    let info = dir_info(self.user, self.header.group, inode, record.clone());
                    self.push_match(dir.path_of(key)?, EntryInfo::Dir(info), bytes);
                }
                match dir
                    .searchable
                    .and(self.check_listing(&record, dir.depth + 1))
                {
                    _ if !descends => {}
                    Err(reason) => self.push_error(reason.at(dir.path_of(key)?)),
                    Ok(()) if self.can_skip(inode, &record) => {}
                    Ok(()) => {
                        // Building the path takes time for each of its names.
                        self.work += dir.depth;
                        return self.open(dir.path_of(key)?, inode, &record, from).map(Some);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Checks the permissions that a listing needs on the directory itself.
    fn check_listing(&self, dir: &DirRecord, depth: usize) -> Result<(), Reason> {
        if !self.user.may(&dir.attrs, READ) {
            return Err(Reason::NoReadPermission);
        }
        if self.request.reads_attributes() {
            self.user.search(&dir.attrs, depth)?;
        }
        Ok(())
    }

    /// Returns whether the totals of a directory cover all that a walk would show below it. They
    /// know nothing of child shards, pending transactions or the modes of subdirectories.
    fn can_use_totals(&self, inode: Inode, dir: &DirRecord) -> bool {
        if dir.stats.junctions > 0 {
            return false;
        }
        if self.intent_dirs.contains(&inode) {
            return false;
        }
        self.user.admin || (dir.stats.dirs == 0 && self.user.may(&dir.attrs, SEARCH))
    }

    /// Returns whether the totals of a directory prove that nothing below it is to be reported.
    fn can_skip(&self, inode: Inode, dir: &DirRecord) -> bool {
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
        (candidates == 0 || is_too_old || is_too_small) && self.can_use_totals(inode, dir)
    }

    fn push_match(&mut self, path: DfsPath, mut info: EntryInfo, info_bytes: usize) {
        if !self.request.attrs {
            info = EntryInfo::Bare {
                id: info.id(),
                kind: info.kind(),
            };
        }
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
