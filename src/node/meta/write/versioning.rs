//! The leader's check before it proposes a policy with Object Lock.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::Versioning;
use dfs_proto::Op;

/// The group whose members may configure Object Lock in their own directories.
const OBJECT_LOCK_GROUP: &str = "object-lock";

impl Meta {
    /// Fails with `denied` if an operation configures Object Lock and the caller may not.
    pub(super) fn admit_object_lock(&self, caller: &Caller, ops: &[Op]) -> Result<()> {
        let locked = ops.iter().find_map(|op| match op {
            Op::SetPolicy { path, set, .. } => set
                .versioning
                .is_some_and(Versioning::has_object_lock)
                .then_some(path),
            _ => None,
        });
        match locked {
            Some(dir) => self.ensure_may_lock(caller).map_err(|error| error.at(dir)),
            None => Ok(()),
        }
    }

    /// Locked versions take space that not even an administrator can free.
    fn ensure_may_lock(&self, caller: &Caller) -> Result<()> {
        let view = self.cluster.view();
        let mut groups = view.cluster.accounts.groups.iter();
        let gid = groups
            .find(|group| group.name == OBJECT_LOCK_GROUP)
            .map(|group| group.gid);
        if caller.admin || gid.is_some_and(|gid| caller.gid == gid || caller.groups.contains(&gid))
        {
            return Ok(());
        }
        let why = format!(
            "only administrators and the group {OBJECT_LOCK_GROUP} may configure Object Lock"
        );
        let mut commands = format!(
            "`dfs user set {} --add-group {OBJECT_LOCK_GROUP}`",
            caller.user
        );
        if gid.is_none() {
            commands = format!("`dfs group create {OBJECT_LOCK_GROUP}` and {commands}");
        }
        Err(Error::new(Code::Denied, why).hint(format!("ask an administrator to run {commands}")))
    }
}
