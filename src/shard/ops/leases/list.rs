//! Pure: lists the locks, locked ranges and delegations of a shard, in that order.
//!
//! The cursor is a key, which the client sees and may forge. It never contains a name that the user
//! may not list, and no such name is compared with it.

use crate::ops::leases::query::permitted_dir;
use crate::read::{Metered, UserView};
use crate::schema::delegations::{Delegation, FENCES};
use crate::schema::keys;
use crate::schema::leases::{Lease, LockedFile, Place};
use crate::schema::records::{Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::steps::Principal;
use crate::state::intents::has_path;
use crate::state::leases::ranges;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, resolve};
use bytes::Bytes;
use dfs_access::{Action, Ancestors, Subject};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Inode, ShardTime};
use dfs_proto::{Held, ListedKind, ListedLease, LockPage, LockScope};
use dfs_store::KeyspaceRead;

/// Records and ranges after which a page ends. With the longest paths, it has 2 MiB.
const SCANNED_MAX: usize = 512;

/// Returns a page of the leases at or below `top` that are in force at `now` and that the user may
/// see, and the lock on the entries of its directory.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn list(
    view: &dyn KeyspaceRead,
    user: &Principal,
    top: &DfsPath,
    from: Option<&Bytes>,
    now: ShardTime,
) -> Result<LockPage> {
    if !has_path(view)? {
        return Ok(LockPage::default());
    }
    let metered = Metered::new(view);
    let mut lister = Lister {
        batch: WriteBatch::new(&metered)?,
        seen: UserView::new(view, user),
        top,
        now,
        scanned: 0,
        page: LockPage::default(),
    };
    let mut cursor = from.cloned().unwrap_or_default();
    while let Some(next) = lister.step(&cursor)? {
        lister.scanned += 1;
        if lister.scanned >= SCANNED_MAX || metered.is_spent() || lister.seen.is_spent() {
            lister.page.next = Some(next);
            return Ok(lister.page);
        }
        cursor = next;
    }
    lister.page.child_shards = junctions::children_towards(&mut lister.batch, top)?;
    Ok(lister.page)
}

struct Lister<'a> {
    batch: WriteBatch<'a>,
    seen: UserView<'a>,
    top: &'a DfsPath,
    now: ShardTime,
    scanned: usize,
    page: LockPage,
}

impl Lister<'_> {
    /// Visits the next directory, file or delegation, and returns the cursor after it.
    fn step(&mut self, cursor: &[u8]) -> Result<Option<Bytes>> {
        let without_name = &cursor[..cursor.len().min(keys::lock(Inode(0), None).len())];
        if let Some((key, _)) = self.first(&[keys::LOCKS], without_name)? {
            return self.visit_dir(keys::inode_of(&key)?, cursor);
        }
        if let Some((key, row)) = self.first(&[keys::RANGE_LOCKS], cursor)? {
            self.visit_file(&key, decode(&row)?)?;
            return Ok(Some(keys::successor(&key)));
        }
        // By fence, because the keys of the rows contain paths.
        let Some((key, row_key)) = self.first(&FENCES, cursor)? else {
            return Ok(None);
        };
        let row = self.batch.get(&row_key)?;
        let row = row.ok_or_else(|| corrupt_record("a delegation's fence has no row"))?;
        self.visit_delegation(decode(&row)?)?;
        Ok(Some(keys::successor(&key)))
    }

    /// Returns the first record with this prefix, from a key on.
    fn first(&self, prefix: &[u8], from: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        if from > prefix && !from.starts_with(prefix) {
            return Ok(None);
        }
        Ok(self.batch.collect(prefix, from, 1)?.pop())
    }

    fn visit_dir(&mut self, dir: Inode, cursor: &[u8]) -> Result<Option<Bytes>> {
        let all = keys::lock(dir, None);
        let mut next = keys::after(&all);
        let Some((path, _)) = permitted_dir(&mut self.batch, &self.seen, self.top, dir)? else {
            return Ok(next);
        };
        let mut rows = Vec::new();
        if path.is_at_or_below(self.top) {
            let limit = SCANNED_MAX - self.scanned;
            rows = self.batch.collect(&all, cursor, limit)?;
            if rows.len() == limit {
                next = rows.last().map(|(key, _)| keys::successor(key));
            }
        } else if self.top.parent().as_ref() == Some(&path) {
            for key in [all.clone(), keys::lock(dir, self.top.name().as_ref())] {
                rows.extend(self.batch.get(&key)?.map(|row| (key, row)));
            }
        }
        self.scanned += rows.len();
        for (key, row) in rows {
            let lease: Lease = decode(&row)?;
            let (path, scope) = if key == all {
                (path.clone(), LockScope::Entries)
            } else {
                (path.join(&keys::name_of(&key)?)?, LockScope::Name)
            };
            if lease.is_live(self.now) {
                let listed = self.listed(lease, ListedKind::Lock(Held::Lock(scope)));
                self.page.leases.push((path, vec![listed]));
            }
        }
        Ok(next)
    }

    fn visit_file(&mut self, key: &[u8], locked: LockedFile) -> Result<()> {
        let LockedFile { place, holders } = locked;
        self.scanned += holders.iter().map(|it| it.ranges.len()).sum::<usize>();
        let Place::Here { dir, name } = place else {
            return Ok(());
        };
        let entry = resolve::find(&self.batch, dir, &name)?.map(|found| found.entry);
        // Another file may have the name by now.
        let entry = entry.filter(|entry| ranges::key_of(entry) == key);
        let dir = permitted_dir(&mut self.batch, &self.seen, self.top, dir)?;
        let (Some(Entry::File { file, .. }), Some((dir_path, dir))) = (entry, dir) else {
            return Ok(());
        };
        let Ok(path) = dir_path.join(&name) else {
            return Ok(());
        };
        // As for `F_GETLK`, the user must be able to open it.
        if !self
            .seen
            .at(path.as_str(), &dir.ancestors)
            .may_see_etag(&file)?
        {
            return Ok(());
        }
        let mut leases = Vec::new();
        for holder in holders.iter().filter(|it| it.lease.is_live(self.now)) {
            for &(range, mode) in &holder.ranges {
                leases.push(self.listed(holder.lease, ListedKind::Lock(Held::Range(range, mode))));
            }
        }
        if path.is_at_or_below(self.top) && !leases.is_empty() {
            self.page.leases.push((path, leases));
        }
        Ok(())
    }

    /// A delegation tells where its user reads, which other users cannot learn otherwise.
    fn visit_delegation(&mut self, delegation: Delegation) -> Result<()> {
        let is_own = delegation.lease.user == self.seen.user.uid;
        let action = if is_own {
            Action::Lookup
        } else {
            Action::Administer
        };
        // The row tells nothing about the directories above its path.
        let ancestors = Ancestors::default();
        if self
            .seen
            .at(delegation.path.as_str(), &ancestors)
            .may(action, Subject::Name)?
            && delegation.is_in_force(self.now)
            && delegation.path.is_at_or_below(self.top)
        {
            let listed = self.listed(delegation.lease, ListedKind::Delegation(delegation.mode));
            self.page.leases.push((delegation.path, vec![listed]));
        }
        Ok(())
    }

    fn listed(&self, lease: Lease, kind: ListedKind) -> ListedLease {
        ListedLease {
            holder: lease.user,
            fence: lease.fence,
            remaining_ms: lease.expires.since(self.now),
            kind,
        }
    }
}
