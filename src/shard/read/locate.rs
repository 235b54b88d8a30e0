//! Pure: finds an entry by its id and a path that it once had. A mount needs that after another
//! client has renamed the entry or one of its ancestors.
//!
//! Unlike a [`Trace`](super::Trace), the search does not know when the entry had that path. So it
//! reads the change rows from the newest back, for one that names the id or moves an ancestor of
//! the path, and follows the path forward from each such row.
//!
//! 1. A path is returned only if it leads to the id now. A false lead costs only time.
//! 2. Ids are easy to guess, so a path is returned only if the user could find it by listing.

use crate::read::paths::{LookupResult, UserView};
use crate::read::records::{header, parent_link};
use crate::read::trace::{STEP_ROWS_MAX, rows_after};
use crate::read::unchecked::lookup;
use crate::schema::records::{ChangeRow, Header, LoggedChange, ParentLink};
use crate::schema::steps::Principal;
use crate::state::resolve::strip_shard_prefix;
use dfs_access::{Action, Subject};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, FileId, GroupId, Revision};
use dfs_proto::Located;
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Steps of one search. They cover up to a million changes.
const STEPS_MAX: u32 = 512;
/// Rows that the first step in a shard reads. The change is usually a recent one.
const FIRST_ROWS_MAX: u64 = 256;
/// Leads after which a step ends, so that its response stays small.
const STEP_LEADS_MAX: usize = 16;

/// The state of a search. Its caller runs each [`Probe`] in the shard that the probe names.
#[derive(Debug)]
pub struct Search {
    id: FileId,
    last_known: DfsPath,
    /// The last one is the next to follow.
    leads: Vec<Lead>,
    /// The paths at which the search has entered a shard.
    entered: BTreeSet<DfsPath>,
    steps: u32,
    has_seen_id: bool,
    result: Located,
}

/// One step of a [`Search`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    id: FileId,
    last_known: DfsPath,
    lead: Lead,
}

/// A path that the entry may have, or may have had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lead {
    path: DfsPath,
    when: When,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum When {
    Now,
    /// Before this revision of a shard, or at it; `None`: before the present one.
    Before(GroupId, Option<Revision>),
    /// Just after this revision of a shard.
    After(GroupId, Revision),
}

/// The result of a [`Probe`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    found: Option<DfsPath>,
    /// A lead has ended with a removal.
    is_removed: bool,
    /// A row names the id, so the changelog has all that has happened to the entry since.
    has_seen_id: bool,
    /// The most likely one comes first.
    leads: Vec<Lead>,
}

/// What a change row does to a path.
enum Fate {
    Moved(DfsPath),
    /// It became this path in another shard.
    Left(DfsPath),
    Removed,
}

impl Search {
    /// Starts at the last known path.
    pub fn new(id: FileId, last_known: DfsPath) -> Search {
        Search {
            id,
            leads: vec![When::Now.at(last_known.clone())],
            last_known,
            entered: BTreeSet::new(),
            steps: 0,
            has_seen_id: false,
            result: Located::Unknown,
        }
    }

    /// Returns the next step; `None`: the search has ended.
    pub fn next_probe(&mut self) -> Option<Probe> {
        let lead = std::iter::from_fn(|| self.leads.pop())
            .find(|lead| lead.when != When::Now || self.entered.insert(lead.path.clone()))?;
        self.steps += 1;
        (self.steps <= STEPS_MAX).then(|| Probe {
            id: self.id,
            last_known: self.last_known.clone(),
            lead,
        })
    }

    /// Records the result of a step.
    pub fn record(&mut self, probed: Probed) {
        self.leads.extend(probed.leads.into_iter().rev());
        self.has_seen_id |= probed.has_seen_id;
        if let Some(path) = probed.found {
            self.result = Located::At(path);
            self.leads.clear();
        } else if probed.is_removed {
            self.result = Located::Removed;
        }
    }

    /// Returns what the search has found.
    pub fn finish(self) -> Located {
        match self.result {
            Located::Removed if !self.has_seen_id => Located::AncestorRemoved,
            result => result,
        }
    }
}

impl Probe {
    /// Returns the shard to ask; `None`: the one that owns [`Probe::path`].
    pub fn shard(&self) -> Option<GroupId> {
        match self.lead.when {
            When::Now => None,
            When::Before(shard, _) | When::After(shard, _) => Some(shard),
        }
    }

    /// Returns the path at which the step starts.
    pub fn path(&self) -> &DfsPath {
        &self.lead.path
    }
}

impl When {
    fn at(self, path: DfsPath) -> Lead {
        Lead { path, when: self }
    }
}

