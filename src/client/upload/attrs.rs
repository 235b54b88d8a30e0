//! Decides which attributes of a source its copy gets, and counts those that it does not. Reads the
//! attributes of local entries, which blocks.

use crate::client::Client;
use crate::local::LocalStat;
use crate::transfer::local::LocalFile;
use crate::transfer::owners::mode_without_group;
use crate::transfer::report::NotKept;
use crate::transfer::version_attrs::S3Attrs;
use crate::upload::options::PutOptions;
use dfs_access::{Acl, AclKind, Acls};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::XATTRS_BYTES_MAX;
use dfs_core::types::{
    Attrs, FileInfo, FileVersion, Gid, ImportedFrom, Kind, S3Checksum, SET_ID_BITS, Uid, Xattrs,
};
use dfs_proto::call::admin;
use dfs_proto::{Accounts, AttrChanges, ModeChange, SourceAttrs, XattrChange};
use rustix::io::Errno;
use std::path::Path;

/// More than the longest ACL that a cluster accepts takes as an extended attribute.
const ACL_BYTES_MAX: usize = 1_024;

/// The attributes of a copy, and what its source had beyond them.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopiedAttrs {
    pub(crate) changes: AttrChanges,
    /// The S3 ETag of a regular file, for a write of its entire content.
    pub(crate) s3_checksum: Option<S3Checksum>,
    pub(crate) not_kept: NotKept,
}

impl CopiedAttrs {
    /// Makes `changes` keep the `Last-Modified` of a regular file too, and give an existing copy its S3
    /// ETag. Only for a copy that replaces its source: lifecycle rules count from that time.
    pub(crate) fn keep_s3_attrs(&mut self, source: &S3Attrs) {
        self.changes.source = Some(Box::new(SourceAttrs {
            checksum: self.s3_checksum,
            imported_from: source.last_modified(),
            version: None,
        }));
    }

    /// Returns whether `changes.source` has something that an existing copy lacks and would take.
    pub(crate) fn adds_s3_attrs_to(&self, copy: &FileInfo) -> bool {
        let Some(source) = self
            .changes
            .source
            .as_ref()
            .filter(|_| copy.kind() == Kind::File)
        else {
            return false;
        };
        let fields = &copy.attrs.extensions;
        let is_earlier = |it: ImportedFrom| it.modified < copy.committed();
        let takes_time = copy.version == FileVersion(1) && !fields.contains::<ImportedFrom>();
        source.checksum.is_some() && !fields.contains::<S3Checksum>()
            || takes_time && source.imported_from.is_some_and(is_earlier)
    }
}

/// What one user's transfer keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fidelity {
    archive: bool,
    is_admin: bool,
    /// The owner and group that new entries get anyway.
    caller: (Uid, Gid),
    /// The owner and group of this process.
    local_user: (Uid, Gid),
    /// Replaces the permission bits of regular files.
    mode: Option<u16>,
}

impl Fidelity {
    pub(crate) fn new(client: &Client, options: &PutOptions) -> Fidelity {
        Fidelity {
            mode: options.mode,
            ..Fidelity::at(Some(client), options.archive)
        }
    }

    /// Returns that of a client's user; for `None`, that of this process in a local directory.
    pub(crate) fn at(client: Option<&Client>, archive: bool) -> Fidelity {
        let uid = rustix::process::geteuid();
        let local_user = (Uid(uid.as_raw()), Gid(rustix::process::getegid().as_raw()));
        let (caller, is_admin) = match client {
            Some(client) => client
                .rpc
                .with_hello(|it| ((it.user.0, it.group.0), it.admin)),
            None => (local_user, uid.is_root()),
        };
        Fidelity {
            archive,
            is_admin,
            caller,
            local_user,
            mode: None,
        }
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.is_admin
    }

    pub(crate) fn caller(&self) -> Uid {
        self.caller.0
    }

    /// Returns whether a copy should keep this group, and can only if that is a supplementary one.
    pub(crate) fn may_lose_group(&self, gid: Gid) -> bool {
        self.archive && !self.is_admin && gid != self.caller.1
    }

