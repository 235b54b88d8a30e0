//! Decides which attributes the copy of an entry should have, and which of them it lacks.

use crate::client::Client;
use crate::rpc::call::Destination;
use crate::snapshot::diff::compare::attrs_of;
use crate::transfer::owners::OwnerMap;
use crate::upload::attrs::{CopiedAttrs, Fidelity};
use crate::upload::options::PutOptions;
use crate::upload::tree::read_only::OWNER_RIGHTS;
use dfs_access::{AclChanges, Acls};
use dfs_core::error::Result;
use dfs_core::types::{Attrs, Gid, Kind, SET_ID_BITS, Uid, Xattrs};
use dfs_proto::call::{admin, client as call};
use dfs_proto::{AttrChanges, EntryInfo, ModeChange, XattrChange};

/// The permission bits of the group and of all other users.
pub(crate) const SHARED_RIGHTS: u16 = 0o077;

/// Maps the attributes of a source to those that the target's user can give to a copy.
pub(crate) struct AttrMapper {
    fidelity: Fidelity,
    pub(crate) is_admin: bool,
    pub(crate) caller: Uid,
    /// The caller's supplementary groups.
    own_groups: Vec<Gid>,
    owners: OwnerMap,
}

impl AttrMapper {
    /// Reads the accounts of both clusters, which may be the same.
    pub(crate) async fn new(source: &Client, target: &Client) -> Result<AttrMapper> {
        let (from, to, caller) = tokio::try_join!(
            source.rpc.call(Destination::Any, call::Accounts),
            target.rpc.call(Destination::Any, call::Accounts),
            target.admin().call(admin::WhoAmI),
        )?;
        let options = PutOptions {
            archive: true,
            ..PutOptions::default()
        };
        let own_groups = to
            .groups
            .iter()
            .filter(|(_, name)| caller.groups.contains(name));
        Ok(AttrMapper {
            fidelity: Fidelity::new(target, &options),
            is_admin: caller.admin,
            caller: caller.uid,
            own_groups: own_groups.map(|(gid, _)| *gid).collect(),
            owners: OwnerMap::new(&from, &to),
        })
    }

    /// Returns whether the caller can create entries of this kind.
    pub(crate) fn keeps(&self, kind: Kind) -> bool {
        self.fidelity.keeps(kind)
    }

    /// Returns whether the caller may set the mode and the time of an entry of the target.
    pub(crate) fn controls(&self, attrs: &Attrs) -> bool {
        self.is_admin || attrs.uid == self.caller
    }

    /// Returns the rights that the caller must grant itself to change its own entry of this mode.
    pub(crate) fn missing_rights(&self, mode: u16) -> u16 {
        if self.is_admin {
            0
        } else {
            OWNER_RIGHTS & !mode
        }
    }

    /// Fails if a copy of `source` would belong to an unrelated account, or name one in an ACL.
    pub(crate) fn check_owner(&self, source: &EntryInfo) -> Result<()> {
        let attrs = attrs_of(source);
        if self.is_admin {
            self.owners.check(attrs.uid, attrs.gid)?;
        }
        self.owners.check_acls(&Acls::of(attrs))
    }

    /// Returns the attributes for a copy of `source`, which has these extended attributes.
    pub(crate) fn wanted(&self, source: &EntryInfo, xattrs: Xattrs) -> CopiedAttrs {
        let mut attrs = attrs_of(source).clone();
        (attrs.uid, attrs.gid) = self.owners.translate(attrs.uid, attrs.gid);
        self.owners
            .translate_acls(&Acls::of(&attrs))
            .store_in(&mut attrs);
        let mut fidelity = self.fidelity;
        if self.own_groups.contains(&attrs.gid) {
            fidelity = fidelity.with_group(attrs.gid);
        }
        fidelity.of_remote(&attrs, source.kind(), xattrs)
    }

    /// Returns the part of `wanted` that an entry with these attributes lacks.
    pub(crate) fn lacking(
        &self,
        wanted: &AttrChanges,
        attrs: &Attrs,
        mut xattrs: Xattrs,
    ) -> AttrChanges {
        xattrs
            .0
            .retain(|name, _| self.is_admin || !Xattrs::is_privileged(name));
        let xattrs = XattrChange::Replace(xattrs);
        let acls = AclChanges::from(Acls::of(attrs));
        let mut changes = AttrChanges {
            mode: wanted.mode,
            uid: wanted.uid.filter(|uid| *uid != attrs.uid),
            gid: wanted.gid.filter(|gid| *gid != attrs.gid),
            mtime: wanted.mtime.filter(|mtime| *mtime != attrs.mtime),
            acls: wanted.acls.clone().filter(|wanted| **wanted != acls),
            xattrs: wanted.xattrs.clone().filter(|wanted| **wanted != xattrs),
            ..AttrChanges::default()
        };
        if wanted.uid.is_none() {
            // Set-id bits are copied only with the owner, so the entry keeps its own.
            changes.mode.clear &= !SET_ID_BITS;
        }
        // A new owner clears the set-id bits. Together with the mode, an owner may set the extended
        // attributes of a read-only entry.
        let needs_mode = changes.mode.apply(attrs.mode) != attrs.mode
            || changes.uid.is_some()
            || changes.gid.is_some()
            || changes.acls.is_some()
            || changes.xattrs.is_some() && self.controls(attrs);
        if !needs_mode {
            changes.mode = ModeChange::default();
        }
        changes
    }
}