impl Probed {
    fn add(&mut self, more: Probed) {
        self.is_removed |= more.is_removed;
        self.leads.extend(more.leads);
    }
}

impl From<Lead> for Probed {
    fn from(lead: Lead) -> Probed {
        Probed {
            leads: vec![lead],
            ..Probed::default()
        }
    }
}

/// Runs one step of a search.
///
/// # Errors
/// `busy` while a transaction or a stale route is in the way; `corrupt` for a corrupt record.
pub fn probe(view: &dyn KeyspaceRead, user: &Principal, probe: &Probe) -> Result<Probed> {
    let link = parent_link(view)?;
    let prober = Prober {
        view,
        seen: UserView::new(view, user),
        probe,
        header: header(view)?,
        prefix: link.as_ref().map_or(String::new(), ParentLink::prefix),
        link,
    };
    let path = probe.path();
    match probe.lead.when {
        When::Now => match prober.look_at(path) {
            Ok(Some(probed)) => Ok(probed),
            Ok(None) => prober.search_back(path, None),
            Err(error) if error.code == Code::Redirect => Err(Reason::PreparationOutdated.into()),
            Err(error) => Err(error),
        },
        When::Before(_, upto) => prober.search_back(path, upto),
        When::After(_, revision) => prober.follow(path.clone(), revision),
    }
}

/// A probe in one state of a shard.
struct Prober<'a> {
    view: &'a dyn KeyspaceRead,
    seen: UserView<'a>,
    probe: &'a Probe,
    header: Header,
    link: Option<ParentLink>,
    /// The path of the shard's root; empty for `/`.
    prefix: String,
}

