//! Pure: puts the questions of a read about one path to [`dfs_access::decide`], counts their work, and
//! removes from a file what the user may not know.

use crate::schema::keys;
use crate::schema::links::without_names;
use crate::schema::records::Inherited;
use crate::state::attrs::is_hidden_xattr;
use crate::state::permission;
use crate::versioning::chain::VersionChain;
use dfs_access::policy::Fact;
use dfs_access::{
    Action, Ancestors, Details, DirSettings, HeldByAdmin, Permissions, Principal, Role, Rule,
    Subject, Superseded, TAGS_XATTR, Target, UnderPolicy, Verdict,
};
use dfs_core::error::{AccessReason, Error, Reason, Result};
use dfs_core::types::{
    Attrs, ErasedVersions, FileInfo, FileVersion, Generation, ImportedFrom, LegalHold,
    PolicyAction, Retention, S3Checksum, TruncatedSince, Xattrs,
};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::ops::Range;

/// Steps after which a page or a batch ends: about ten milliseconds.
const PAGE_STEPS_MAX: u64 = 1 << 21;
/// Steps after which a read that cannot end early fails. The costliest policy on the deepest path fits.
const READ_STEPS_MAX: u64 = 1 << 26;
/// The steps that reading one record takes.
pub(crate) const RECORD_STEPS: u64 = 128;

/// The work of the decisions of one request.
#[derive(Default)]
pub(crate) struct Steps(Cell<u64>);

impl Steps {
    pub fn charge(&self, steps: u64) {
        self.0.set(self.0.get() + steps);
    }

    /// Returns whether the page or the batch should end.
    pub fn is_spent(&self) -> bool {
        self.0.get() >= PAGE_STEPS_MAX
    }
}

/// One user's access to one path.
#[derive(Clone, Copy)]
pub(crate) struct PathAccess<'a> {
    pub view: &'a dyn KeyspaceRead,
    pub user: &'a Principal,
    pub steps: &'a Steps,
    /// See [`Target::path`].
    pub path: &'a str,
    pub ancestors: &'a Ancestors,
    pub details: Details<'a>,
    /// A name on the path has an intent, so whatever is allowed is `busy`.
    pub is_locked: bool,
    /// The present state of a directory of a snapshot, which must permit an action too.
    pub present: Option<&'a Inherited>,
}

