//! The controller, and the reads that its calls share.

use super::layout::Layout;
use crate::claims::Claims;
use crate::messages::common::Map;
use crate::status::{Reply, status_of};
use dfs_client::types::{DfsPath, Quota, ReadLevel};
use dfs_client::{Client, Code, DirInfo, EntryInfo, Error, QuotaSubject, Reason};
use serde::{Deserialize, Serialize};
use tonic::Status;

/// The extended attribute with a volume's [`Origin`]. No pod can change it.
pub(super) const ORIGIN_XATTR: &str = "trusted.dfs.csi";

/// The request for which the driver has created a directory.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub name: String,
    pub parameters: Map,
    /// The id of the snapshot or volume that it is a copy of.
    pub source: Option<String>,
}

/// The controller plugin.
pub struct Controller {
    pub(super) client: Client,
    pub(super) layout: Layout,
    pub(super) claims: Claims,
}

impl Controller {
    /// # Errors
    /// `denied` unless the client is an administrator's.
    pub fn new(client: Client, layout: Layout) -> dfs_client::Result<Controller> {
        if !client.who_am_i().admin {
            let error = Error::new(Code::Denied, "only an administrator may manage volumes");
            return Err(error.hint("use an administrator's identity"));
        }
        let claims = Claims::default();
        Ok(Controller {
            client,
            layout,
            claims,
        })
    }

    /// Returns a directory, or NOT_FOUND. It follows no symbolic link.
    pub(super) async fn stat_dir(&self, dir: &DfsPath) -> Reply<DirInfo> {
        match self.client.fs().stat(dir, ReadLevel::Linearizable).await {
            Ok(EntryInfo::Dir(info)) => Ok(info),
            Err(error) if !matches!(error.reason, Some(Reason::AncestorNotDir { .. })) => {
                Err(status_of(error))
            }
            _ => Err(Status::not_found(format!("{dir}: it is not a directory"))),
        }
    }

    /// Returns the origin of a directory; `None`: the driver has not created it under this path.
    pub(super) async fn origin_of(&self, dir: &DfsPath) -> Reply<Option<Origin>> {
        self.stat_dir(dir).await?;
        let xattrs = self.client.fs().xattrs(dir, ReadLevel::Linearizable).await;
        let xattrs = xattrs.map_err(status_of)?;
        let origin = xattrs
            .0
            .get(ORIGIN_XATTR)
            .and_then(|json| serde_json::from_slice::<Origin>(json).ok());
        // A copy of a volume has its attributes too.
        Ok(origin.filter(|it| self.layout.dir_for(&it.name).is_ok_and(|own| own == *dir)))
    }

    /// Returns the limits of a directory's own quota.
    pub(super) async fn limits_of(&self, dir: &DfsPath) -> Reply<Quota> {
        let quotas = self.client.fs().quotas(dir).await.map_err(status_of)?;
        let subject = QuotaSubject::Dir(dir.clone());
        let own = quotas.iter().find(|quota| quota.subject == subject);
        Ok(own.map(|quota| quota.limits).unwrap_or_default())
    }
}

/// Turns NOT_FOUND into `None`.
pub(super) fn if_found<T>(reply: Reply<T>) -> Reply<Option<T>> {
    match reply {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}
