//! Pure: applies the root group's commands about the attachments of volumes (rule 14). They are stored
//! in the record of the administrator who has created them, and so are in the cluster view.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{ATTACHMENTS_MAX, KEY_PREFIX_BYTES_MAX};
use crate::read;
use crate::records::{encoded, user_key};
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, Uid};
use dfs_proto::UserAccount;
use dfs_proto::sign_in::IdentityId;
use dfs_proto::volume::{Attachment, Attachments, NewAttachment, NextAttachment};

impl RootBatch<'_> {
    pub(crate) fn attach_volume(
        &mut self,
        name: &str,
        identity: Option<IdentityId>,
        new: NewAttachment,
    ) -> CommandResult {
        let NewAttachment {
            dir,
            host,
            is_read_only,
        } = new;
        if dir.is_root() || dir.is_snapshot_path() || dir.as_str().len() > KEY_PREFIX_BYTES_MAX {
            let why = format!(
                "a volume is a live directory below `/`, with a path of at most {KEY_PREFIX_BYTES_MAX} bytes"
            );
            return reject(Code::Usage, why, "choose another directory");
        }
        let is_in_force = |it: &UserAccount| {
            it.is_local_admin() && !identity.is_some_and(|id| it.has_revoked(id))
        };
        let Some(mut issuer) = read::user(self.view, name)?.filter(|it| is_in_force(&it.account))
        else {
            let why =
                format!("{name} is no longer a local administrator, or this identity was revoked");
            return reject(Code::Denied, why, "use another administrator's identity");
        };
        let mut count = 0;
        for user in read::users(self.view)? {
            let own = attachments_of(&user.account);
            count += own.len();
            let same = own.iter().find(|it| it.dir == dir && it.host == host);
            match same.filter(|_| !user.account.is_disabled()) {
                Some(old) if old.is_read_only == is_read_only => {
                    return Ok(Ok(RootOutput::Attachment(old.uid)));
                }
                Some(_) => {
                    let why = format!("{dir} is attached to this host with another access");
                    return reject(Code::Exists, why, "detach it first");
                }
                None => {}
            }
        }
        let uid = NextAttachment::of(&self.cluster.extensions);
        if count >= ATTACHMENTS_MAX {
            let why = format!("there are {ATTACHMENTS_MAX} attachments already");
            return reject(Code::NoSpace, why, "detach a volume first");
        }
        if !uid.is_attachment() {
            let why = "all uids for attachments have been used";
            return reject(Code::NoSpace, why, "move the volumes to a new cluster");
        }
        self.cluster.extensions.set(&NextAttachment(uid.next()));
        let mut own = attachments_of(&issuer.account);
        own.push(Attachment {
            uid,
            dir,
            host,
            is_read_only,
            identity,
        });
        issuer.account.extensions.set(&Attachments(own));
        self.put_and_bump_view(user_key(name), encoded(&issuer));
        Ok(Ok(RootOutput::Attachment(uid)))
    }

    pub(crate) fn detach_volume(&mut self, dir: &DfsPath, host: Option<[u8; 32]>) -> CommandResult {
        let is_meant = |it: &Attachment| it.dir == *dir && host.is_none_or(|host| host == it.host);
        for mut user in read::users(self.view)? {
            if remove_attachments(&mut user.account, is_meant) {
                self.put_and_bump_view(user_key(&user.account.name), encoded(&user));
            }
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Skips the uids that lost entries may have given to attachments.
    pub(crate) fn skip_attachment_uids(&mut self, gap: u32) {
        let next = NextAttachment::of(&self.cluster.extensions);
        let raised = NextAttachment(Uid(next.0.saturating_add(gap)));
        self.cluster.extensions.set(&raised);
    }
}

/// Removes some of a user's attachments, and returns whether there were any.
pub(crate) fn remove_attachments(
    user: &mut UserAccount,
    is_meant: impl Fn(&Attachment) -> bool,
) -> bool {
    let mut own = attachments_of(user);
    let has_removed = own.extract_if(.., |it| is_meant(it)).count() > 0;
    user.extensions.set_or_remove(&Attachments(own));
    has_removed
}

fn attachments_of(user: &UserAccount) -> Vec<Attachment> {
    user.extensions.get::<Attachments>().unwrap_or_default().0
}
