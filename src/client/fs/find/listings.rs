//! Searches a tree by listing all its directories.

use crate::client::Client;
use crate::fs::find::step::FindStep;
use crate::fs::walk::{TreeWalk, WalkEntry, WalkOptions, WalkStep, is_gone};
use dfs_core::error::Result;
use dfs_core::types::{Kind, Name, ReadLevel};
use dfs_proto::{FindPosition, FindRequest, Matcher};
use std::sync::Arc;

pub(super) struct ListingSearch {
    client: Client,
    request: FindRequest,
    level: ReadLevel,
    matcher: Arc<Matcher>,
    walk: TreeWalk,
    /// The walk has not reached the request's position yet.
    is_seeking: bool,
    /// A page has arrived since the last [`FindStep::Progress`].
    has_new_page: bool,
    /// The entry at that step's position, which is still to be tested.
    untested: Option<Box<WalkEntry>>,
}

impl ListingSearch {
    pub(super) fn new(
        client: &Client,
        request: &FindRequest,
        level: ReadLevel,
        matcher: &Arc<Matcher>,
    ) -> Self {
        let options = WalkOptions {
            attrs: request.reads_attributes(),
            level,
            depth_max: request.depth_max.map(|max| max as usize),
            ..WalkOptions::default()
        };
        let mut walk = client.fs().walk(&request.dir, options);
        walk.start_after(request.from.0.first().and_then(name_before));
        ListingSearch {
            client: client.clone(),
            request: request.clone(),
            level,
            matcher: matcher.clone(),
            walk,
            is_seeking: true,
            has_new_page: false,
            untested: None,
        }
    }

    pub(super) async fn next(&mut self, scanned: &mut u64) -> Result<Option<FindStep>> {
        loop {
            if let Some(entry) = self.untested.take() {
                *scanned += 1;
                if let Some(step) = self.test(*entry).await? {
                    return Ok(Some(step));
                }
            }
            match self.walk.try_next().await? {
                None => return Ok(None),
                Some(WalkStep::Failed(error)) => return Ok(Some(FindStep::Failed(error))),
                Some(WalkStep::Page) => self.has_new_page = true,
                Some(WalkStep::Leave(_)) => {}
                Some(WalkStep::Entry(entry)) => {
                    self.is_seeking = self.is_seeking && self.seek(&entry);
                    if self.is_seeking {
                        continue;
                    }
                    let entry = self.untested.insert(entry);
                    if std::mem::take(&mut self.has_new_page) {
                        let position = FindPosition::of(&entry.path, &self.request.dir);
                        return Ok(Some(FindStep::Progress(position)));
                    }
                }
            }
        }
    }

    /// Steers the walk towards the request's position. Returns false once it is there.
    fn seek(&mut self, entry: &WalkEntry) -> bool {
        let position = FindPosition::of(&entry.path, &self.request.dir);
        if position >= self.request.from {
            return false;
        }
        match self.request.from.0.strip_prefix(&position.0[..]) {
            Some([next, ..]) if entry.info.kind() == Kind::Dir => {
                self.walk.start_after(name_before(next));
            }
            _ => self.walk.prune(),
        }
        true
    }

    async fn test(&mut self, mut entry: WalkEntry) -> Result<Option<FindStep>> {
        // A listing leaves the root of an unavailable shard bare. That is not a mismatch.
        if entry.info.attrs().is_none() && self.request.filter.needs_attributes() {
            match Box::pin(self.client.fs().stat(&entry.path, self.level)).await {
                Err(error) if is_gone(&error) => return Ok(None),
                info => entry.info = info?,
            }
        }
        let is_match = self.matcher.matches(entry.name.as_str(), &entry.info);
        Ok(is_match.then_some(FindStep::Match(entry.path, entry.info)))
    }
}

/// Returns a name that sorts shortly before this one, because a listing starts after a name.
fn name_before(name: &Name) -> Option<Name> {
    let mut stem = name.as_str().to_owned();
    let lower = ('\0'..stem.pop()?).rfind(|c| *c != '/')?;
    let close = Name::parse(&format!("{stem}{lower}{}", char::MAX));
    close.or_else(|_| Name::parse(&stem)).ok()
}