    /// Returns the same for an entry of the group `gid`, given the caller's supplementary groups.
    pub(crate) fn for_group(mut self, gid: Gid, own_groups: &[Gid]) -> Fidelity {
        if own_groups.contains(&gid) {
            self.caller.1 = gid;
        }
        self
    }

    /// Gives an archive copy the group `gid`, or else keeps that group's rights from going to another.
    /// `None`: the target has no such group. `existing` are the attributes that the copy has by now.
    pub(crate) fn protect_group(
        &self,
        wanted: &mut AttrChanges,
        gid: Option<Gid>,
        existing: Option<&Attrs>,
    ) {
        if !self.archive || self.is_admin {
            return;
        }
        let is_kept = gid.is_some_and(|gid| match existing {
            Some(existing) => existing.gid == gid || wanted.gid == Some(gid),
            None => gid == self.caller.1,
        });
        if !is_kept {
            wanted.mode.set = mode_without_group(wanted.mode.set);
        } else if existing.is_none() {
            wanted.gid = gid;
        }
    }

    /// Returns whether entries of this kind are copied at all.
    pub(crate) fn keeps(&self, kind: Kind) -> bool {
        match kind {
            Kind::File | Kind::Dir | Kind::Symlink => true,
            Kind::Fifo | Kind::Socket => self.archive,
            Kind::CharDevice | Kind::BlockDevice => self.archive && self.is_admin,
            Kind::DeleteMarker => false,
        }
    }

    /// Returns the attributes for the copy of a local entry. `stat` tells whether a link at `path`
    /// is followed.
    ///
    /// # Errors
    /// With `archive`, if its extended attributes cannot be read or are too large.
    pub(crate) fn of_local(&self, path: &Path, stat: &LocalStat) -> Result<CopiedAttrs> {
        let local = LocalXattrs {
            path,
            is_link: stat.kind == Kind::Symlink,
        };
        if !self.archive {
            return Ok(self.without_xattrs(path, stat));
        }
        let mut xattrs = local.read()?;
        let acls =
            Acls::take_from(&mut xattrs).map_err(|why| Reason::from(why).at(path.display()))?;
        let mut copied = self.of_metadata(stat, stat.mode);
        copied.changes.set_acls(acls);
        self.add_xattrs(&mut copied, xattrs);
        Ok(copied)
    }

    /// Like [`of_local`](Self::of_local), for a regular file that is open.
    pub(crate) fn of_open_file(&self, file: &LocalFile) -> Result<CopiedAttrs> {
        let mut copied = self.of_local(&file.path, &LocalStat::of_file(&file.meta))?;
        copied.not_kept.holes = u64::from(file.data.has_filled_holes);
        Ok(copied)
    }

    /// Returns the attributes for content that has none of its own.
    pub(crate) fn of_stream(&self) -> CopiedAttrs {
        let changes = self.mode.map(AttrChanges::mode).unwrap_or_default();
        CopiedAttrs {
            changes,
            ..CopiedAttrs::default()
        }
    }

    /// Like [`of_local`](Self::of_local), without the extended attributes and ACLs.
    pub(crate) fn without_xattrs(&self, path: &Path, stat: &LocalStat) -> CopiedAttrs {
        let is_link = stat.kind == Kind::Symlink;
        let local = LocalXattrs { path, is_link };
        if !local.exist() {
            return self.of_metadata(stat, stat.mode);
        }
        let mut copied = self.of_metadata(stat, local.plain_mode(stat.mode));
        copied.not_kept.xattrs = 1;
        copied
    }

    fn of_metadata(&self, stat: &LocalStat, mut mode: u16) -> CopiedAttrs {
        // The caller's group stands for that of the local user.
        if self.may_lose_group(stat.owner.1) && stat.owner.1 != self.local_user.1 {
            mode = mode_without_group(mode);
        }
        let mut copied = self.of_owner_and_mode(stat.owner, mode, stat.kind == Kind::File);
        copied.changes.mtime = Some(stat.mtime);
        if !self.archive && stat.owner == self.local_user {
            // A download gives the file back to the same local user.
            copied.not_kept.owners = 0;
        }
        copied
    }

