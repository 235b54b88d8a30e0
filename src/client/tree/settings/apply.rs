//! Sends the steps of a plan, one at a time, so that a refusal costs only its own setting.

use crate::api::options::OpIds;
use crate::client::Fs;
use crate::rpc::change::ChangeRequest;
use crate::transfer::owners::OwnerMap;
use crate::transfer::settings::SettingKind;
use crate::tree::settings::documents::{draft_of, uses_authors_rights};
use crate::tree::settings::step::{Change, Step};
use dfs_access::policy::PolicyDraft;
use dfs_access::{Document, DocumentKind, PolicyFields, User};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, Gid, Policy, Precondition, QuotaChange, ReadLevel, Uid};
use dfs_proto::{AdminStep, AttrChanges, EntryInfo, Op, ScheduleSetting, SnapshotStep};
use futures::future::BoxFuture;

/// The result of some steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    /// What the directory lacks, and why.
    pub(crate) not_kept: Vec<(SettingKind, String)>,
    /// One of those restricts access. The copier must apply no further steps, and not open the directory.
    pub(crate) stays_closed: bool,
}

/// A directory that gets settings.
struct Applier<'a> {
    fs: Fs<'a>,
    path: &'a DfsPath,
    id: FileId,
    owners: &'a OwnerMap,
    user: Uid,
    is_admin: bool,
    applied: Applied,
}

impl<'a> Fs<'a> {
    /// Applies steps to the directory `id` at `path`. `owners` translates the ids of the source.
    ///
    /// # Errors
    /// If the directory is gone or was replaced, or the cluster is unavailable. A refusal is no error.
    pub(crate) fn apply_settings(
        self,
        path: &'a DfsPath,
        id: FileId,
        steps: &'a [Step],
        owners: &'a OwnerMap,
    ) -> BoxFuture<'a, Result<Applied>> {
        Box::pin(async move {
            let (user, is_admin) = self.rpc.with_hello(|hello| (hello.user.0, hello.admin));
            let mut applier = Applier {
                fs: self,
                path,
                id,
                owners,
                user,
                is_admin,
                applied: Applied::default(),
            };
            for step in steps {
                if let Some(refusal) = refusal_of(applier.apply(step).await)? {
                    applier.note(step.kind, refusal.message);
                    applier.applied.stays_closed |= step.restricts;
                }
            }
            Ok(applier.applied)
        })
    }
}

/// Separates the refusal of a setting from a failure of the directory or the cluster.
fn refusal_of(result: Result<()>) -> Result<Option<Error>> {
    use Code::{Conflict, Denied, Failed, NoSpace, Usage};
    match result {
        Ok(()) => Ok(None),
        Err(error) if error.is(Reason::DirReplaced) || error.is(Reason::ExpectedFileGone) => {
            Err(error)
        }
        Err(error) if matches!(error.code, Conflict | Denied | Failed | NoSpace | Usage) => {
            Ok(Some(error))
        }
        Err(error) => Err(error),
    }
}

