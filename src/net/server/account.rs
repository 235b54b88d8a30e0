//! Per-user limits on server resources, shared by all of a user's connections, so that one user
//! cannot starve the others. Nodes and administrators are exempt. `Server` creates the accounts;
//! the service keeps its own per-user counters in them too.

use crate::budget::Budget;
use crate::options::EndpointOptions;
use crate::peer::Peer;
use crate::settings::LARGE_WINDOW_CONNECTIONS_MAX;
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The resource accounting of one user.
#[derive(Debug)]
pub struct Account {
    pub(crate) budgets: Budgets,
    /// Per-user state of the service, opaque to this crate.
    service_state: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The remaining budgets of one user or of a class of users.
#[derive(Clone, Debug)]
pub(crate) struct Budgets {
    /// Memory for request and response frames, in KiB.
    pub(crate) frames: Arc<Budget>,
    /// Number of connections.
    pub(crate) connections: Arc<Budget>,
    /// Number of connections that may use the large flow-control window.
    pub(crate) large_windows: Arc<Budget>,
}

impl Budgets {
    /// Returns the budgets of all users combined.
    pub(crate) fn for_all_users(options: &EndpointOptions) -> Budgets {
        Budgets {
            frames: Budget::new(options.frames_kib_max),
            connections: Budget::new(options.user_connections_max),
            large_windows: Budget::new(LARGE_WINDOW_CONNECTIONS_MAX),
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Default for Account {
    fn default() -> Self {
        Account {
            budgets: Budgets::for_all_users(&EndpointOptions::small()),
            service_state: OnceLock::new(),
        }
    }
}

impl Account {
    /// Returns the service's state for this user, creating it on first use. All calls must use the
    /// same type.
    pub fn service_state<T: Default + Send + Sync + 'static>(&self) -> &T {
        let state = self.service_state.get_or_init(|| Box::new(T::default()));
        let state = state.downcast_ref::<T>();
        state.expect("a service always uses the same state type")
    }
}

/// The accounts of current and recent users. Reconnecting does not reset an account.
pub(crate) struct Accounts {
    /// The budgets shared by all ordinary users. The rest is reserved for administrators.
    pub(crate) budgets: Budgets,
    options: EndpointOptions,
    by_name: Mutex<BTreeMap<String, Arc<Account>>>,
}

impl Accounts {
    /// Creates the table within `all`, the budgets of all users including administrators.
    pub(crate) fn new(all: &Budgets, options: EndpointOptions) -> Accounts {
        Accounts {
            budgets: Budgets {
                frames: all
                    .frames
                    .child(options.frames_kib_max - options.admin_frames_kib_min()),
                connections: all
                    .connections
                    .child(options.user_connections_max - options.admin_connections_min()),
                large_windows: all.large_windows.clone(),
            },
            options,
            by_name: Mutex::default(),
        }
    }

    /// Returns the peer's account, or `None` if the peer is exempt from per-user limits.
    pub(crate) fn for_peer(&self, peer: &Peer) -> Option<Arc<Account>> {
        let name = match peer {
            Peer::User {
                name, admin: false, ..
            } => name,
            // No user's name has its colon.
            Peer::Volume(_) => &peer.to_string(),
            Peer::User { .. } | Peer::Node { .. } | Peer::Anonymous => return None,
        };
        let options = &self.options;
        let mut known = self.by_name.lock();
        if let Some(account) = known.get(name) {
            return Some(account.clone());
        }
        if known.len() >= options.cached_accounts_max {
            // Keep the accounts that open connections still reference.
            known.retain(|_, account| Arc::strong_count(account) > 1);
        }
        let account = Arc::new(Account {
            budgets: Budgets {
                frames: self
                    .budgets
                    .frames
                    .child(options.connection_frames_kib_max()),
                connections: self
                    .budgets
                    .connections
                    .child(options.connections_per_user_max()),
                large_windows: self
                    .budgets
                    .large_windows
                    .child(LARGE_WINDOW_CONNECTIONS_MAX / 4),
            },
            service_state: OnceLock::new(),
        });
        known.insert(name.clone(), account.clone());
        Some(account)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, admin: bool) -> Peer {
        Peer::User {
            name: name.into(),
            group: "staff".into(),
            admin,
            serial: 1,
            expires: dfs_core::types::WallTime(i64::MAX),
        }
    }

    #[test]
    fn each_user_has_one_account_and_unused_accounts_are_evicted() {
        let options = EndpointOptions::small();
        let accounts = Accounts::new(&Budgets::for_all_users(&options), options);
        let of_alice = || accounts.for_peer(&user("alice", false)).unwrap();
        let alice = of_alice();
        assert!(Arc::ptr_eq(&alice, &of_alice()));
        assert!(accounts.for_peer(&user("alice", true)).is_none());
        assert!(accounts.for_peer(&Peer::Anonymous).is_none());
        assert_eq!(*alice.service_state::<u64>(), 0);
        for number in 0..3 * options.cached_accounts_max {
            accounts
                .for_peer(&user(&format!("user{number}"), false))
                .unwrap();
            assert!(accounts.by_name.lock().len() <= options.cached_accounts_max);
        }
        assert!(Arc::ptr_eq(&alice, &of_alice()));
    }
}