    /// Returns the attributes for the copy of an entry of the cluster. It always keeps the extended
    /// attributes and ACLs, but the modification time and the S3 ETag only with `archive`. Without that,
    /// the copy of an entry without ACLs inherits those of its new directory.
    pub(crate) fn of_remote(&self, attrs: &Attrs, kind: Kind, xattrs: Xattrs) -> CopiedAttrs {
        let owner = (attrs.uid, attrs.gid);
        let mut copied = self.of_owner_and_mode(owner, attrs.mode, kind == Kind::File);
        copied.changes.mtime = self.archive.then_some(attrs.mtime);
        if self.archive {
            copied.s3_checksum = attrs.extensions.get();
        }
        let acls = Acls::of(attrs);
        if self.archive || !acls.is_empty() {
            copied.changes.set_acls(acls);
        }
        self.add_xattrs(&mut copied, xattrs);
        copied
    }

    fn of_owner_and_mode(&self, owner: (Uid, Gid), mode: u16, is_file: bool) -> CopiedAttrs {
        let mut copied = CopiedAttrs::default();
        let keeps_owner = self.archive && (self.is_admin || owner == self.caller);
        if keeps_owner {
            copied.changes.uid = Some(owner.0);
            copied.changes.gid = Some(owner.1);
        }
        copied.not_kept.owners = u64::from(!keeps_owner && owner != self.caller);
        // Under another owner, a set-id bit would grant that user's rights instead.
        let dropped = if keeps_owner { 0 } else { mode & SET_ID_BITS };
        copied.not_kept.set_id_bits = u64::from(dropped != 0);
        let requested = self.mode.filter(|_| is_file);
        copied.changes.mode = ModeChange::to(requested.unwrap_or(mode & !dropped));
        copied
    }

    fn add_xattrs(&self, copied: &mut CopiedAttrs, mut xattrs: Xattrs) {
        let count = xattrs.0.len();
        let is_allowed = |name: &str| self.is_admin || !Xattrs::is_privileged(name);
        xattrs.0.retain(|name, _| is_allowed(name));
        copied.not_kept.xattrs = u64::from(xattrs.0.len() < count);
        copied.changes.xattrs = Some(Box::new(XattrChange::Replace(xattrs)));
    }
}

/// Returns the accounts of a cluster, and the caller's supplementary groups.
pub(crate) async fn accounts_and_own_groups(client: &Client) -> Result<(Accounts, Vec<Gid>)> {
    let (names, caller) = tokio::try_join!(
        client.fs().all_account_names(),
        client.admin().call(admin::WhoAmI),
    )?;
    let accounts = Accounts::from(names);
    let groups = accounts.groups.iter();
    let own = groups.filter(|(_, name)| caller.groups.contains(name));
    let own = Vec::from_iter(own.map(|(gid, _)| *gid));
    Ok((accounts, own))
}

/// Returns the extended attributes of a local entry, without following a link.
pub(crate) fn local_xattrs(path: &Path) -> Result<Xattrs> {
    let is_link = true;
    LocalXattrs { path, is_link }.read()
}

/// The extended attributes of a local entry.
struct LocalXattrs<'a> {
    path: &'a Path,
    /// Those of the link itself are meant.
    is_link: bool,
}

