//! The state that all writes of one command share.

use crate::api::options::OpIds;
use crate::client::Client;
use crate::rpc::change::ChangeRequest;
use crate::state::batcher::Batcher;
use crate::transfer::progress::Progress;
use crate::transfer::restore::RestoreEntry;
use crate::transfer::small_files::in_batches;
use crate::upload::attrs::Fidelity;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::uploader::Uploader;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::Gid;
use dfs_proto::{Op, OpOutput};
use tokio::sync::OnceCell;

/// Prepares and commits the writes of one command. Its methods are in the files of their steps.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) options: &'a PutOptions,
    pub(crate) progress: &'a dyn Progress,
    pub(crate) fidelity: Fidelity,
    pub(crate) uploader: Uploader,
    /// Reads the small versions of a restore in batches.
    pub(crate) restored_reads: Batcher<RestoreEntry, Bytes, ()>,
    /// The caller's supplementary groups, for which a command asks at most once.
    pub(crate) own_groups: OnceCell<Vec<Gid>>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        client: &'a Client,
        options: &'a PutOptions,
        progress: &'a dyn Progress,
    ) -> Writer<'a> {
        Writer {
            client,
            options,
            progress,
            fidelity: Fidelity::new(client, options),
            uploader: Uploader::new(client, options),
            restored_reads: Batcher::default(),
            own_groups: OnceCell::new(),
        }
    }

    /// Sends operations without content under automatic ids. Repeating them does no harm, and another
    /// run may form other batches.
    pub(crate) async fn send_unnamed(&self, ops: Vec<Op>) -> Result<Vec<Result<OpOutput>>> {
        let cost = |op: &Op| dfs_core::codec::with_encoded(op, |bytes| bytes.len() as u64);
        let mut results = Vec::with_capacity(ops.len());
        for batch in in_batches(ops, cost) {
            let reports = self
                .client
                .fs()
                .change_many(batch, &OpIds::Automatic)
                .await?;
            results.extend(reports.into_iter().map(|report| Ok(report?.done)));
        }
        Ok(results)
    }

    /// Sends operations without content, of which all commit or none. The inner error is a rejection.
    pub(crate) async fn send_atomic(&self, ops: Vec<Op>) -> Result<Result<()>> {
        let change = ChangeRequest {
            atomic: ops.len() > 1,
            ..ChangeRequest::new(ops)
        };
        let sent = self.client.rpc.send(&change).await?;
        Ok(sent.results.into_iter().try_for_each(|it| it.map(drop)))
    }
}