impl Applier<'_> {
    fn note(&mut self, kind: SettingKind, why: String) {
        if !self.applied.not_kept.iter().any(|it| it.0 == kind) {
            self.applied.not_kept.push((kind, why));
        }
    }

    async fn apply(&mut self, step: &Step) -> Result<()> {
        let path = self.path.clone();
        match &step.change {
            &Change::Ceilings(set) => {
                let op = self.administer(AdminStep::SetCeilings { set, reset: true });
                self.send(vec![op], false).await
            }
            &Change::Quota(quota) => {
                let change = QuotaChange::to(quota);
                self.send(vec![Op::SetQuota { path, change }], false).await
            }
            Change::StoragePolicy(_)
            | Change::Redundancy(_)
            | Change::Compression(_)
            | Change::Versioning(_) => self.set_policy(step).await,
            Change::SetSchedule(schedule) => self.schedule(self.set_schedule(*schedule)?).await,
            &Change::RemoveSchedule { every_ms } => {
                let every_ms = Some(every_ms);
                self.schedule(SnapshotStep::RemoveSchedule { every_ms })
                    .await
            }
            Change::Document(kind, None) => self.store(*kind, None).await,
            Change::Document(kind, Some(document)) => self.copy_document(*kind, document).await,
            Change::Exemption { present, begins } => {
                let mut document = present.clone();
                if *begins {
                    let text = draft_of(present)?.exempting(self.user).text();
                    document.text = text.unwrap_or_default();
                }
                self.store(DocumentKind::Policy, Some(document)).await
            }
            Change::InterimPolicy { wanted, present } => {
                // The last step reports a policy that cannot be set.
                refusal_of(self.set_interim(wanted.as_ref(), present.as_ref()).await).map(drop)
            }
        }
    }

    /// Sends operations as one atomic batch, which fails if another directory has taken the path.
    async fn send(&self, mut ops: Vec<Op>, allows_lower_tolerance: bool) -> Result<()> {
        let check = Op::SetAttrs {
            path: self.path.clone(),
            precondition: Precondition::Is(self.id),
            attrs: AttrChanges::default(),
            posix: None,
        };
        ops.insert(0, check);
        let change = ChangeRequest {
            atomic: true,
            allows_lower_tolerance,
            ..ChangeRequest::new(ops)
        };
        let response = self.fs.rpc.send(&change).await;
        let response = response.map_err(|error| error.at(self.path))?;
        let cause = response.cause_of_abort();
        cause.map_or(Ok(()), |(_, error)| Err(error.clone().at(self.path)))
    }

    fn administer(&self, step: AdminStep) -> Op {
        Op::Administer {
            path: self.path.clone(),
            step: Box::new(step),
        }
    }

    async fn present_policy(&self) -> Result<Policy> {
        match self.fs.stat(self.path, ReadLevel::Linearizable).await? {
            EntryInfo::Dir(dir) if dir.attrs.id == self.id => Ok(dir.own_policy()),
            _ => Err(Reason::DirReplaced.at(self.path)),
        }
    }

    async fn set_policy(&self, step: &Step) -> Result<()> {
        let mut present = Policy::default();
        let reset = !matches!(step.change, Change::Versioning(_));
        if reset {
            present = self.present_policy().await?.storage_policy();
        }
        let mut set = present;
        match step.change {
            Change::Redundancy(wanted) => {
                set.redundancy = wanted.map(|(redundancy, _)| redundancy);
                set.coding = wanted.map(|(_, coding)| coding).unwrap_or_default();
            }
            Change::Compression(compression) => set.compression = compression,
            Change::Versioning(state) => set.versioning = Some(state),
            Change::StoragePolicy(policy) => {
                set = policy;
                set.redundancy = present.redundancy;
                set.coding = present.coding;
                set.compression = present.compression;
            }
            _ => unreachable!("only the fields of a policy get here"),
        }
        let mut ops = vec![Op::SetPolicy {
            path: self.path.clone(),
            set: Box::new(set),
            reset,
        }];
        // Otherwise the owner could no longer change them, nor remove the directory.
        let owners_fields = PolicyFields::that_differ(&present, &set).without(step.admin_fields);
        if self.is_admin && owners_fields != PolicyFields::default() {
            ops.push(self.administer(AdminStep::ReleaseFields(owners_fields)));
        }
        self.send(ops, set.redundancy == present.redundancy).await
    }

    fn set_schedule(&self, schedule: ScheduleSetting) -> Result<SnapshotStep> {
        let ScheduleSetting {
            every_ms,
            keep,
            user,
        } = schedule;
        Ok(match user.filter(|_| self.is_admin) {
            Some(user) => SnapshotStep::SetScheduleFor {
                every_ms,
                keep,
                user: self.translate(user)?,
            },
            None => SnapshotStep::SetSchedule { every_ms, keep },
        })
    }

    /// Such an operation must be alone in its request, so the directory's id is checked before.
    async fn schedule(&self, step: SnapshotStep) -> Result<()> {
        self.present_policy().await?;
        let snapshots = self.fs.client.snapshots();
        let changed = snapshots.change(self.path, step, &OpIds::Automatic);
        changed.await.map(drop)
    }

    fn translate(&self, user: Uid) -> Result<Uid> {
        self.owners.check(user, Gid(0))?;
        Ok(self.owners.translate(user, Gid(0)).0)
    }

    /// Returns a policy with the uids of the target.
    fn translated_draft(&self, policy: &Document) -> Result<PolicyDraft> {
        let mut draft = draft_of(policy)?;
        if !self.owners.keeps_uids() {
            draft.map_uids(&|uid| self.translate(uid))?;
        }
        Ok(draft)
    }

    /// Gives a document the ids of the target. An author without an account there gets no rights.
    fn with_target_ids(&self, document: &Document) -> Document {
        let group = |gid: &Gid| {
            let checked = self.owners.check(Uid(0), *gid);
            checked.ok().map(|()| self.owners.translate(Uid(0), *gid).1)
        };
        let author = &document.author;
        let uid = self.translate(author.uid).ok();
        let groups = author.groups.iter().filter(|_| uid.is_some());
        Document {
            author: User {
                uid: uid.unwrap_or(Uid::ANONYMOUS),
                gid: uid.and(group(&author.gid)).unwrap_or(Gid(u32::MAX)),
                groups: groups.filter_map(group).collect(),
                admin: author.admin && uid.is_some(),
            },
            owner: self.translate(document.owner).unwrap_or(Uid::ANONYMOUS),
            ..document.clone()
        }
    }

    /// If a policy is refused, its Deny statements are set alone.
    async fn copy_document(&mut self, kind: DocumentKind, original: &Document) -> Result<()> {
        let mut document = self.with_target_ids(original);
        let mut denies = None;
        if kind == DocumentKind::Policy {
            let draft = self.translated_draft(original)?;
            if draft != draft_of(original)? {
                document.text = draft.text().unwrap_or_default();
            }
            denies = draft.without_allows().text();
        }
        if !uses_authors_rights(kind, &document) {
            return self.store(kind, Some(document)).await;
        }
        let is_moved = document.path != *self.path;
        let suspended = format!("it grants and expires only at {}", document.path);
        let result = if self.applied.stays_closed {
            Err(Error::failed("a restriction is left out too"))
        } else if self.is_admin || !is_moved && document.owner == self.user {
            self.store(kind, Some(document.clone())).await
        } else {
            // It would come into force, because only an administrator can state its path and owner.
            Err(Error::failed("it was set for another path or owner"))
        };
        let why = match (refusal_of(result)?, denies) {
            (None, _) if is_moved => suspended,
            (None, _) if document.author.uid == Uid::ANONYMOUS => {
                "it grants and expires nothing, because this cluster lacks its author".into()
            }
            (None, _) => return Ok(()),
            (Some(refusal), None) => return Err(refusal),
            (Some(refusal), Some(text)) => {
                self.store(kind, Some(Document { text, ..document }))
                    .await?;
                format!("only its Allow statements: {}", refusal.message)
            }
        };
        self.note(SettingKind::Document(kind), why);
        Ok(())
    }

    async fn set_interim(
        &self,
        wanted: Option<&Document>,
        present: Option<&Document>,
    ) -> Result<()> {
        let interim = |draft: PolicyDraft| draft.without_allows().exempting(self.user);
        let (model, draft) = match (wanted, present) {
            (Some(wanted), present) => {
                let mut draft = interim(self.translated_draft(wanted)?);
                if let Some(present) = present {
                    draft.merge(interim(draft_of(present)?));
                }
                (self.with_target_ids(wanted), draft)
            }
            (None, Some(present)) => (present.clone(), interim(draft_of(present)?)),
            (None, None) => return Ok(()),
        };
        let document = draft.text().map(|text| Document { text, ..model });
        self.store(DocumentKind::Policy, document).await
    }

    /// Only an administrator can keep a document's author, path and owner.
    async fn store(&self, kind: DocumentKind, document: Option<Document>) -> Result<()> {
        let op = match document {
            Some(document) if self.is_admin => {
                self.administer(AdminStep::CopyDocument { kind, document })
            }
            document => Op::SetDocument {
                path: self.path.clone(),
                kind,
                text: document.map(|it| it.text),
            },
        };
        self.send(vec![op], false).await
    }
}
