//! The state that all writes of one command share.

use crate::client::Client;
use crate::state::batcher::Batcher;
use crate::transfer::progress::Progress;
use crate::transfer::restore::RestoreEntry;
use crate::upload::attrs::Fidelity;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::uploader::Uploader;
use bytes::Bytes;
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
    /// The result of `Fs::has_known_damage`, which a command asks at most once.
    pub(crate) has_damage: OnceCell<bool>,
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
            has_damage: OnceCell::new(),
        }
    }
}
