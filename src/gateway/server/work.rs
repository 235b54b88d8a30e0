//! The work of one request, and the two things that cancel it: its client has gone, or its key has.

use crate::local_node::{LocalNode, error_for_caller};
use dfs_client::types::SecretKey;
use dfs_client::{Cancellation, Code, Error};
use std::sync::{Arc, OnceLock};

/// Lives until the handler has returned and the body of its response has ended.
pub(crate) struct Work {
    /// The request may change something, so its handler must never be dropped.
    pub(crate) is_change: bool,
    pub(crate) cancellation: Cancellation,
    /// Unset until the request acts for an access key.
    pub(crate) credential: OnceLock<Arc<Credential>>,
}

/// An access key, and the node that knows whether it is still valid.
pub(crate) struct Credential {
    pub(crate) node: Arc<dyn LocalNode>,
    pub(crate) id: String,
    pub(crate) secret: SecretKey,
}

impl Work {
    pub(crate) fn new(is_change: bool) -> Work {
        Work {
            is_change,
            cancellation: Cancellation::default(),
            credential: OnceLock::new(),
        }
    }

    /// Cancels the work because its client has gone.
    pub(crate) fn abandon(&self) {
        let cause = Error::new(Code::Interrupted, "the client has closed the connection");
        self.cancellation.cancel(cause);
    }

    /// Cancels the work if its key has expired, or the key or its user was removed. Nodes deny the
    /// requests of such a key, but reading a hole sends none.
    pub(crate) async fn check_credential(&self) {
        let (Some(credential), Ok(())) = (self.credential.get(), self.cancellation.check()) else {
            return;
        };
        let has_ended = match credential.node.open_key(&credential.id).await {
            Ok((secret, _)) => secret != credential.secret,
            Err(error) => error_for_caller(error).code == Code::Denied,
        };
        if has_ended {
            let why = "the access key was removed or has expired during the request";
            self.cancellation.cancel(Error::new(Code::Denied, why));
        }
    }
}
