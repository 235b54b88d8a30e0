//! The documents of `dfs backup`. A path within a backup starts with `/`, which is the directory that
//! was backed up.

use crate::entry::octal;
use crate::timestamp::time;
use crate::transfer::SyncJson;
use dfs_core::types::{DfsPath, Kind, WallTime};
use serde::Serialize;

pub use crate::cluster::status::{LostFileJson, lost_file_json};

/// What a restore would do.
#[derive(Serialize)]
pub struct RestoreDryRunJson<'a> {
    #[serde(flatten)]
    pub sync: SyncJson<'a>,
    /// The changes of users, groups and settings, such as "create user ann".
    pub accounts: &'a [String],
}

/// The result of `dfs repair --from`.
#[derive(Serialize)]
pub struct RepairedChunksJson<'a> {
    pub dry_run: bool,
    /// The chunks that are stored again, and their bytes.
    pub repaired: u64,
    pub repaired_bytes: u64,
    /// The chunks that stay lost, and those that stay offline.
    pub lost: u64,
    pub offline: u64,
    /// The shards that could not be checked.
    pub failed_shards: u64,
    /// The file versions that stay unreadable, current ones first.
    pub lost_files: Vec<LostFileJson<'a>>,
    /// Further versions may be unreadable.
    pub truncated: bool,
}

/// One backup.
#[derive(Serialize)]
pub struct BackupJson {
    pub id: String,
    pub cluster: String,
    pub path: DfsPath,
    #[serde(serialize_with = "time")]
    pub created: WallTime,
    pub files: u64,
    pub dirs: u64,
    pub bytes: u64,
    /// The number of entries that could not be read.
    pub failed: u64,
    /// The first thousand of them.
    pub failures: Vec<BackupFailureJson>,
    /// The patterns of the names that were left out.
    pub excludes: Vec<String>,
    pub user: String,
    /// When the snapshot was taken that the backup has read.
    #[serde(serialize_with = "time")]
    pub as_of: WallTime,
}

/// An entry that a backup lacks.
#[derive(Serialize)]
pub struct BackupFailureJson {
    pub path: String,
    pub message: String,
}

/// The fields that a restore adds to its result to name its backup.
#[derive(Serialize)]
pub struct ChosenBackupJson {
    pub backup: String,
    #[serde(serialize_with = "time")]
    pub as_of: WallTime,
}

/// The result of `dfs backup create`.
#[derive(Serialize)]
pub struct CreatedBackupJson {
    #[serde(flatten)]
    pub backup: BackupJson,
    /// Bytes of content that were read from the cluster.
    pub fetched_bytes: u64,
    /// Bytes that were added to the repository, after compression.
    pub written_bytes: u64,
    /// Bytes of files that did not have to be read.
    pub reused_bytes: u64,
    /// The old versions of versioned trees, and their names that have only a delete marker.
    pub old_versions: u64,
    pub delete_markers: u64,
    /// The number of access keys.
    pub keys: u64,
}

/// The backups of a repository, oldest first.
#[derive(Serialize)]
pub struct BackupsJson<'a> {
    pub repository: &'a str,
    pub encrypted: bool,
    pub backups: Vec<BackupJson>,
}

/// The fields that follow the `entries` of a directory of a backup, which are streamed.
#[derive(Serialize)]
pub struct BackupListingJson<'a> {
    pub backup: String,
    pub path: &'a DfsPath,
}

/// A file or directory in a backup.
#[derive(Serialize)]
pub struct BackupEntryJson {
    pub path: String,
    pub name: String,
    pub kind: Kind,
    /// For a directory, the bytes of all files below it.
    pub size: u64,
    #[serde(serialize_with = "time")]
    pub modified: WallTime,
    pub uid: u32,
    pub gid: u32,
    #[serde(serialize_with = "octal")]
    pub mode: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// The result of `dfs backup verify`.
#[derive(Serialize)]
pub struct VerifyJson<'a> {
    pub ok: bool,
    pub backups: u64,
    pub packs: u64,
    pub read_bytes: u64,
    #[serde(rename = "damaged")]
    pub affected: Vec<AffectedPathJson<'a>>,
    /// The files of the repository that are corrupt or missing.
    pub corrupt_files: &'a [String],
}

/// A path that a backup cannot restore.
#[derive(Serialize)]
pub struct AffectedPathJson<'a> {
    pub backup: String,
    pub path: &'a DfsPath,
}

/// The result of `dfs backup rm` and `dfs backup prune`.
#[derive(Serialize)]
pub struct RemovedBackupsJson {
    pub dry_run: bool,
    pub removed: Vec<String>,
    pub freed_bytes: u64,
}

/// The result of `dfs backup unlock`.
#[derive(Serialize)]
pub struct UnlockedRepositoryJson {
    pub dry_run: bool,
    pub removed: Vec<RepositoryLockJson>,
    /// The locks of processes that run on this machine.
    pub kept: Vec<RepositoryLockJson>,
}

/// A lock of a repository.
#[derive(Serialize)]
pub struct RepositoryLockJson {
    pub exclusive: bool,
    pub host: String,
    pub pid: u64,
    #[serde(serialize_with = "time")]
    pub created: WallTime,
}

/// The result of `dfs backup keygen`.
#[derive(Serialize)]
pub struct BackupKeyJson {
    pub path: String,
    pub key_id: String,
}