impl LocalXattrs<'_> {
    /// Returns whether the entry has any, or may have some that cannot be listed.
    fn exist(&self) -> bool {
        // No name fits in one byte, so any name gives an error.
        !matches!(self.list(&mut [0]), Ok(0) | Err(Errno::NOTSUP))
    }

    /// Writes the names, each followed by NUL, and returns their length.
    fn list(&self, names: &mut [u8]) -> rustix::io::Result<usize> {
        if self.is_link {
            rustix::fs::llistxattr(self.path, names)
        } else {
            rustix::fs::listxattr(self.path, names)
        }
    }

    fn get(&self, name: &str, value: &mut [u8]) -> rustix::io::Result<usize> {
        if self.is_link {
            rustix::fs::lgetxattr(self.path, name, value)
        } else {
            rustix::fs::getxattr(self.path, name, value)
        }
    }

    /// An ACL that cannot be read leaves only the owner's rights.
    fn plain_mode(&self, mode: u16) -> u16 {
        let mut value = [0; ACL_BYTES_MAX];
        let acl = match self.get(AclKind::Access.xattr(), &mut value) {
            Err(Errno::NODATA | Errno::NOTSUP) => return mode,
            read => read
                .ok()
                .and_then(|len| Acl::from_xattr(&value[..len]).ok()),
        };
        acl.map_or(mode & !0o077, |acl| {
            let access = acl.to_stored();
            Acls {
                access,
                default: None,
            }
            .plain_mode(mode)
        })
    }

    fn read(&self) -> Result<Xattrs> {
        let failed = |e: Errno| Error::io("read its extended attributes", self.path, &e.into());
        let mut xattrs = Xattrs::default();
        if !self.exist() {
            return Ok(xattrs);
        }
        // Linux has the same limit for the list and for each value.
        let mut buffer = vec![0; XATTRS_BYTES_MAX];
        let len = self.list(&mut buffer).map_err(failed)?;
        let names = String::from_utf8(buffer[..len].to_vec()).map_err(|_| {
            Error::usage("the name of an extended attribute is not UTF-8").at(self.path.display())
        })?;
        for name in names.split_terminator('\0') {
            let len = self.get(name, &mut buffer).map_err(failed)?;
            xattrs.0.insert(name.into(), buffer[..len].to_vec().into());
            if !xattrs.is_within_limit() {
                let bytes = xattrs.bytes() as u64;
                return Err(Reason::XattrsTooLarge { bytes }.at(self.path.display()));
            }
        }
        Ok(xattrs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: (Uid, Gid) = (Uid(5), Gid(5));
    const BOB: (Uid, Gid) = (Uid(6), Gid(5));

    fn ann(archive: bool, is_admin: bool) -> Fidelity {
        Fidelity {
            archive,
            is_admin,
            caller: ANN,
            local_user: ANN,
            mode: None,
        }
    }

    #[test]
    fn set_id_bits_are_kept_only_with_the_owner() {
        for (fidelity, owner, kept) in [
            (ann(false, true), ANN, false),
            (ann(false, true), BOB, false),
            (ann(true, false), ANN, true),
            (ann(true, false), BOB, false),
            (ann(true, true), BOB, true),
        ] {
            let CopiedAttrs {
                changes, not_kept, ..
            } = fidelity.of_owner_and_mode(owner, 0o7755, true);
            assert_eq!(changes.mode.apply(0), if kept { 0o7755 } else { 0o1755 });
            assert_eq!(changes.uid, kept.then_some(owner.0));
            assert_eq!(not_kept.set_id_bits, u64::from(!kept));
            assert_eq!(not_kept.owners, u64::from(!kept && owner != ANN));
        }
    }

    #[test]
    fn only_administrators_keep_devices_and_privileged_xattrs() {
        let xattrs = |names: &[&str]| {
            let pairs = names.iter().map(|name| (name.to_string(), "v".into()));
            Xattrs(pairs.collect())
        };
        let all = ["user.a", "security.capability"];
        for (is_admin, kept) in [(true, &all[..]), (false, &all[..1])] {
            let fidelity = ann(true, is_admin);
            let mut copied = CopiedAttrs::default();
            fidelity.add_xattrs(&mut copied, xattrs(&all));
            let expected = XattrChange::Replace(xattrs(kept));
            assert_eq!(copied.changes.xattrs.as_deref(), Some(&expected));
            assert_eq!(copied.not_kept.xattrs, u64::from(!is_admin));
            assert_eq!(fidelity.keeps(Kind::CharDevice), is_admin);
            assert!(fidelity.keeps(Kind::Fifo));
        }
    }
}
