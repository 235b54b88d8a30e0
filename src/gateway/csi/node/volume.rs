//! The files of a staged volume, which outlast the plugin.
//!
//! ```text
//! STATE/volumes/HASH/volume.json    the `Volume`
//!                    identity.dfs   its certificate, with a private key
//!                    mount.log
//! STATE/conflicts/HASH/0/           rescue copies; the plugin never removes them
//! ```

use crate::access::Access;
use crate::status::{Reply, cannot};
use dfs_client::types::CaGeneration;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const VOLUMES: &str = "volumes";
const RECORD: &str = "volume.json";

/// What the plugin needs to mount a volume again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Volume {
    pub id: String,
    pub staging: PathBuf,
    pub access: Access,
    /// Each is recorded before it is mounted.
    pub targets: BTreeMap<PathBuf, Target>,
    /// The hash of the program that has last mounted it.
    pub program: String,
    /// The process that served it last. It saves a search, and may be outdated.
    pub pid: Option<i32>,
    /// Its process was asked to end.
    pub is_stopping: bool,
    /// The CA of its publish context. Kubernetes repeats that context even after a rotation of the CA.
    pub first_ca: CaGeneration,
}

/// The flags of a bind mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Target {
    pub is_read_only: bool,
    pub no_exec: bool,
}

/// The paths of one volume's files.
pub(super) struct VolumeFiles {
    /// The hash of the volume's id.
    pub name: String,
    pub dir: PathBuf,
    pub identity: PathBuf,
    pub log: PathBuf,
    pub conflicts: PathBuf,
}

impl VolumeFiles {
    pub fn of(state_dir: &Path, volume_id: &str) -> VolumeFiles {
        let name = format!("{:.32}", blake3::hash(volume_id.as_bytes()).to_hex());
        let dir = state_dir.join(VOLUMES).join(&name);
        VolumeFiles {
            identity: dir.join("identity.dfs"),
            log: dir.join("mount.log"),
            conflicts: state_dir.join("conflicts").join(&name),
            dir,
            name,
        }
    }

    /// Returns the volume; `None`: it is not staged.
    pub fn load(&self) -> Reply<Option<Volume>> {
        let path = self.dir.join(RECORD);
        match read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some).map_err(cannot("read", &path)),
        }
    }

    /// Replaces the record atomically.
    pub fn save(&self, volume: &Volume) -> Reply<()> {
        let path = self.dir.join(RECORD);
        let write = || -> io::Result<()> {
            let temporary = path.with_extension("tmp");
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(volume)?)?;
            file.sync_all()?;
            std::fs::rename(&temporary, &path)
        };
        write().map_err(cannot("write", &path))
    }

    /// Forgets the volume. Its other files stay if `keeps_identity`, or if the log explains rescue copies.
    pub fn remove(&self, keeps_identity: bool) -> Reply<()> {
        // This removes only an empty directory.
        let _ = std::fs::remove_dir(&self.conflicts);
        let removed = if keeps_identity || self.conflicts.exists() {
            std::fs::remove_file(self.dir.join(RECORD))
        } else {
            std::fs::remove_dir_all(&self.dir)
        };
        removed.map_err(cannot("remove", &self.dir))
    }
}

/// Returns the staged volumes whose records can be read.
pub(super) fn staged(state_dir: &Path) -> Vec<Volume> {
    let dirs = std::fs::read_dir(state_dir.join(VOLUMES))
        .into_iter()
        .flatten()
        .flatten();
    dirs.filter_map(|dir| read(&dir.path().join(RECORD)).ok())
        .collect()
}

fn read(path: &Path) -> io::Result<Volume> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}
