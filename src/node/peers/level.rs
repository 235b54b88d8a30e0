//! Passes the feature level of the data directories on between nodes.
//!
//! A node records a level before it stores anything of that level. Finalizing has every node do so,
//! but a directory that is restored from an earlier copy has lost that record. So each side of a
//! handshake sends the level of its directory, and the other records it before the connection is used.
//! The level in the sender's view would not do, because its replicas may be ahead of its view.

use crate::peers::Peers;
use crate::peers::dir_level::{DirLevel, RaiseLevel};
use dfs_core::error::{Error, Result};
use dfs_core::types::{Extensions, FeatureLevel};
use dfs_proto::upgrade::ClusterLevel;

impl Peers {
    /// Sets the level of the data directory, and the way to raise it. Call it before the endpoint is set.
    pub(crate) fn set_dir_level(&self, recorded: FeatureLevel, raise: RaiseLevel) {
        *self.dir_level.lock() = DirLevel { recorded, raise };
    }

    /// Durably raises the level of the data directory to at least this one, and returns it.
    pub(crate) async fn record_level(&self, level: FeatureLevel) -> Result<FeatureLevel> {
        let DirLevel { recorded, raise } = self.dir_level.lock().clone();
        if level <= recorded {
            return Ok(recorded);
        }
        let raised = self.env.run_blocking(move || raise(level)).await?;
        let mut own = self.dir_level.lock();
        own.recorded = own.recorded.max(raised);
        // Further requests need a new handshake: their receiver may be a restored copy too.
        self.connections.lock().clear();
        Ok(own.recorded)
    }

    /// Records the level in the extensions of a handshake or a view. Stops this node if it is too old.
    ///
    /// # Errors
    /// `unavailable` if the level is not recorded. The connection or view must then not be used.
    pub(crate) async fn adopt_level(&self, extensions: &Extensions) -> Result<()> {
        let level = ClusterLevel::of(extensions);
        let recorded = match ClusterLevel::ensure_reached(extensions, env!("CARGO_PKG_VERSION")) {
            Ok(()) => self.record_level(level).await,
            Err(error) => {
                (self.on_superseded)(&error);
                Err(error)
            }
        };
        recorded.map(drop).map_err(|error| {
            let node = self.me;
            let cause = error.message;
            Error::unavailable(format!(
                "node {node} cannot record feature level {level} ({cause})"
            ))
        })
    }

    /// Returns the extensions of a handshake. Without one, the receiver assumes the oldest level.
    pub(super) fn handshake_extensions(&self) -> Extensions {
        let mut extensions = Extensions::default();
        let level = self.dir_level.lock().recorded;
        if level > FeatureLevel::OLDEST {
            extensions.set(&ClusterLevel(level));
        }
        extensions
    }
}
