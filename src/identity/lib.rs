//! The cluster's CA, certificates and identity files.
//!
//! Called by `node` at startup and by `cmd` before it connects. Handles only certificates and local
//! files: it opens no connections and is not on the request path.
//!
//! | module | contents |
//! |---|---|
//! | `authority`, `kek` | the CA, and the key that encrypts it |
//! | `token`, `join_secret`, `request` | join tokens, join secrets and certificate signing requests |
//! | `access_key` | the ids and the encrypted secrets of access keys |
//! | `identity`, `destination`, `renewal` | a client's identity file: reading, login, renewal |
//! | `node_files`, `lock` | the identity files and the lock of a data directory |
//! | `keys`, `files` | Ed25519 and file helpers for the other modules |
//!
//! Each cluster has an Ed25519 CA, created at its first start. Every node and user presents a
//! certificate signed by that CA. The common name identifies the node or user
//! ([`Subject`](dfs_core::types::Subject)) and the organisation is the cluster id. All keys are
//! Ed25519, so handshakes have a fixed size and a key can be made from any 32 random bytes.
//!
//! All files are TOML, have mode 0600, and are replaced by fsync and rename. `DIR/node` has
//! the format of the whole data directory; the others have `format = 1`.
//!
//! | file | contents | type |
//! |---|---|---|
//! | `DIR/node` | node id and cluster id of the data directory; written last | [`NodeMeta`] |
//! | `DIR/node.dfs` | the node's certificate and key, and the CA certificate | [`NodeFiles`] |
//! | `DIR/ca.seal` | encrypts the CA; never in Raft snapshots or backups | [`KeyEncryptionKey`] |
//! | `DIR/lock` | locked by the process that uses the directory | [`DirLock`] |
//! | `DIR/admin.dfs`, `~/.config/dfs/identity.dfs` | a client's identity | [`Identity`] |
//!
//! **Joining.** A new node or user never sends its private key. It sends a certificate request
//! signed by that key ([`KeyRequest`]) and receives a certificate. A token ([`JoinToken`])
//! authorizes the request: it pins the CA that the server must present, and carries a secret whose
//! hash the cluster stores. A used token is bound to one key ([`request_key_hash`]), so the same
//! request can be retried if the response is lost.
//!
//! **Renewal.** In the last third of a user certificate's lifetime, the client has the cluster sign
//! a new certificate for the same key and saves it in the identity file ([`IdentityRenewal`]).
//! After a CA rotation, it does so at once, and for a new key.
//!
//! **The CA key** is stored in the cluster, encrypted with a [`KeyEncryptionKey`]. It
//! therefore survives the loss of any one data directory but never appears in plaintext in a Raft
//! snapshot, log or backup.
//!
//! The files are read once at startup with plain file I/O. A simulated node is given the values
//! directly.

mod access_key;
mod authority;
mod destination;
mod files;
mod host_key;
mod identity;
mod join_secret;
mod kek;
mod keys;
mod lock;
mod node_files;
mod renewal;
mod request;
mod session;
mod token;

pub use access_key::{AccessKeyCipher, access_key_id};
pub use authority::{ADMIN_DAYS, Authority, CA_DAYS, NODE_DAYS, Validity, fingerprint};
pub use destination::IdentityDestination;
pub use host_key::{HostKey, host_key_text, parse_host_key};
pub use identity::{Identity, Installed, default_identity_path, install_for_user};
pub use join_secret::{JoinSecret, Prover};
pub use kek::{KeyEncryptionKey, SEALED_BYTES_MAX};
pub use lock::DirLock;
pub use node_files::{NodeFiles, NodeMeta, ensure_dir_format, prepare_dir};
pub use renewal::{IdentityRenewal, ReservedKey};
pub use request::{KeyRequest, REQUEST_BYTES_MAX, request_key_hash};
pub use session::{SealedSession, session_body};
pub use token::{JoinToken, join_secret_hash};

/// Returns a deterministic RNG for tests.
#[cfg(test)]
fn test_rng(seed: u64) -> dfs_env::sim::SeededRng {
    dfs_env::sim::SeededRng::new(seed)
}
