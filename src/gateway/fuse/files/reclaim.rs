//! Takes locks again whose leases have expired, as in an outage.
//!
//! The shard rejects that if another owner has had a conflicting lock in between. The mount does not
//! ask if another client has changed the file.

use super::file::{Content, OpenFile};
use super::follow::is_transient;
use super::table::Files;
use crate::errno::{self, Result};

impl Files {
    /// Afterwards each lease of the file is held, or lost for good.
    ///
    /// # Errors
    /// EIO if the cluster is unavailable.
    pub(super) async fn reclaim(&self, file: &OpenFile, content: &mut Content) -> Result<()> {
        for lease in file.owners.expired() {
            let reclaimed = self.bounded(async {
                self.ensure_unchanged(file, content).await?;
                lease.reclaim().await
            });
            let reclaimed = reclaimed.await;
            let path = content.handle.path();
            match reclaimed {
                Ok(()) => tracing::info!(%path, "reclaimed a lock whose lease had expired"),
                Err(error) if is_transient(&error) => return Err(errno::report("lock", &error)),
                Err(error) => {
                    tracing::error!(%path, %error, "cannot reclaim a lock whose lease has expired");
                    lease.abandon();
                }
            }
        }
        Ok(())
    }

    async fn ensure_unchanged(
        &self,
        file: &OpenFile,
        content: &mut Content,
    ) -> dfs_client::Result<()> {
        // The newest version may be that of a commit which the outage has interrupted.
        content.handle.settle().await?;
        let newest = self.open_by_id(file.id.get()).await?;
        let version = self.stat_of(&newest)?.version;
        let files = self.files_of(file.id.get());
        let is_open = files
            .iter()
            .any(|it| it.view.lock().stat.version == version);
        if is_open || newest.etag() == content.handle.etag() {
            Ok(())
        } else {
            Err(dfs_client::Error::failed(
                "another client has changed the file",
            ))
        }
    }
}