impl<'a> PathAccess<'a> {
    /// Returns the same access with other details.
    pub fn with(self, details: Details<'a>) -> PathAccess<'a> {
        PathAccess { details, ..self }
    }

    /// Returns the access to a directory with these attributes, as a key that may be public.
    pub fn with_marker(mut self, attrs: &'a Attrs) -> PathAccess<'a> {
        self.details.marker = Some(attrs);
        self
    }

    pub fn target(&self, subject: Subject<'a>) -> Target<'a> {
        Target {
            details: self.details,
            ..Target::new(self.path, self.ancestors, subject)
        }
    }

    /// Returns a reason as an error at the path that the user has named.
    pub fn error(&self, reason: Reason) -> Error {
        reason.at(self.details.snapshot_path.unwrap_or(self.path))
    }

    pub fn verdict(&self, action: Action, subject: Subject<'_>) -> Result<Verdict> {
        let verdict = self.decide(action, subject)?;
        if !verdict.is_allowed() {
            return Ok(verdict);
        }
        if self.is_locked {
            return Err(self.error(Reason::NameLocked));
        }
        let Some(dir) = self.present else {
            return Ok(verdict);
        };
        let mut access = *self;
        access.details.is_implied = dir.differs_from(subject);
        let now = access.decide(action, dir.subject())?;
        Ok(if now.is_allowed() { verdict } else { now })
    }

    pub fn may(&self, action: Action, subject: Subject<'_>) -> Result<bool> {
        Ok(self.verdict(action, subject)?.is_allowed())
    }

    pub fn ensure(&self, action: Action, subject: Subject<'_>) -> Result<()> {
        let denial = self.verdict(action, subject)?.denial;
        denial.map_or(Ok(()), |reason| Err(self.error(reason)))
    }

    /// Returns the error for a path without an entry that suits the action. Only a user who could take
    /// the action on such an entry learns `why`.
    pub fn failure(&self, action: Action, why: Reason) -> Error {
        let subject = match action {
            Action::ListNames | Action::List | Action::ListVersions => Subject::DirName,
            _ => Subject::Name,
        };
        let access = PathAccess {
            present: None,
            ..*self
        };
        access
            .ensure(action, subject)
            .err()
            .unwrap_or_else(|| self.error(why))
    }

    /// Returns whether the user owns a file, and nothing but its mode denies the action.
    pub fn may_as_owner(&self, action: Action, subject: Subject<'_>) -> Result<bool> {
        let mut access = *self;
        access.details.owner_overrides = true;
        Ok(matches!(
            access.verdict(action, subject)?.result(),
            Ok(Rule::Owner { .. })
        ))
    }

    /// Returns whether the user may list each of the ancestors at these depths. The path may end at the
    /// last of them.
    pub fn may_list_ancestors(&self, action: Action, depths: Range<usize>) -> Result<bool> {
        let all = self.ancestors;
        let no_settings = DirSettings::default();
        let mut above = Ancestors {
            ceilings: all.ceilings,
            ..Ancestors::default()
        };
        let slashes = self.path.match_indices('/').map(|(at, _)| at.max(1));
        for (depth, end) in (0..depths.end).zip(slashes.chain([self.path.len()])) {
            above.count = depth;
            above
                .buckets
                .extend(all.buckets.iter().filter(|it| it.depth == depth).cloned());
            let restricted = all
                .restricted
                .get(above.restricted.len())
                .filter(|it| it.0 == depth);
            let subject =
                restricted.map_or(Subject::DirName, |it| Subject::Dir(&it.1, &no_settings));
            let dir = PathAccess {
                path: &self.path[..end],
                ancestors: &above,
                ..*self
            };
            if depth >= depths.start && !dir.may(action, subject)? {
                return Ok(false);
            }
            above.restricted.extend(restricted.cloned());
        }
        Ok(true)
    }

    /// Returns whether a policy or an S3 ACL covers the subject. For a shared mount, the present
    /// permissions of a snapshot's directories count too, because its kernel cannot check them either.
    pub fn has_policy(&self, subject: Subject<'_>) -> bool {
        let mut states = self
            .present
            .map(Inherited::subject)
            .into_iter()
            .chain([subject]);
        let has_changed = || {
            self.ancestors.have_changed || self.present.is_some_and(|now| now.differs_from(subject))
        };
        states.any(|it| self.target(it).is_under_policy())
            || self.user.session_policy().is_some()
            || matches!(self.user.role, Role::SharedMount(_)) && has_changed()
    }

    /// Returns whether a running read must be decided again from time to time. Only a policy or the
    /// scope of a key can stop an administrator.
    pub fn needs_renewal(&self) -> bool {
        !self.user.admin || self.user.scope.is_some() || self.has_policy(Subject::Name)
    }

    /// Returns whether the user may learn a file's ETag, as a precondition of any of these needs it.
    pub fn may_see_etag(&self, file: &FileInfo) -> Result<bool> {
        for action in [
            Action::Read,
            Action::Write,
            Action::SetPermissions,
            Action::ReadTags,
        ] {
            if self.plain().may(action, Subject::File(file))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns what a listing shows of a file.
    pub fn listed_file(&self, file: FileInfo) -> Result<FileInfo> {
        let may_read = self.may(Action::Read, Subject::File(&file))?;
        self.file_info(file, may_read)
    }

    /// Returns what the user may know about a version. A hash or checksum would let a user who may not
    /// read it test a guess of the content.
    pub fn file_info(&self, mut file: FileInfo, may_read: bool) -> Result<FileInfo> {
        if !may_read {
            if !self.may_see_etag(&file)? {
                file.version = FileVersion(0);
                file.attr_changes = 0;
                file.attrs.extensions.take::<Generation>();
                file.attrs.extensions.take::<TruncatedSince>();
            }
            file.content_hash = None;
            file.attrs.extensions.clear_content_fields();
        }
        self.shown_file(without_names(file))
    }

    /// Finishes a version for a response. Its retention and its legal hold are rights of their own.
    pub fn shown_file(&self, mut file: FileInfo) -> Result<FileInfo> {
        if file.attrs.extensions.contains::<Retention>()
            && !self
                .plain()
                .may(Action::ReadRetention, Subject::File(&file))?
        {
            file.attrs.extensions.take::<Retention>();
        }
        if file.attrs.extensions.contains::<LegalHold>()
            && !self
                .plain()
                .may(Action::ReadLegalHold, Subject::File(&file))?
        {
            file.attrs.extensions.take::<LegalHold>();
            file.attrs.extensions.take::<HeldByAdmin>();
        }
        file.attrs.extensions.take::<Superseded>();
        if self.has_policy(Subject::Name) {
            file.attrs.extensions.set(&UnderPolicy);
        }
        Ok(file)
    }

    /// Returns which extended attributes the user may read.
    ///
    /// # Errors
    /// `denied` if none.
    pub fn shown_xattrs(&self, subject: Subject<'_>) -> Result<ShownXattrs> {
        let tags = self.may(Action::ReadTags, subject)?;
        match self.verdict(Action::Read, subject)?.denial {
            Some(reason) if !tags => Err(self.error(reason)),
            denial => Ok(ShownXattrs {
                tags: tags || self.reads_metadata(),
                others: denial.is_none(),
            }),
        }
    }

    /// Returns whether a gateway reads for an action on attributes. It reveals only what that action does.
    pub fn reads_metadata(&self) -> bool {
        self.user
            .facts
            .reads_for
            .is_some_and(|it| it.on_version() != PolicyAction::GetObjectVersion)
    }

    /// Returns the access for questions other than that of the request.
    fn plain(mut self) -> PathAccess<'a> {
        self.details.policy_action = None;
        self
    }

    fn decide(&self, action: Action, subject: Subject<'_>) -> Result<Verdict> {
        if self.steps.0.get() >= READ_STEPS_MAX {
            return Err(self.error(AccessReason::PolicyTooCostly.into()));
        }
        let mut target = self.target(subject);
        let xattrs = subject.file().and_then(|file| file.attrs.xattrs);
        let mut is_at_hand = true;
        if let Some(id) = xattrs.filter(|_| self.ancestors.test_existing_tags()) {
            let blob = self.view.get(&keys::blob(id))?;
            // A split may have taken the tags of a snapshot's file to another shard.
            is_at_hand = blob.is_some() || !self.details.is_in_snapshot;
            self.steps
                .charge(RECORD_STEPS + blob.map_or(0, |it| it.len() as u64));
        }
        let verdict = if is_at_hand {
            permission::decide(self.view, self.user, action, target)?
        } else {
            target.details.values.existing_tags = Fact::Unknown;
            dfs_access::decide(self.user, action, &target)
        };
        self.steps
            .charge(verdict.steps + self.ancestors.restricted.len() as u64);
        Ok(verdict)
    }
}

impl Inherited {
    /// Returns the directory as the subject of a decision.
    pub(crate) fn subject(&self) -> Subject<'_> {
        Subject::Dir(&self.permissions, &self.settings)
    }

    /// Returns whether its permissions differ from those of a directory in more than the owner's bits.
    pub(crate) fn differs_from(&self, other: Subject<'_>) -> bool {
        let of_others = |dir: &Permissions| Permissions {
            mode: dir.mode & 0o77,
            ..dir.clone()
        };
        matches!(other, Subject::Dir(dir, _) if of_others(dir) != of_others(&self.permissions))
    }
}

/// Which of the extended attributes of an entry a user may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShownXattrs {
    pub tags: bool,
    pub others: bool,
}

impl ShownXattrs {
    /// Removes the rest, and those that only administrators see, unless the user is one.
    pub fn select(self, user: &Principal, mut xattrs: Xattrs) -> Xattrs {
        xattrs.0.retain(|name, _| match name.as_str() {
            TAGS_XATTR => self.tags,
            _ => self.others && (user.admin || !is_hidden_xattr(name)),
        });
        xattrs
    }
}

/// Decides what a user may read of the versions of one name.
pub(crate) struct VersionAccess<'a> {
    access: PathAccess<'a>,
    chain: &'a VersionChain,
    /// The [guard](VersionChain::guard_of) of the previous version.
    guard: Option<FileInfo>,
}

impl<'a> VersionAccess<'a> {
    pub fn new(access: PathAccess<'a>, chain: &'a VersionChain) -> VersionAccess<'a> {
        VersionAccess {
            access,
            chain,
            guard: None,
        }
    }

