//! The state that all writes of one command share.

use crate::client::Client;
use crate::transfer::progress::Progress;
use crate::upload::attrs::Fidelity;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::uploader::Uploader;

/// Prepares and commits the writes of one command. Its methods are in the files of their steps.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) options: &'a PutOptions,
    pub(crate) progress: &'a dyn Progress,
    pub(crate) fidelity: Fidelity,
    pub(crate) uploader: Uploader,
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
        }
    }
}
