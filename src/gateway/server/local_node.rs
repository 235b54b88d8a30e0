//! What a gateway asks of its node directly.

use dfs_client::notification::Subscription;
use dfs_client::sign_in::{SignInRequest, SignInResponse};
use dfs_client::types::{DfsPath, FileId, SecretKey};
use dfs_client::{CallerInfo, Error, Reason, Result, Setting};
use futures::future::BoxFuture;
use std::net::SocketAddr;

/// The node in whose process a gateway runs. `cmd` implements it.
pub trait LocalNode: Send + Sync + 'static {
    /// Returns the secret of an access key or of the [reference](dfs_client::key_id::session_reference) of a
    /// session, and the caller that it stands for.
    ///
    /// # Errors
    /// `denied` if the key is unknown, removed or expired; `unavailable` if the node cannot tell.
    fn open_key<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(SecretKey, CallerInfo)>>;

    /// Records in the audit log that a client failed to authenticate with this key.
    fn audit_rejection(&self, id: &str, remote: SocketAddr);

    /// Takes one step of a sign-in for the client at `remote`.
    ///
    /// # Errors
    /// `denied` if the provider or the cluster refuses; `unavailable` if either does not respond.
    fn sign_in(
        &self,
        request: SignInRequest,
        remote: SocketAddr,
    ) -> BoxFuture<'_, Result<SignInResponse>>;

    /// Returns the subscriptions of a bucket. It checks no permission.
    ///
    /// # Errors
    /// `unavailable` without the root group.
    fn subscriptions(&self, bucket: FileId) -> BoxFuture<'_, Result<Vec<Subscription>>>;

    /// Replaces the subscriptions of a bucket for the holder of the key with this reference, and audits
    /// that. It checks no permission.
    ///
    /// # Errors
    /// `usage` for an unknown webhook; `conflict` beyond a limit; `busy` if the user does that too
    /// often; `unavailable` without the root group.
    fn subscribe<'a>(
        &'a self,
        caller: (&'a str, SocketAddr),
        bucket: (FileId, &'a DfsPath),
        subscriptions: Vec<Subscription>,
    ) -> BoxFuture<'a, Result<()>>;

    /// Returns whether a yes/no setting of the cluster is `yes`.
    fn is_enabled(&self, setting: Setting) -> bool {
        self.setting(setting) != 0
    }

    /// Returns the value of a setting of the cluster.
    fn setting(&self, setting: Setting) -> u64;

    /// Returns the node's metrics in Prometheus text format. Some are for administrators only.
    fn metrics(&self, is_admin: bool) -> String;

    /// Checks that the node can serve requests.
    ///
    /// # Errors
    /// `unavailable`, with the cause.
    fn ensure_ready(&self) -> Result<()>;
}

/// Converts an error of the cluster into the one that the gateway's caller gets. A node that was
/// removed keeps serving for a few heartbeats, while the others deny its certificate. That says
/// nothing about the caller's rights, so the caller gets `unavailable` and can try another node.
pub fn error_for_caller(error: Error) -> Error {
    if !error.is(Reason::NodeRemoved) && !error.is(Reason::NodeLost) {
        return error;
    }
    Error {
        may_have_happened: error.may_have_happened,
        ..Error::unavailable("this node is no longer in the cluster").hint("try another node")
    }
}
