//! Lists a directory of the snapshot page by page. In a versioned tree, it adds the names that had versions
//! but no file.

use crate::create::live::{HiddenDirs, LiveName, LiveNames};
use crate::create::run::BackupRun;
use dfs_client::{DirInfo, EntryInfo, ListOptions};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Kind, Name, ReadLevel};
use std::collections::VecDeque;

/// Entries in one page. Each directory in progress holds two pages, at about 500 bytes an entry.
const PAGE_ENTRIES: usize = 512;

/// What a page has under one name. A removed file precedes the directory that has taken its name.
pub(super) enum Listed {
    Entry(Name, EntryInfo),
    Removed(LiveName),
    HiddenDir(Name, Box<DirInfo>),
}

/// A cursor over a directory.
pub(super) struct DirPages<'a> {
    run: &'a BackupRun,
    path: &'a DfsPath,
    /// `None` outside a versioned tree, and if the directory was not found.
    pub(super) live: Option<LiveNames>,
    hidden_dirs: HiddenDirs,
    entries: VecDeque<(Name, EntryInfo)>,
    after: Option<Name>,
    has_more: bool,
    /// The listing lacks entries or histories, and that was reported.
    pub(super) has_failures: bool,
}

impl<'a> DirPages<'a> {
    pub(super) fn new(run: &'a BackupRun, path: &'a DfsPath) -> DirPages<'a> {
        DirPages {
            run,
            path,
            live: None,
            hidden_dirs: HiddenDirs::default(),
            entries: VecDeque::new(),
            after: None,
            has_more: true,
            has_failures: false,
        }
    }

    /// Makes it list only the history at a live path, for a directory that the snapshot lacks.
    pub(super) fn use_hidden(&mut self, live_path: &DfsPath) {
        self.has_more = false;
        self.hidden_dirs = HiddenDirs::of(live_path);
        self.live = Some(LiveNames::at(live_path.clone(), None));
    }

    /// Makes it list the removed names too. `dir` is the directory in the snapshot.
    pub(super) async fn add_removed(&mut self, dir: &DirInfo, is_in_versioned: bool) -> Result<()> {
        let found = LiveNames::open(self.run, self.path, dir.attrs.id, is_in_versioned).await;
        match self.run.unless_history_fails(self.path, found).await? {
            Some(Some(live)) => {
                if dir.has_markers() {
                    self.hidden_dirs = HiddenDirs::of(&live.dir);
                }
                self.live = Some(live);
            }
            Some(None) if !dir.has_markers() => {}
            Some(None) => {
                let text = "it was removed after the snapshot, so its delete markers are left out";
                self.run.warn(self.path, text.into()).await;
            }
            None => self.has_failures = true,
        }
        Ok(())
    }

    /// Returns the next page; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Listed>>> {
        let mut page = Vec::new();
        while page.len() < PAGE_ENTRIES {
            if self.entries.is_empty() && self.has_more {
                if !page.is_empty() {
                    break;
                }
                self.read_entries().await?;
                continue;
            }
            let filled = self.hidden_dirs.fill(self.run).await;
            self.has_failures |= self
                .run
                .unless_history_fails(self.path, filled)
                .await?
                .is_none();
            let next = self.entries.front();
            let hidden = self.hidden_dirs.found.front().map(|it| &it.0);
            let last = next.map(|it| &it.0).into_iter().chain(hidden).min();
            if let Some(live) = &mut self.live {
                let found = live.next_up_to(self.run, last).await;
                match self.run.unless_history_fails(self.path, found).await? {
                    Some(Some(found)) => {
                        let is_file = next.is_some_and(|(name, info)| {
                            *name == found.name && info.kind() != Kind::Dir
                        });
                        page.extend((!is_file).then_some(Listed::Removed(found)));
                        continue;
                    }
                    Some(None) => {}
                    None => self.has_failures = true,
                }
            }
            let is_due = |(name, _): &mut (Name, _)| next.is_none_or(|next| *name <= next.0);
            if let Some((name, dir)) = self.hidden_dirs.found.pop_front_if(is_due) {
                let is_listed = next.is_some_and(|it| it.0 == name && it.1.kind() == Kind::Dir);
                page.extend((!is_listed).then_some(Listed::HiddenDir(name, dir)));
                continue;
            }
            match self.entries.pop_front() {
                Some((name, info)) => page.push(Listed::Entry(name, info)),
                None => break,
            }
        }
        Ok((!page.is_empty()).then_some(page))
    }

    async fn read_entries(&mut self) -> Result<()> {
        let options = ListOptions {
            after: self.after.take(),
            limit: Some(PAGE_ENTRIES as u64),
            attrs: true,
            level: ReadLevel::Linearizable,
        };
        let mut pages = self.run.client.fs().list(self.path, options);
        let page = pages.next_page().await;
        let Some(page) = self.run.unless_unreadable(self.path, page).await? else {
            self.has_failures = true;
            self.has_more = false;
            // The files that are not listed would seem removed.
            self.live = None;
            self.hidden_dirs = HiddenDirs::default();
            return Ok(());
        };
        let page = page.expect("even an empty directory has one page");
        self.has_more = page.more;
        self.after = page.last_name().cloned();
        self.entries = page.entries.into();
        Ok(())
    }
}
