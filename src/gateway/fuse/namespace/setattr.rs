//! SETATTR: chmod, chown, utimens and truncate.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::inodes::Known;
use crate::kernel::{Attr, Caller, SetAttr};
use dfs_client::types::{FileId, Kind, Precondition};
use dfs_client::{AttrChanges, Op, OpOutput, PosixOptions};
use fuser::{Errno, TimeOrNow};
use std::time::Duration;

impl Namespace {
    /// Changes the attributes of an inode. `files` handles sizes, and what can join a file's next
    /// commit.
    pub async fn setattr(&self, caller: &Caller, inode: u64, set: SetAttr) -> Result<Attr> {
        let changes = self.inodes.ids.changes(&set, self.inodes.now());
        self.change_attrs(caller, inode, set, changes).await
    }

    /// Like [`setattr`](Self::setattr), with all that `set` asks for but the size in `changes`.
    pub(super) async fn change_attrs(
        &self,
        caller: &Caller,
        inode: u64,
        set: SetAttr,
        changes: AttrChanges,
    ) -> Result<Attr> {
        let inodes = &self.inodes;
        let id = inodes.id_to_change(inode)?;
        if let Some(known) = self.files.setattr(caller, inode, &set, &changes).await {
            return Ok(inodes.attr(&known?));
        }
        let touch = (set.atime, set.mtime) == (Some(TimeOrNow::Now), Some(TimeOrNow::Now));
        let started = inodes.start();
        let looked_up = self.files.take_looked_up(id);
        let output = self
            .set_attrs("setattr", id, &changes, touch, looked_up.is_some())
            .await;
        if matches!(output, Err(Errno::ENOENT | Errno::ESTALE))
            && self
                .files
                .setattr_removed(caller, inode, &changes, started)
                .await
        {
            return self.getattr(inode, None).await;
        }
        let ttl = Duration::ZERO;
        let output = match (output, looked_up.clone()) {
            // It was removed during the call, which counts as a change just before that.
            (Err(Errno::ENOENT), Some(stat)) => return Ok(inodes.attr(&Known { stat, ttl })),
            (output, _) => output?,
        };
        let mut is_exact = false;
        let amended = inodes.amend(id, |stat| {
            let is_same_version = stat.kind == Kind::Dir || stat.version == output.etag.version.0;
            is_exact = is_same_version && stat.set(&output);
            stat.apply_acls(&changes);
            stat.atime = if touch {
                // The cluster may have used its own clock.
                stat.mtime
            } else {
                changes.atime.unwrap_or(stat.atime)
            };
        });
        let known = match amended.filter(|_| is_exact) {
            Some(known) => Ok(known),
            None => {
                inodes.changed(id, None);
                inodes.fetch(id).await
            }
        };
        self.files.attrs_changed(id);
        // An open file may show another version, and have changes of its own.
        let known = match self.files.getattr(inode, None).await {
            Some(open) => open?,
            None => match (known, looked_up) {
                (Ok(known), _) => known,
                // The change is made, and the file was removed since.
                (Err(_), Some(mut stat)) => {
                    stat.set(&output);
                    Known { stat, ttl }
                }
                (Err(error), None) => return Err(errno::report("setattr", &error)),
            },
        };
        Ok(inodes.attr(&known))
    }

    /// Sends a change of attributes for the system call `call`. The caller records a success in the
    /// cache. With `touch`, write permission suffices to set both times. A file that `is_looked_up` in
    /// this call is followed to any name.
    pub(super) async fn set_attrs(
        &self,
        call: &str,
        id: FileId,
        changes: &AttrChanges,
        touch: bool,
        is_looked_up: bool,
    ) -> Result<OpOutput> {
        let is_by_name = !self.may_be_open(id) && !is_looked_up;
        let request = |path| async move {
            if is_by_name && let Err(error) = self.inodes.path_by_name(id) {
                return Ok(Err(error));
            }
            let op = Op::SetAttrs {
                path,
                precondition: Precondition::Is(id),
                attrs: changes.clone(),
                posix: None,
            };
            let options = PosixOptions {
                touch,
                ..PosixOptions::default()
            };
            let output = self
                .inodes
                .acting()
                .fs()
                .change_shared(op.posix(options))
                .await;
            output.map(Ok)
        };
        let output = if is_looked_up {
            self.inodes.with_path(id, request).await
        } else {
            self.inodes.with_entry(id, request).await
        };
        let output = output.flatten();
        output.map_err(|error| {
            self.inodes.changed(id, None);
            errno::report(call, &error)
        })
    }

    /// Returns false if no descriptor can refer to a file. A call on it then came by name, and must not
    /// follow it to another name.
    fn may_be_open(&self, id: FileId) -> bool {
        // Count FIFOs and devices as open, because the kernel opens them without a request.
        let is_special = |kind| matches!(kind, Kind::Fifo | Kind::CharDevice | Kind::BlockDevice);
        let is_open_dir = self.dirs.lock().values().any(|(dir, _)| *dir == id);
        is_open_dir
            || self.files.is_open(id)
            || (self.inodes.cached(id)).is_some_and(|known| is_special(known.stat.kind))
    }
}
