//! Remembers the highest incarnation of the cluster that the client has seen, and rejects nodes of
//! an earlier one. Nodes that a recovery has declared lost may return where no survivor can stop
//! them, and would serve an outdated tree and accept changes that the cluster never sees.
//!
//! The number is kept in the file `incarnation-CLUSTER` in the state directory, once it is above 0.

use crate::conn::address_cache::replace_file;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, ClusterIncarnation, NodeId};
use dfs_env::Env;
use dfs_proto::HelloResponse;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// The highest incarnation seen.
#[derive(Debug, Default)]
pub(crate) struct KnownIncarnation {
    highest: AtomicU32,
    /// `None`: it is forgotten when the client ends.
    state_dir: Option<PathBuf>,
}

impl KnownIncarnation {
    pub(crate) fn new(state_dir: Option<PathBuf>) -> Self {
        KnownIncarnation {
            highest: AtomicU32::default(),
            state_dir,
        }
    }

    pub(crate) fn get(&self) -> ClusterIncarnation {
        ClusterIncarnation(self.highest.load(Ordering::Relaxed))
    }

    /// Notes the incarnation in a response on an open connection.
    pub(crate) fn observe(&self, hello: &HelloResponse) {
        (self.highest).fetch_max(hello.incarnation.0, Ordering::Relaxed);
    }

    /// Checks the first response on a connection, and remembers its incarnation.
    ///
    /// # Errors
    /// `unavailable` if the node is of an earlier incarnation. A survivor is so for a moment.
    pub(crate) async fn check(&self, env: &Env, hello: &HelloResponse) -> Result<()> {
        self.admit(env, hello.cluster, hello.node, hello.incarnation)
            .await
    }

    async fn admit(
        &self,
        env: &Env,
        cluster: ClusterId,
        node: NodeId,
        incarnation: ClusterIncarnation,
    ) -> Result<()> {
        self.highest.fetch_max(incarnation.0, Ordering::Relaxed);
        let name = format!("incarnation-{cluster}");
        let file = self.state_dir.as_ref().map(|dir| dir.join(name));
        if let Some(file) = file.clone() {
            let known = self.get().0;
            let highest = env.run_blocking(move || raise(&file, known)).await;
            self.highest.fetch_max(highest, Ordering::Relaxed);
        }
        if incarnation >= self.get() {
            return Ok(());
        }
        let error = Error::unavailable(format!(
            "node {node} is from before the cluster was recovered (incarnation {incarnation}, not \
             {})",
            self.get()
        ));
        Err(error.hint(match file {
            Some(file) => format!(
                "stop that node; if the whole cluster was restored from a backup, delete {}",
                file.display()
            ),
            None => "stop that node".to_owned(),
        }))
    }
}

/// Raises the number in the file to `known`, and returns the higher of the two.
fn raise(file: &Path, known: u32) -> u32 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let stored = text.trim().parse().unwrap_or(0);
    if known > stored
        && let Err(error) = replace_file(file, &format!("{known}\n"))
    {
        tracing::debug!(%error, "cannot save the cluster's incarnation");
    }
    known.max(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_later_client_rejects_a_node_from_before_a_recovery() {
        let env = dfs_env::real::env(tokio::runtime::Handle::current());
        let dir = tempfile::tempdir().unwrap();
        let admits = async |cluster, number| {
            let client = KnownIncarnation::new(Some(dir.path().join("state")));
            let cluster = ClusterId([cluster; 16]);
            let admitted = client
                .admit(&env, cluster, NodeId(1), ClusterIncarnation(number))
                .await;
            admitted.is_ok()
        };
        assert!(admits(1, 0).await && admits(1, 2).await && admits(1, 2).await);
        assert!(!admits(1, 1).await);
        assert!(admits(2, 0).await, "another cluster");
    }
}
