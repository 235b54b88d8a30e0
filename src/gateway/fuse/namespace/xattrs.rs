//! Extended attributes. An entry's attributes tell whether it has any, so `ls -l` and `cp -a` need no
//! request for those that have none.

use super::state::Namespace;
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::kernel::Caller;
use bytes::Bytes;
use dfs_client::types::{DfsPath, ReadLevel, Xattrs};
use dfs_client::{AttrChanges, XattrChange};
use fuser::Errno;
use std::ffi::OsStr;
use std::sync::Arc;

impl Namespace {
    /// Returns the value of an extended attribute.
    pub async fn getxattr(&self, inode: u64, name: &OsStr) -> Result<Vec<u8>> {
        let name = supported(name.to_str().ok_or(Errno::ENODATA)?)?;
        let xattrs = self.xattrs_of_inode("getxattr", inode).await?;
        Ok(xattrs.0.get(name).ok_or(Errno::ENODATA)?.to_vec())
    }

    /// Returns the names of the extended attributes that the caller may see, each followed by NUL.
    pub async fn listxattr(&self, caller: &Caller, inode: u64) -> Result<Vec<u8>> {
        let xattrs = self.xattrs_of_inode("listxattr", inode).await?;
        let is_visible = |name: &&String| {
            supported(name).is_ok() && (caller.uid == 0 || !name.starts_with("trusted."))
        };
        let names = xattrs.0.keys().filter(is_visible);
        Ok(names.flat_map(|name| name.bytes().chain([0])).collect())
    }

    /// Sets an extended attribute. `XATTR_CREATE` and `XATTR_REPLACE` are checked just before the
    /// change, not atomically with it.
    pub async fn setxattr(&self, inode: u64, name: &OsStr, value: &[u8], flags: i32) -> Result<()> {
        let name = supported(name.to_str().ok_or(Errno::EILSEQ)?)?.to_owned();
        if flags & (libc::XATTR_CREATE | libc::XATTR_REPLACE) != 0 {
            let known = self.inodes.fetch(self.inodes.id_to_change(inode)?).await;
            let known = known.map_err(|error| errno::report("setxattr", &error))?;
            let xattrs = self.xattrs_of("setxattr", &known.stat).await?;
            let exists = xattrs.0.contains_key(&name);
            if exists && flags & libc::XATTR_CREATE != 0 {
                return Err(Errno::EEXIST);
            }
            if !exists && flags & libc::XATTR_REPLACE != 0 {
                return Err(Errno::ENODATA);
            }
        }
        let value = Bytes::copy_from_slice(value);
        (self.change_xattrs("setxattr", inode, XattrChange::Set { name, value })).await
    }

    /// Removes an extended attribute.
    pub async fn removexattr(&self, inode: u64, name: &OsStr) -> Result<()> {
        let name = supported(name.to_str().ok_or(Errno::ENODATA)?)?.to_owned();
        (self.change_xattrs("removexattr", inode, XattrChange::Remove(name))).await
    }

    async fn change_xattrs(&self, call: &str, inode: u64, change: XattrChange) -> Result<()> {
        let id = self.inodes.id_to_change(inode)?;
        // Commit earlier writes first, because a later commit would drop `security.capability`.
        self.files.commit(id).await?;
        let changes = AttrChanges {
            xattrs: Some(Box::new(change)),
            ..AttrChanges::default()
        };
        self.set_attrs(call, id, &changes, false).await?;
        self.inodes.changed(id, None);
        self.files.attrs_changed(id);
        Ok(())
    }

    async fn xattrs_of_inode(&self, call: &str, inode: u64) -> Result<Arc<Xattrs>> {
        let stat = self.known(call, inode, None).await?.stat;
        self.xattrs_of(call, &stat).await
    }

    /// Returns the extended attributes of a file: those that `stat` names, or newer ones. A removed file
    /// has none.
    pub(super) async fn xattrs_of(&self, call: &str, stat: &Stat) -> Result<Arc<Xattrs>> {
        let Some(blob) = stat.xattrs.filter(|_| stat.nlink > 0) else {
            return Ok(Arc::default());
        };
        let inodes = &self.inodes;
        if let Some(cached) = self.xattrs.get(&blob)
            && inodes.ids.may(stat, libc::R_OK)
        {
            return Ok(cached);
        }
        let request = |path: DfsPath| async move {
            let xattrs = Arc::new(
                inodes
                    .client
                    .fs()
                    .xattrs(&path, ReadLevel::Linearizable)
                    .await?,
            );
            // Check that the path still leads to this file, because the response above has no file
            // id.
            let info = inodes
                .client
                .fs()
                .stat(&path, ReadLevel::Linearizable)
                .await?;
            if inodes.expect_file(&info, stat.id, &path)?.xattrs == Some(blob) {
                self.xattrs.insert(blob, xattrs.clone());
            }
            Ok(xattrs)
        };
        let xattrs = Box::pin(inodes.with_entry(stat.id, request)).await;
        xattrs.map_err(|error| errno::report(call, &error))
    }
}

/// Rejects the names of ACLs and SELinux labels. The cluster would store them but not enforce them, and
/// `cp -p` sets the mode only if it cannot set an ACL.
fn supported(name: &str) -> Result<&str> {
    if name.starts_with("system.") || name == "security.selinux" {
        Err(Errno::EOPNOTSUPP)
    } else {
        Ok(name)
    }
}
