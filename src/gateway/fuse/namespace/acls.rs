//! POSIX ACLs. The kernel passes them as extended attributes, but they are read and changed like the mode.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::kernel::{Caller, SetAttr};
use dfs_client::access::{Acl, AclKind, SET_GID};
use dfs_client::types::Kind;
use dfs_client::{AttrChanges, Reason, RequestedRole};
use fuser::Errno;

impl Namespace {
    /// Returns an ACL with local ids. That needs no permission on the file.
    pub(super) async fn get_acl(&self, inode: u64, kind: AclKind) -> Result<Vec<u8>> {
        let inodes = &self.inodes;
        // On a strict mount, the lookup or the stat in the same system call has just read it.
        let id = inodes.file_id(inode);
        let is_fresh = |_: &_| inodes.options.strict && !self.files.is_open(id);
        let stat = match inodes.cached(id).filter(is_fresh) {
            Some(known) => known.stat,
            None => self.known("getfacl", inode, None).await?.stat,
        };
        let acl = stat.acls.complete(kind, stat.mode).ok_or(Errno::ENODATA)?;
        Ok(inodes.ids.swap_acl(&acl).to_xattr())
    }

    /// Sets an ACL, or removes it. `cp -p` sets every mode in this way.
    pub(super) async fn set_acl(
        &self,
        caller: &Caller,
        inode: u64,
        kind: AclKind,
        value: Option<&[u8]>,
    ) -> Result<()> {
        let inodes = &self.inodes;
        let id = inodes.id_to_change(inode)?;
        let acl = value.map(Acl::from_xattr).transpose();
        let acl = acl.map_err(|why| errno::report("setfacl", &Reason::from(why).into()))?;
        // `cp -p` also removes the default ACL of each directory. A read is cheaper than a change.
        if (kind, value) == (AclKind::Default, None)
            && let Ok(known) = inodes.fetch(id).await
            && known.stat.acls.default.is_none()
        {
            return Ok(());
        }
        let mut changes = AttrChanges::acl(kind, acl.map(|acl| inodes.ids.swap_acl(&acl)));
        // A caller outside the file's group must not make it a set-group-id program. Only the kernel knows
        // the supplementary groups, and it checks that only for chmod.
        if let RequestedRole::SharedMount { gid, .. } = inodes.role()
            && changes.mode.clear != 0
        {
            let stat = self.known("setfacl", inode, None).await?.stat;
            if stat.kind != Kind::Dir && stat.gid != gid {
                changes.mode.clear |= SET_GID;
            }
        }
        self.change_attrs(caller, inode, SetAttr::default(), changes)
            .await?;
        inodes.notifier.invalidate_attrs(inode);
        Ok(())
    }
}
