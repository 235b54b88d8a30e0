//! Finds an access key by its id. The cluster view has the keys encoded, and by user.

use dfs_proto::{AccessKey, ClusterView};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An access key and the name of its user.
type UserKey = (String, Arc<AccessKey>);

/// The keys of the newest view that was searched, with that view's version.
#[derive(Default)]
pub(super) struct KeyIndex(Mutex<(u64, BTreeMap<String, UserKey>)>);

impl KeyIndex {
    /// Returns a key of this view or of a newer one.
    pub(super) fn find(&self, view: &ClusterView, id: &str) -> Option<UserKey> {
        let (version, keys) = &mut *self.0.lock();
        if *version < view.version {
            *version = view.version;
            keys.clear();
            for user in &view.accounts.users {
                for key in user.access_keys() {
                    keys.insert(key.id.clone(), (user.name.clone(), Arc::new(key)));
                }
            }
        }
        keys.get(id).cloned()
    }
}
