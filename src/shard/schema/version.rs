//! Pure: the state machine versions that this build applies, and the rules that they enable.

use crate::schema::records::{Header, STATE_MACHINE_VERSION};
use dfs_core::error::{Error, Result};

/// The version of dfs 0.21. Records that earlier versions wrote stay readable.
const STATE_MACHINE_VERSION_MIN: u32 = 5;
/// The first version that isolates users from each other.
const ISOLATION_VERSION: u32 = 6;
/// The first version that has directory snapshots.
const SNAPSHOTS_VERSION: u32 = 7;
/// The first version whose policies set a redundancy or a compression.
const REDUNDANCIES_VERSION: u32 = 8;
/// The first version that enforces quotas.
const QUOTAS_VERSION: u32 = 9;
/// The first version that divides directories by name range.
const NAME_RANGES_VERSION: u32 = 9;
/// The first version that protects the documents of buckets.
const BUCKET_DOCUMENTS_VERSION: u32 = 10;
/// The first version that has `ObjectStep::Import`.
const IMPORTS_VERSION: u32 = 10;
/// The first version that bounds the cached replies which a split copies.
const TRIMMED_REPLIES_VERSION: u32 = 10;
/// The first version that accepts the operations of versioning and Object Lock.
const VERSIONING_VERSION: u32 = 11;
/// The first version that grants delegations.
const DELEGATIONS_VERSION: u32 = 12;
/// The first version in which the overwrites of a mount leave small pages.
const SMALL_PAGES_VERSION: u32 = 12;
/// The first version in which the holder of expired advisory locks can reclaim them.
const RECLAIM_VERSION: u32 = 12;
/// The first version that has hard links.
const LINKS_VERSION: u32 = 12;

impl Header {
    /// Returns whether the shard applies the rules of dfs 0.22, which bound the work of a request
    /// and isolate users from each other. `docs/design/metadata/replication.md` lists them.
    pub fn has_isolation(&self) -> bool {
        self.state_machine >= ISOLATION_VERSION
    }

    /// Returns whether the shard applies the rules of dfs 0.24, which add directory snapshots.
    pub fn has_snapshots(&self) -> bool {
        self.state_machine >= SNAPSHOTS_VERSION
    }

    /// Returns whether the shard applies the rules of dfs 0.25, whose policies set the redundancy
    /// and the compression.
    pub fn has_redundancies(&self) -> bool {
        self.state_machine >= REDUNDANCIES_VERSION
    }

    /// Returns whether the shard enforces quotas, as it does from dfs 0.27 on.
    pub fn has_quotas(&self) -> bool {
        self.state_machine >= QUOTAS_VERSION
    }

    /// Returns whether the shard can divide a directory by name range, as it can from dfs 0.27 on.
    pub fn has_name_ranges(&self) -> bool {
        self.state_machine >= NAME_RANGES_VERSION
    }

    /// Returns whether a split evicts large cached replies, as it does from dfs 0.28 on.
    pub(crate) fn trims_replies(&self) -> bool {
        self.state_machine >= TRIMMED_REPLIES_VERSION
    }

    /// Returns whether the shard accepts imported objects, as it does from dfs 0.28 on.
    pub fn has_imports(&self) -> bool {
        self.state_machine >= IMPORTS_VERSION
    }

    /// Returns whether the shard protects the documents of buckets, as it does from dfs 0.28 on.
    pub fn has_bucket_documents(&self) -> bool {
        self.state_machine >= BUCKET_DOCUMENTS_VERSION
    }

    /// Returns whether the leader may propose the operations of versioning and Object Lock, as it may
    /// from dfs 0.29 on. A shard obeys the versioning that it inherits at any version.
    pub fn has_versioning(&self) -> bool {
        self.state_machine >= VERSIONING_VERSION
    }

    /// Returns whether the shard can have hard links, as it can from dfs 0.30 on.
    pub fn has_links(&self) -> bool {
        self.state_machine >= LINKS_VERSION
    }

    /// Returns whether expired advisory locks can be reclaimed, as they can from dfs 0.30 on.
    pub(crate) fn keeps_expired_ranges(&self) -> bool {
        self.state_machine >= RECLAIM_VERSION
    }

    /// Returns whether the overwrites of a mount leave small pages, as they do from dfs 0.30 on.
    pub(crate) fn has_small_pages(&self) -> bool {
        self.state_machine >= SMALL_PAGES_VERSION
    }

    /// Returns whether the shard grants delegations, as it does from dfs 0.30 on.
    pub fn has_delegations(&self) -> bool {
        self.state_machine >= DELEGATIONS_VERSION
    }

    /// Checks that this build has the rules of the shard's version. A replica that applied an entry
    /// by other rules would diverge.
    ///
    /// # Errors
    /// `failed` if the version is too old or too new.
    pub fn ensure_supported(&self) -> Result<()> {
        let version = self.state_machine;
        let state = || format!("shard {} is at state machine version {version}", self.group);
        if version < STATE_MACHINE_VERSION_MIN {
            return Err(Error::too_old(state()));
        }
        if version > STATE_MACHINE_VERSION {
            let why = format!(
                "{}, but this build supports only up to {STATE_MACHINE_VERSION}",
                state()
            );
            return Err(Error::failed(why).hint("start a newer build on this node"));
        }
        Ok(())
    }
}
