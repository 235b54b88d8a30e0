//! Generates changes of ACLs.

use super::model::Call;
use dfs_client::access::{Acl, AclEntry, AclKind, AclTag};
use dfs_client::types::{Gid, Uid};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeSet;

/// Returns the call that removes an ACL, or sets one that names some of these ids.
pub fn random_change(rng: &mut StdRng, is_dir: bool, uids: &[u32], gids: &[u32]) -> Call {
    let is_default = rng.random_bool(if is_dir { 0.5 } else { 0.05 });
    let kind = AclKind::ALL[usize::from(is_default)];
    // Linux lets any user remove the default ACL of a file, which has none.
    if (is_dir || !is_default) && rng.random_bool(0.15) {
        return Call::SetAcl(kind, None);
    }
    let users = uids.iter().map(|id| AclTag::User(Uid(*id)));
    let named = users.chain(gids.iter().map(|id| AclTag::Group(Gid(*id))));
    let mut tags = BTreeSet::from_iter(named.filter(|_| rng.random_bool(0.4)));
    if !tags.is_empty() || rng.random() {
        tags.insert(AclTag::Mask);
    }
    tags.extend([AclTag::Owner, AclTag::OwningGroup, AclTag::Other]);
    let entries = tags.into_iter().map(|tag| {
        let most = rng.random_range(0..8u16) | rng.random_range(0..8u16);
        let rights = if rng.random_bool(0.05) { 0 } else { most };
        AclEntry { tag, rights }
    });
    Call::SetAcl(kind, Some(Acl::new(entries).unwrap()))
}
