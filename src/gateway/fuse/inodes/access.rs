//! For whom the mount acts, and whether that user may open a file. The shard decides every change itself,
//! but an open may be served from a cache, and on a shared mount is read with the administrator's rights.

use super::state::Inodes;
use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::kernel::Caller;
use dfs_client::access::Action;
use dfs_client::types::{DfsPath, Kind};
use dfs_client::{AccessFor, Client, Error, Reason, RequestContext, RequestedRole};
use fuser::Errno;

impl Inodes {
    /// Returns the role in which the mount acts for the request that is being served.
    pub fn role(&self) -> RequestedRole {
        Caller::with_current(|caller| self.ids.role_of(caller)).unwrap_or_default()
    }

    /// Returns a client in that role. Every change must be sent with it.
    pub fn acting(&self) -> Client {
        let role = self.role();
        self.client
            .with_context(RequestContext { role, facts: None })
    }

    /// Returns the client with which to repeat a read, if a policy has denied it to the administrator of a
    /// shared mount. It need not deny it to the caller.
    pub fn acting_after(&self, error: &Error) -> Option<Client> {
        let is_by_policy = matches!(error.reason, Some(Reason::Access(_)));
        (is_by_policy && self.role() != RequestedRole::User).then(|| self.acting())
    }

    /// Returns whether only the shard can tell who may access a file. Attributes from the reply to a change
    /// or from an old listing do not say so, but those of their directory do.
    pub fn is_under_policy(&self, stat: &Stat) -> bool {
        let parent = || self.cached(self.place(stat.id)?.0);
        stat.is_under_policy || parent().is_some_and(|dir| dir.stat.is_under_policy)
    }

    /// Checks the rights in `mask`: `R_OK`, `W_OK` and `X_OK`. Sends a request only under a policy, for
    /// `path` or else for where the file was last seen.
    pub async fn check(&self, stat: &Stat, path: Option<DfsPath>, mask: i32) -> Result<()> {
        let by_mode = |mask| self.ids.may(stat, mask).then_some(()).ok_or(Errno::EACCES);
        if mask == 0 || !self.is_under_policy(stat) || self.is_removed(stat.id) {
            return by_mode(mask);
        }
        let actions = if stat.kind == Kind::Dir {
            let search = by_mode(libc::X_OK).map_or(Action::List, |()| Action::Lookup);
            [Action::ListNames, Action::Create, search]
        } else {
            // No policy makes a file executable.
            by_mode(mask & libc::X_OK)?;
            [Action::Read, Action::Write, Action::Read]
        };
        let wanted = [libc::R_OK, libc::W_OK, libc::X_OK]
            .into_iter()
            .zip(actions);
        let wanted = Vec::from_iter(
            wanted
                .filter(|(bit, _)| mask & bit != 0)
                .map(|(_, action)| action),
        );
        let ask = async {
            let path = path.map_or_else(|| self.path(stat.id), Ok)?;
            let client = self.acting();
            let report = client
                .fs()
                .access(&path, &wanted, AccessFor::Caller)
                .await?;
            report.ensure_allowed(&path)?;
            // The verdict on a free name or on a replacement says nothing about the tags of this content.
            let is_replaced = self.role() != RequestedRole::User
                && mask & libc::R_OK != 0
                && report
                    .content
                    .is_some_and(|it| it != (stat.id, stat.generation));
            if report.kind != Some(stat.kind) || is_replaced {
                return Err(Reason::StalePath.at(&path));
            }
            Ok(())
        };
        Box::pin(ask)
            .await
            .map_err(|error| errno::report("access", &error))
    }
}
