//! The settings and limits under which content is uploaded.

use crate::client::Client;
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::policies::PolicyCache;
use dfs_core::types::Ack;
use std::sync::Arc;

/// Starts uploads. All uploads of an uploader and its clones share its limits.
#[derive(Clone)]
pub(crate) struct Uploader {
    pub(crate) client: Client,
    /// How many copies of each chunk must be durable.
    pub(crate) ack: Ack,
    pub(crate) pacer: Arc<Pacer>,
    /// Bounds the chunks that are read from files and streams.
    pub(crate) memory: MemoryShare,
    pub(crate) policies: Arc<PolicyCache>,
}

impl Uploader {
    /// Returns an uploader with a window and a bandwidth limit of its own.
    pub(crate) fn new(client: &Client, options: &PutOptions) -> Uploader {
        Uploader {
            client: client.clone(),
            ack: options.ack,
            policies: Arc::default(),
            pacer: Arc::new(Pacer::new(options.window_bytes, options.bytes_per_second)),
            memory: client.memory().upload.limited_to(options.window_bytes),
        }
    }
}
