//! The options of a mount.

use crate::rescue::RescueDirs;
use dfs_client::limits::MIB;
use dfs_client::types::DfsPath;
use std::path::PathBuf;
use std::time::Duration;

/// The options of a [`Mount`](crate::Mount).
#[derive(Clone, Debug)]
pub struct MountOptions {
    /// The directory of the cluster that appears at the mount point.
    pub root: DfsPath,
    /// The kernel rejects every change with EROFS.
    pub read_only: bool,
    /// Names and attributes are never answered from a cache, and writes to shared files are committed at once.
    pub strict: bool,
    /// Small changes return once they are queued, and are durable only after an fsync.
    pub write_behind: bool,
    /// All local users may use the mount, and the kernel checks each against modes and ACLs.
    pub allow_other: bool,
    /// The kernel's NFS server may export the mount, which keeps an index in this local directory. It
    /// needs `allow_other`, and excludes `write_behind`.
    pub export_dir: Option<PathBuf>,
    /// The mount point may have entries, which the mount hides.
    pub allow_non_empty: bool,
    /// `link` and `rename` fail where a hard link would become a copy.
    pub strict_links: bool,
    /// Set-user-id and set-group-id bits take effect.
    pub suid: bool,
    /// Device files can be opened.
    pub dev: bool,
    /// Programs can be run from the mount.
    pub exec: bool,
    /// Memory for content that was read, in bytes.
    pub cache_bytes: u64,
    /// The absolute path of a local directory that keeps content that was read. `None`: only memory does.
    pub cache_dir: Option<PathBuf>,
    /// The space that the mount may use in `cache_dir`, in bytes.
    pub cache_dir_bytes: u64,
    /// Memory for written content that is not yet stored in the cluster, in bytes.
    pub dirty_bytes: u64,
    /// How long a call waits for the cluster before it fails with EIO. The client must have the same
    /// timeout.
    pub timeout: Duration,
    /// Where content goes that the cluster does not accept.
    pub rescue_dirs: RescueDirs,
    /// The space of one local user's rescue copies at which that user's writes are refused, in bytes.
    pub rescue_bytes: u64,
}

impl MountOptions {
    /// Returns the defaults for a mount of `root`. The timeout outlasts the restart of a machine.
    pub fn new(root: DfsPath) -> MountOptions {
        MountOptions {
            root,
            read_only: false,
            strict: false,
            write_behind: false,
            allow_other: false,
            export_dir: None,
            allow_non_empty: false,
            strict_links: false,
            suid: false,
            dev: false,
            exec: true,
            cache_bytes: 256 * MIB,
            cache_dir: None,
            cache_dir_bytes: 10 << 30,
            dirty_bytes: 128 * MIB,
            timeout: Duration::from_secs(120),
            rescue_dirs: RescueDirs::default(),
            rescue_bytes: 10 << 30,
        }
    }
}