    /// Returns the action that reads a version, and the version as its subject.
    pub fn read_of<'s>(&'s mut self, file: &'s FileInfo) -> Result<(Action, Subject<'s>)> {
        if file.version == self.chain.latest.version {
            return Ok((Action::Read, Subject::File(file)));
        }
        let guard = match self.guard.take() {
            Some(guard) if guard.attrs.id == file.attrs.id => guard,
            _ => self.chain.guard_of(self.access.view, file)?,
        };
        let guard = self.guard.insert(guard);
        Ok((Action::ReadVersion, Subject::OldVersion { file, guard }))
    }

    /// Decides on reading a version.
    pub fn verdict(&mut self, file: &FileInfo) -> Result<Verdict> {
        let access = self.access;
        let (action, subject) = self.read_of(file)?;
        access.verdict(action, subject)
    }

    /// Returns what a list of versions shows: all but the digests of unreadable content.
    pub fn info(&self, mut file: FileInfo, may_read: bool) -> Result<FileInfo> {
        if !may_read {
            file.content_hash = None;
            file.attrs.extensions.take::<S3Checksum>();
            file.attrs.extensions.take::<ImportedFrom>();
        }
        self.access.shown_file(file)
    }

    /// Like [`info`](Self::info), with what the version's id needs.
    pub fn info_with_id(&self, file: FileInfo, may_read: bool) -> Result<FileInfo> {
        let mut file = self.info(file, may_read)?;
        file.attrs.extensions.take::<ErasedVersions>();
        file.attrs.extensions.set(&self.chain.latest.history());
        Ok(file)
    }
}

/// Returns the text of the path of a name in a directory. It may be too long for a valid path.
pub(crate) fn path_in(dir: &str, name: &str) -> String {
    [dir.trim_end_matches('/'), "/", name].concat()
}
