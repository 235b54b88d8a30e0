//! Pure: what each verb keeps. Every verb keeps content, holes, modes, symbolic links and empty
//! directories. No match has a default case, so a new verb, property or setting needs a rule.

use crate::tree::settings::{SettingKind, SettingRule};
use dfs_access::DocumentKind;

/// A command that copies trees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Put,
    Get,
    Sync,
    /// A restore to a local directory.
    LocalRestore,
    Copy,
    Restore,
    Clone,
    Rollback,
    Mirror,
}

/// What an entry has besides its content and its mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Property {
    Mtime,
    /// Extended attributes and ACLs.
    Xattrs,
    /// The owner and the group, and with them set-id bits, special files and the S3 ETag.
    Owner,
    /// The hard links within one directory.
    HardLinks,
    /// Whether S3 shows a key `d/` for a directory, and prunes it when it is empty.
    DirOrigin,
    /// The S3 `Last-Modified`, from which lifecycle rules count.
    LastModified,
    /// The S3 grant `public-read`.
    PublicAcl,
    /// The old versions, delete markers and locks of a versioned tree.
    History,
}

/// A verb, and whether it was given `-a`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keep {
    pub(crate) verb: Verb,
    pub(crate) archive: bool,
}

impl Keep {
    /// Returns a verb that keeps all it can.
    pub(crate) fn all(verb: Verb) -> Keep {
        let archive = true;
        Keep { verb, archive }
    }

    /// Returns whether a copy gets this property, as far as the user may set it.
    pub(super) fn keeps(self, property: Property) -> bool {
        use Property::{DirOrigin, HardLinks, History, LastModified};
        use Property::{Mtime, Owner, PublicAcl, Xattrs};
        let archive = self.archive;
        match self.verb {
            Verb::Put | Verb::Get | Verb::Sync | Verb::LocalRestore => match property {
                Mtime => true,
                Xattrs | Owner | HardLinks => archive,
                DirOrigin | LastModified | PublicAcl | History => false,
            },
            Verb::Copy => match property {
                Xattrs => true,
                Mtime | Owner | HardLinks => archive,
                DirOrigin | LastModified | PublicAcl | History => false,
            },
            Verb::Restore => match property {
                Mtime | Xattrs => true,
                Owner | HardLinks | DirOrigin | LastModified | PublicAcl | History => archive,
            },
            Verb::Clone => match property {
                Mtime | Xattrs | Owner | HardLinks | DirOrigin => true,
                LastModified | PublicAcl | History => false,
            },
            Verb::Rollback | Verb::Mirror => match property {
                Mtime | Xattrs | Owner | HardLinks | DirOrigin | PublicAcl => true,
                // S3 clients must see that a rollback has changed an object.
                LastModified => self.verb == Verb::Mirror,
                History => false,
            },
        }
    }

    /// Returns what the copy of a directory does about one of its settings.
    pub(crate) fn setting(self, kind: SettingKind) -> SettingRule {
        use DocumentKind::{Acl, Cors, Encryption, Lifecycle, Ownership, Policy};
        use DocumentKind::{PublicAccessBlock, Tags};
        use SettingKind::{Ceilings, Compression, DefaultRetention, Document, ObjectLock};
        use SettingKind::{Quota, Redundancy, Schedules, StoragePolicy, Versioning};
        use SettingRule::{Add, Leave, Match};
        let [restore, rollback, mirror] = match kind {
            StoragePolicy | Redundancy | Compression => [Add, Match, Match],
            Document(Policy | PublicAccessBlock | Acl | Ownership) => [Add, Match, Match],
            Document(Cors | Tags | Encryption) => [Add, Match, Match],
            // A rollback lifts no limit that an administrator has set since.
            Ceilings | Quota => [Add, Add, Match],
            // These cannot be undone, so a mirror's target has its own.
            Versioning | ObjectLock | DefaultRetention => [Add, Add, Leave],
            // These would change a mirror's target.
            Document(Lifecycle) => [Add, Match, Leave],
            Schedules => [Add, Add, Leave],
        };
        match self.verb {
            Verb::Put | Verb::Get | Verb::Sync | Verb::LocalRestore => Leave,
            Verb::Copy | Verb::Clone => Leave,
            Verb::Restore if !self.archive => Leave,
            Verb::Restore => restore,
            Verb::Rollback => rollback,
            Verb::Mirror => mirror,
        }
    }
}
