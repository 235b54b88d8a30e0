//! Reads the settings of a directory, live or in a snapshot.

use crate::client::Fs;
use crate::transfer::settings::{DirSettings, InheritedSettings};
use crate::tree::remote::RemoteTree;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Policy, ReadLevel};
use dfs_proto::call::client as call;
use dfs_proto::{DirInfo, DocumentsInfo, EntryInfo, FurtherSettings, HasPolicyNow};

impl RemoteTree {
    /// Returns the settings of an entry at its absolute path; none unless it is a directory.
    pub(crate) async fn settings_of(
        &self,
        entry: Option<(&DfsPath, &EntryInfo)>,
    ) -> Result<DirSettings> {
        match entry {
            Some((path, EntryInfo::Dir(dir))) => {
                self.client.fs().dir_settings(path, dir, self.level).await
            }
            _ => Ok(DirSettings::default()),
        }
    }

    /// Returns [`InheritedSettings::denied_as`] for the existing directory at an absolute path.
    pub(crate) async fn denied_as(&self, path: &DfsPath) -> Result<Vec<String>> {
        let info = self.client.fs().documents(path, self.level).await?;
        let names = info.denied_as.into_iter();
        Ok(names.filter(|name| name.contains('/')).collect())
    }
}

impl Fs<'_> {
    /// Returns the settings that the directory `dir` at `path` has itself. Only its bucket documents
    /// take a request. In a snapshot all are as they were then, but the schedules are the present ones.
    ///
    /// # Errors
    /// Those of [`stat`](Fs::stat).
    pub async fn dir_settings(
        self,
        path: &DfsPath,
        dir: &DirInfo,
        level: ReadLevel,
    ) -> Result<DirSettings> {
        let mut info = DocumentsInfo::default();
        if dir.has_documents() || dir.attrs.extensions.contains::<HasPolicyNow>() {
            info = Box::pin(self.documents(path, level)).await?;
        }
        let FurtherSettings {
            admin_fields,
            schedules,
        } = dir.attrs.extensions.get().unwrap_or_default();
        Ok(DirSettings {
            policy: dir.own_policy(),
            admin_fields,
            quota: dir.quota(),
            documents: info.documents,
            withheld: info.withheld,
            has_later_deny: info.has_later_deny,
            schedules,
            inherited: InheritedSettings::default(),
            is_untrusted: false,
        })
    }

    /// Returns what a directory at `path` inherits, or would if it existed.
    ///
    /// # Errors
    /// Those of [`stat`](Fs::stat), but a live path may be missing.
    pub async fn inherited_settings(self, path: &DfsPath) -> Result<InheritedSettings> {
        let level = ReadLevel::Linearizable;
        let mut existing = path.clone();
        let info = loop {
            match (self.documents(&existing, level).await, existing.parent()) {
                (Err(error), Some(parent))
                    if error.code == Code::NotFound && !path.is_snapshot_path() =>
                {
                    existing = parent;
                }
                (info, _) => break info?,
            }
        };
        let request = |path| call::Policy { path };
        let policies = self.read_path(&existing, level, request);
        let above = policies.await?.into_iter().filter(|(dir, _)| dir != path);
        let above = Policy::inherited(above.map(|(_, policy)| policy));
        let missing = &path.as_str()[existing.as_str().len()..];
        let denied_as = info.denied_as.into_iter().map(|name| name + missing);
        Ok(InheritedSettings {
            versioning: above.versioning,
            forbids_public_access: above.ceilings.forbids_public_access,
            denied_as: denied_as.filter(|name| name.contains('/')).collect(),
        })
    }

    async fn documents(self, path: &DfsPath, level: ReadLevel) -> Result<DocumentsInfo> {
        let request = |path| call::Documents { path };
        self.read_path(path, level, request).await
    }
}
