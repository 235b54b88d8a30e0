//! The feature level of this node's data directory.

use dfs_core::error::{Error, Result};
use dfs_core::types::FeatureLevel;
use std::sync::Arc;

/// Durably raises the level of the data directory to at least this one, and returns it. It blocks.
pub(crate) type RaiseLevel = Arc<dyn Fn(FeatureLevel) -> Result<FeatureLevel> + Send + Sync>;

#[derive(Clone)]
pub(super) struct DirLevel {
    /// Never above the level on disk.
    pub recorded: FeatureLevel,
    pub raise: RaiseLevel,
}

impl Default for DirLevel {
    fn default() -> Self {
        DirLevel {
            recorded: FeatureLevel::OLDEST,
            raise: Arc::new(Ok::<FeatureLevel, Error>),
        }
    }
}
