//! LOOKUP, FORGET, GETATTR, ACCESS and READLINK.

use super::state::Namespace;
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::inodes::{Known, LookedUp};
use crate::kernel::{Attr, Caller, Entry};
use dfs_client::types::{FileId, Kind, Name};
use fuser::Errno;
use std::ffi::OsStr;
use std::time::Duration;

impl Namespace {
    /// Looks a name up. The kernel does not cache an error, so a free name is always asked for again.
    pub async fn lookup(&self, caller: &Caller, parent: u64, name: &OsStr) -> Result<Entry> {
        if self.is_exported() && name == "." {
            return Box::pin(self.lookup_self(parent)).await;
        } else if self.is_exported() && name == ".." {
            return Box::pin(self.lookup_parent(parent)).await;
        }
        let name = match errno::name(name) {
            // No entry can have an invalid name, so answer ENOENT. Only creating one fails with
            // EILSEQ.
            Err(Errno::EILSEQ) => return Err(Errno::ENOENT),
            name => name?,
        };
        let dir = self.inodes.file_id(parent);
        let found = self.files.look_up(caller, dir, &name).await?;
        let stat = &found.known.stat;
        let kept = (self.files.keeps_lookups() && stat.kind == Kind::File).then(|| stat.clone());
        let entry = self.entry(dir, &name, found).await;
        if let Some(stat) = kept {
            // This caches them, for Samba's ACL. After a failure, the call that needs them reports it.
            let _ = Box::pin(self.xattrs_of("lookup", &stat)).await;
        }
        Ok(entry)
    }

    /// Returns the reply for an entry, with what the mount has not committed yet, and counts a lookup.
    pub(super) async fn entry(&self, dir: FileId, name: &Name, mut found: LookedUp) -> Entry {
        if found.known.stat.kind != Kind::Dir {
            self.files.saw(&found.known.stat).await;
            let inode = self.inodes.inode_of(found.known.stat.id);
            self.files.amend(inode, &mut found.known).await;
        }
        if self.link_copies.lock().get(&found.known.stat.id).is_some() {
            // Only a GETATTR can show another inode number than the node id.
            found.known.ttl = Duration::ZERO;
        }
        if !found.entry_ttl.is_zero() {
            self.files.note_cached_name(found.known.stat.id);
        }
        self.inodes.found_entry(dir, name, &found)
    }

    /// Takes back lookups of an inode.
    pub fn forget(&self, inode: u64, lookups: u64) {
        self.inodes.forget(inode, lookups);
    }

    /// Returns the attributes of an inode. `handle` is the open file on whose behalf the kernel asks.
    pub async fn getattr(&self, inode: u64, handle: Option<u64>) -> Result<Attr> {
        let known = self.known("stat", inode, handle).await?;
        if self.inodes.is_stale_handle(inode) {
            return Err(Errno::ESTALE);
        }
        if self.may_deny_search(&known.stat) {
            Box::pin(self.ensure_has_name(known.stat.id)).await?;
        }
        let mut reply = self.inodes.attr(&known);
        self.show_source(&known.stat, &mut reply);
        Ok(reply)
    }

    /// Returns whether the kernel may be about to keep the caller out of a directory that it has reached
    /// by a cached name. It asks for the attributes once more before that, and after each change of the mount.
    fn may_deny_search(&self, stat: &Stat) -> bool {
        let inodes = &self.inodes;
        let is_excluded = |caller: &Caller| {
            !caller.is_nfsd && !inodes.ids.surely_allows(caller, stat, libc::X_OK)
        };
        stat.kind == Kind::Dir
            && Caller::with_current(is_excluded).unwrap_or(false)
            && inodes.is_name_cached(stat.id, inodes.start())
            && !inodes.has_just_changed(stat.id)
    }

    /// Fails with ESTALE if another entry has taken the name, so that the kernel looks it up again.
    async fn ensure_has_name(&self, id: FileId) -> Result<()> {
        let Some((dir, name)) = self.inodes.place(id) else {
            return Ok(());
        };
        match self.inodes.fetch_entry(dir, &name).await {
            Ok(Some(found)) if found.known.stat.id != id => {
                self.inodes.expire_name(dir, &name);
                Err(Errno::ESTALE)
            }
            _ => Ok(()),
        }
    }

    /// Checks the identity's rights, for access(2) and chdir(2). With `--allow-other` the kernel does.
    pub async fn access(&self, inode: u64, mask: i32) -> Result<()> {
        if mask & libc::W_OK != 0 {
            self.inodes.id_to_change(inode)?;
        }
        let stat = self.known("access", inode, None).await?.stat;
        self.inodes.check(&stat, None, mask).await
    }

    /// Returns whether the kernel checks each caller against modes and ACLs.
    pub fn kernel_checks(&self) -> bool {
        self.inodes.ids.kernel_checks
    }

    /// Returns the target of a symbolic link.
    pub async fn readlink(&self, inode: u64) -> Result<Vec<u8>> {
        // The kernel knows this inode as a symlink. Without a target it was replaced, so answer
        // ESTALE.
        let target = self.known("readlink", inode, None).await?.stat.target;
        Ok(target.ok_or(Errno::ESTALE)?.to_vec())
    }

    /// Returns the attributes of an inode, for the system call `call`.
    pub(super) async fn known(&self, call: &str, inode: u64, handle: Option<u64>) -> Result<Known> {
        if let Some(open) = self.files.getattr(inode, handle).await {
            return open;
        }
        let id = self.inodes.file_id(inode);
        let ttl = Duration::ZERO;
        let looked_up = (self.files.just_looked_up(id)).map(|stat| Known { stat, ttl });
        // That lookup may have been another unknown thread's, and this call one on a descriptor.
        let is_own = Caller::with_current(|caller| caller.pid.is_some()).unwrap_or(false);
        let mut known = match looked_up {
            Some(known) if is_own => known,
            _ => match self.inodes.stat(id).await {
                Ok(known) => known,
                Err(error) => {
                    let kept = || {
                        Some(Known {
                            stat: self.files.kept_stat(id, &error)?,
                            ttl,
                        })
                    };
                    (looked_up.or_else(kept)).ok_or_else(|| errno::report(call, &error))?
                }
            },
        };
        // The file may have been opened and written meanwhile.
        self.files.amend(inode, &mut known).await;
        Ok(known)
    }
}
