//! This node's credentials and the key-encryption keys of its CAs, in files or in memory.

use dfs_core::error::Result;
use dfs_core::types::{Credentials, FeatureLevel};
use dfs_identity::{Authority, KeyEncryptionKey, NodeFiles};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// This node's credentials and its access to the CA. The credentials and the keys are shared, so that
/// a simulated node without files can keep them across restarts.
pub struct Identity {
    credentials: Arc<Mutex<Credentials>>,
    /// The key-encryption key (KEK) of the CA that signs, and during a rotation that of the next.
    pub(super) keks: Arc<Mutex<Vec<KeyEncryptionKey>>>,
    /// None of them has decrypted the CA at the last attempt.
    pub(super) are_keks_wrong: AtomicBool,
    /// The CA that was last decrypted, and its KEK.
    pub(super) authority: Mutex<Option<(Authority, KeyEncryptionKey)>>,
    /// The identity files and their directory; `None`: in memory only.
    files: Mutex<Option<(NodeFiles, PathBuf)>>,
    changed: watch::Sender<()>,
}

impl Identity {
    /// Creates an identity that is stored in a data directory.
    pub fn in_files(files: NodeFiles, dir: PathBuf) -> Identity {
        let credentials = Arc::new(Mutex::new(files.credentials.clone()));
        let keks = Arc::new(Mutex::new(files.keks.clone()));
        Identity {
            files: Mutex::new(Some((files, dir))),
            ..Identity::in_memory(credentials, keks)
        }
    }

    /// Creates an identity without files, in cells that may outlive this incarnation.
    pub fn in_memory(
        credentials: Arc<Mutex<Credentials>>,
        keks: Arc<Mutex<Vec<KeyEncryptionKey>>>,
    ) -> Identity {
        Identity {
            credentials,
            keks,
            are_keks_wrong: AtomicBool::new(false),
            authority: Mutex::default(),
            files: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Returns the data directory, or `None` for an in-memory identity.
    pub fn dir(&self) -> Option<PathBuf> {
        let files = self.files.lock();
        files.as_ref().map(|(_, dir)| dir.clone())
    }

    /// Returns the current certificate, key and CA certificates.
    pub fn credentials(&self) -> Credentials {
        self.credentials.lock().clone()
    }

    /// Returns a receiver that is notified of each later change of the credentials.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns true if the KEK is stored durably. A KEK that failed to decrypt the CA does not
    /// count.
    pub fn has_ca_kek(&self) -> bool {
        !self.keks.lock().is_empty() && !self.are_keks_wrong.load(Ordering::Relaxed)
    }

    /// Returns the level of the data directory.
    pub(super) fn level(&self) -> FeatureLevel {
        let files = self.files.lock();
        files
            .as_ref()
            .map_or(FeatureLevel::OLDEST, |(files, _)| files.meta.level)
    }

    /// Durably raises the level of the data directory to at least this one, and returns it.
    pub(super) fn raise_level(&self, level: FeatureLevel) -> Result<FeatureLevel> {
        let mut files = self.files.lock();
        let Some((files, dir)) = &mut *files else {
            return Ok(level);
        };
        files.raise_level(dir, level)?;
        Ok(files.meta.level)
    }

    /// Durably replaces the KEKs.
    pub(super) fn store_keks(&self, keks: Vec<KeyEncryptionKey>) -> Result<()> {
        if let Some((files, dir)) = &mut *self.files.lock() {
            files.save_keks(dir, keks.clone())?;
        }
        *self.keks.lock() = keks;
        Ok(())
    }

    /// Durably replaces the credentials.
    pub(crate) fn replace(&self, credentials: Credentials) -> Result<()> {
        if let Some((files, dir)) = &mut *self.files.lock() {
            files.credentials = credentials.clone();
            files.write_credentials(dir)?;
        }
        *self.credentials.lock() = credentials;
        self.changed.send_replace(());
        Ok(())
    }
}