impl Prober<'_> {
    /// Returns `None` unless the entry is at this path.
    fn look_at(&self, path: &DfsPath) -> Result<Option<Probed>> {
        let id = match lookup(self.view, path) {
            Ok(LookupResult::File { file, .. }) => file.attrs.id,
            Ok(LookupResult::Dir { record, .. }) => record.attrs.id,
            Ok(LookupResult::Junction { id, .. }) => id,
            Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => return Ok(None),
            Err(error) => return Err(error),
        };
        if id != self.probe.id {
            return Ok(None);
        }
        Ok(Some(Probed {
            found: self.may_learn(path)?.then(|| path.clone()),
            ..Probed::default()
        }))
    }

    /// Returns whether the user may look up a path that exists, and list the ancestors that
    /// hold a name which the user did not send (rule 2).
    fn may_learn(&self, path: &DfsPath) -> Result<bool> {
        let (walk, _) = self.seen.walk(path)?;
        let access = self.seen.after(path, &walk);
        let known = &self.probe.last_known;
        let from_start = path.names().zip(known.names());
        let from_end = path.names().rev().zip(known.names().rev());
        let start = from_start.take_while(|(new, old)| new == old).count();
        let end = path.depth() - from_end.take_while(|(new, old)| new == old).count();
        Ok(access.may(Action::Lookup, Subject::Name)?
            && access.may_list_ancestors(Action::ListNames, start..end)?)
    }

    /// Reads some rows, from `upto` back, for leads.
    fn search_back(&self, path: &DfsPath, upto: Option<Revision>) -> Result<Probed> {
        let shard = self.header.group;
        let trimmed = self.header.changes_trimmed;
        let rows = upto.map_or(FIRST_ROWS_MAX, |_| STEP_ROWS_MAX);
        let upto = upto.map_or(self.header.revision, |it| it.min(self.header.revision));
        let mut after = Revision(upto.0.saturating_sub(rows)).max(trimmed);
        let mut probed = Probed::default();
        for (revision, row) in rows_after(self.view, after, upto)?.into_iter().rev() {
            if probed.leads.len() == STEP_LEADS_MAX || self.seen.is_spent() {
                after = revision;
                break;
            }
            // No row before one that names the id matters. The newer leads do: the entry may have
            // left this shard since, and have come back below one of its junctions.
            if let Some((at, fate)) = self.own_fate(&row) {
                probed.add(self.go_on(&at, fate, revision)?);
                probed.has_seen_id = true;
                return Ok(probed);
            }
            // A row for the path itself is about another entry, and a creation about a new one.
            let is_ancestor =
                |relative: &str| self.below(path, relative).is_some_and(|it| !it.is_empty());
            let moves_ancestor = match &row.change {
                LoggedChange::Removed | LoggedChange::MovedOut { .. } => is_ancestor(&row.path),
                LoggedChange::Renamed { from, .. } => is_ancestor(from),
                LoggedChange::Exchanged { with, .. } => is_ancestor(with) || is_ancestor(&row.path),
                _ => false,
            };
            if moves_ancestor && let Some(fate) = self.fate(path, &row) {
                probed.add(self.go_on(path, fate, revision)?);
            }
        }
        // The parent has the rows from before this shard was split off.
        let earlier = if after > trimmed {
            Some(When::Before(shard, Some(after)))
        } else {
            (self.link.as_ref()).map(|link| When::Before(link.parent, None))
        };
        (probed.leads).extend(earlier.map(|when| when.at(path.clone())));
        Ok(probed)
    }

    /// Applies some of the rows after `revision` to a path.
    fn follow(&self, mut path: DfsPath, mut revision: Revision) -> Result<Probed> {
        if revision < self.header.changes_trimmed {
            return Ok(Probed::default());
        }
        let rows = rows_after(self.view, revision, self.header.revision)?;
        let has_more = rows.len() as u64 == STEP_ROWS_MAX;
        for (at, row) in rows {
            revision = at;
            match self.fate(&path, &row) {
                None => {}
                Some(Fate::Moved(to)) => path = to,
                Some(fate) => return self.go_on(&path, fate, revision),
            }
        }
        if has_more {
            return Ok(When::After(self.header.group, revision).at(path).into());
        }
        match self.look_at(&path) {
            Err(error) if error.code == Code::Redirect => Ok(When::Now.at(path).into()),
            probed => Ok(probed?.unwrap_or_default()),
        }
    }

    /// Returns what follows from the fate of `path` at a revision.
    fn go_on(&self, path: &DfsPath, fate: Fate, revision: Revision) -> Result<Probed> {
        Ok(match fate {
            Fate::Moved(to) => When::After(self.header.group, revision).at(to).into(),
            Fate::Left(to) => When::Now.at(to).into(),
            Fate::Removed => Probed {
                is_removed: match self.seen.lookup(path) {
                    Err(error) if error.code == Code::Corrupt => return Err(error),
                    found => !found.is_err_and(|error| error.code == Code::Denied),
                },
                ..Probed::default()
            },
        })
    }

    /// Returns the path of a row that names the entry, and what became of the entry.
    fn own_fate(&self, row: &ChangeRow) -> Option<(DfsPath, Fate)> {
        let id = self.probe.id;
        let fate = match &row.change {
            LoggedChange::Renamed { replaced, .. } if *replaced == Some(id) => Fate::Removed,
            LoggedChange::Exchanged { with, other } if *other == id => self.moved_to(with, "")?,
            _ if row.id != id => return None,
            LoggedChange::Removed => Fate::Removed,
            LoggedChange::MovedOut { to } => self.moved_to(to, "")?,
            _ => self.moved_to(&row.path, "")?,
        };
        Some((self.absolute(&row.path, "")?, fate))
    }

    /// Returns what a row does to a path, if anything.
    fn fate(&self, path: &DfsPath, row: &ChangeRow) -> Option<Fate> {
        match (&row.change, self.below(path, &row.path)) {
            // Another entry has taken the name, or none has it.
            (
                LoggedChange::Removed | LoggedChange::Created(_) | LoggedChange::Renamed { .. },
                Some(_),
            ) => Some(Fate::Removed),
            (
                LoggedChange::MovedOut { to } | LoggedChange::Exchanged { with: to, .. },
                Some(rest),
            ) => self.moved_to(to, rest),
            (
                LoggedChange::Renamed { from, .. } | LoggedChange::Exchanged { with: from, .. },
                None,
            ) => self.moved_to(&row.path, self.below(path, from)?),
            _ => None,
        }
    }

    /// Returns the rest of a path that is at or below the path of a row: empty, or with a leading
    /// `/`.
    fn below<'p>(&self, path: &'p DfsPath, relative: &str) -> Option<&'p str> {
        let inside = path.as_str().strip_prefix(&self.prefix)?;
        strip_shard_prefix(inside.strip_prefix('/')?, relative).filter(|_| !relative.is_empty())
    }

    /// In a row, only a path in another shard is absolute.
    fn moved_to(&self, to: &str, rest: &str) -> Option<Fate> {
        if to.starts_with('/') {
            DfsPath::parse(&[to, rest].concat()).ok().map(Fate::Left)
        } else {
            self.absolute(to, rest).map(Fate::Moved)
        }
    }

    fn absolute(&self, relative: &str, rest: &str) -> Option<DfsPath> {
        DfsPath::parse(&[&self.prefix, "/", relative, rest].concat()).ok()
    }
}
