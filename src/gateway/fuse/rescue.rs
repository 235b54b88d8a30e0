//! Rescue copies: files on the local disk with content that the cluster has not taken. Nothing here removes
//! one, because it is the only copy. All functions block.
//!
//! ```text
//! NAME.conflict-HOST-TIME-RANDOM           the content; with `.partial` if ranges are missing, and
//!                                          `.incomplete` if changed ones are
//! NAME.conflict-HOST-TIME-RANDOM.json      its `RescueRecord`
//! ```
//! Another user's directory belongs to that user. So a name in it is only ever created exclusively,
//! renamed or removed, none of which follows a symbolic link.

use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown,
};
use std::path::{Path, PathBuf};

/// Where root keeps the copies of other users by default. They cannot enter its home directory.
const SHARED_DIR: &str = "/var/lib/dfs-conflicts";
/// What a copy leaves free on its disk.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// The least that a file counts against the limit, which so bounds their number too.
const COUNTED_BYTES_MIN: u64 = 32 << 10;
/// The most of a record that is read: some 100,000 ranges.
const RECORD_BYTES_MAX: u64 = 4 << 20;

const PARTIAL: &str = "partial";
const INCOMPLETE: &str = "incomplete";
const RECORD: &str = "json";
/// The extension of a file while it is written.
const UNFINISHED: &str = "unfinished";

/// Where the rescue copies of each local user are.
#[derive(Clone, Debug, Default)]
pub struct RescueDirs {
    /// For those of the process's own user. `None`: they are lost.
    own: Option<PathBuf>,
    /// Has a directory for each other user, named by the uid.
    shared: PathBuf,
}

/// What is known about a rescue copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RescueRecord {
    /// The file in the cluster.
    pub path: String,
    /// Why the cluster has not taken the content.
    pub cause: String,
    /// The version of that file which has the missing ranges; `None` if there are none.
    pub version: Option<u64>,
    /// The offset and the length of each range that the copy lacks, and has as zeros.
    pub missing: Vec<(u64, u64)>,
    /// Whether some of those ranges were changed, so that no version has them.
    pub lacks_changes: bool,
}

/// A rescue copy that was found.
#[derive(Clone, Debug)]
pub struct RescueCopy {
    /// Its local path.
    pub file: PathBuf,
    /// Its size, owner and time.
    pub metadata: fs::Metadata,
    /// `None` if it was not finished, and so may lack any bytes.
    pub record: Option<RescueRecord>,
}

/// A copy that is being written.
pub(crate) struct Draft {
    file: File,
    /// The path of the complete copy.
    target: PathBuf,
    owner: Option<u32>,
}

impl RescueDirs {
    /// Returns the directories below `chosen`, or else the default ones.
    pub fn new(chosen: Option<PathBuf>, state_dir: Option<PathBuf>) -> RescueDirs {
        let own = chosen.as_ref().map(|it| it.join(own_uid().to_string()));
        RescueDirs {
            own: own.or(state_dir.map(|dir| dir.join("conflicts"))),
            shared: chosen.unwrap_or_else(|| SHARED_DIR.into()),
        }
    }

    /// Returns the directory of the process's own user.
    pub(crate) fn own(&self) -> Option<&Path> {
        self.own.as_deref()
    }

    /// Returns the copies of this process's user, and for root those of all users, the oldest first.
    ///
    /// # Errors
    /// If a directory exists and cannot be read.
    pub fn list(&self) -> io::Result<Vec<RescueCopy>> {
        let mut dirs = Vec::from_iter(self.own.clone());
        if geteuid().is_root() {
            let all = entries(&self.shared)?.into_iter().map(|(dir, _)| dir);
            dirs.extend(all.filter(|dir| name_of(dir).parse::<u32>().is_ok()));
        } else {
            dirs.push(self.shared.join(own_uid().to_string()));
        }
        dirs.sort();
        dirs.dedup();
        let mut copies = Vec::new();
        for dir in dirs {
            for (file, metadata) in entries(&dir)? {
                let is_record = file.extension().is_some_and(|it| it == RECORD);
                if metadata.is_file() && !is_record && name_of(&file).contains(".conflict-") {
                    let record = read_record(&file.with_added_extension(RECORD));
                    copies.push(RescueCopy {
                        file,
                        metadata,
                        record,
                    });
                }
            }
        }
        copies.sort_by_key(|it| (it.metadata.mtime(), it.metadata.mtime_nsec()));
        Ok(copies)
    }

    /// Returns the user whose directory gets the copies of this one. Only root can give files away.
    pub(crate) fn owner_for(uid: u32) -> u32 {
        if geteuid().is_root() { uid } else { own_uid() }
    }

    /// Returns the disk space of one user's copies, in bytes.
    pub(crate) fn used_bytes(&self, uid: u32) -> u64 {
        let files = self.dir_of(uid).and_then(|dir| entries(&dir).ok());
        let counted = |metadata: &fs::Metadata| COUNTED_BYTES_MIN.max(512 * metadata.blocks());
        files.iter().flatten().map(|(_, it)| counted(it)).sum()
    }

    pub(crate) fn dir_of(&self, uid: u32) -> Option<PathBuf> {
        if uid == own_uid() {
            self.own.clone()
        } else {
            Some(self.shared.join(uid.to_string()))
        }
    }

    /// Starts a copy of `size` bytes for a user, or else for the process's own user.
    pub(crate) fn create(&self, uid: u32, name: &Path, size: u64) -> io::Result<Draft> {
        if uid != own_uid() {
            match self.create_for(uid, name, size) {
                Ok(draft) => return Ok(draft),
                Err(error) => tracing::warn!(%error, uid, "cannot give a rescue copy to its user"),
            }
        }
        let missing = || io::Error::other("there is no state directory; set HOME for the mount");
        let dir = self.own.as_ref().ok_or_else(missing)?;
        if dir.starts_with(&self.shared) {
            self.create_shared()?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        Draft::create(dir.join(name), None, size)
    }

    fn create_for(&self, uid: u32, name: &Path, size: u64) -> io::Result<Draft> {
        self.create_shared()?;
        let dir = self.shared.join(uid.to_string());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
        let opened = File::options().read(true).custom_flags(flags).open(&dir)?;
        fchown(opened, Some(uid), None)?;
        Draft::create(dir.join(name), Some(uid), size)
    }

    fn create_shared(&self) -> io::Result<()> {
        if self.shared.exists() {
            return Ok(());
        }
        (DirBuilder::new().recursive(true).mode(0o755)).create(&self.shared)?;
        // The umask must not keep users from their copies.
        fs::set_permissions(&self.shared, PermissionsExt::from_mode(0o755))
    }
}

impl fmt::Display for RescueDirs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(own) = self.own.as_ref().filter(|it| !it.starts_with(&self.shared)) {
            write!(f, "{} or ", own.display())?;
        }
        write!(f, "{}", self.shared.join("UID").display())
    }
}

impl Draft {
    fn create(target: PathBuf, owner: Option<u32>, size: u64) -> io::Result<Draft> {
        let file = create_new(&target.with_added_extension(UNFINISHED), owner)?;
        file.set_len(size)?;
        Ok(Draft {
            file,
            target,
            owner,
        })
    }

    /// Fails before the copy fills the local disk: a file in the cluster can be far larger than that.
    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(bytes, offset)
    }

    /// Makes the copy durable, in place of the earlier ones of its name that have no more. Returns its path.
    pub(crate) fn finish(&self, record: &RescueRecord) -> io::Result<PathBuf> {
        let partial = self.target.with_added_extension(PARTIAL);
        let incomplete = self.target.with_added_extension(INCOMPLETE);
        let (copy, outdated) = if record.lacks_changes {
            (&incomplete, vec![])
        } else if record.missing.is_empty() {
            (&self.target, vec![&partial, &incomplete])
        } else {
            (&partial, vec![&incomplete])
        };
        self.file.sync_all()?;
        let mut file = create_new(&copy.with_added_extension(RECORD), self.owner)?;
        file.write_all(&serde_json::to_vec(record)?)?;
        file.sync_all()?;
        fs::rename(self.target.with_added_extension(UNFINISHED), copy)?;
        File::open(copy.parent().unwrap_or(copy))?.sync_all()?;
        for earlier in outdated {
            // Usually there is none.
            let _ = fs::remove_file(earlier);
            let _ = fs::remove_file(earlier.with_added_extension(RECORD));
        }
        Ok(copy.clone())
    }
}

fn name_of(path: &Path) -> Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

fn own_uid() -> u32 {
    geteuid().as_raw()
}

fn create_new(path: &Path, owner: Option<u32>) -> io::Result<File> {
    let _ = fs::remove_file(path);
    let mut options = File::options();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    fchown(&file, owner, None)?;
    Ok(file)
}

/// Returns the entries of a directory; none if it does not exist.
fn entries(dir: &Path) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    let listed = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(Vec::new()),
        Err(error) => {
            let message = format!("{}: {error}", dir.display());
            return Err(io::Error::new(error.kind(), message));
        }
        Ok(listed) => listed,
    };
    let found = listed.flatten();
    Ok(Vec::from_iter(
        found.filter_map(|it| Some((it.path(), it.metadata().ok()?))),
    ))
}

fn read_record(path: &Path) -> Option<RescueRecord> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags).open(path);
    serde_json::from_reader(io::BufReader::new(file.ok()?.take(RECORD_BYTES_MAX))).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_copy_replaces_a_partial_one_and_an_unfinished_one_is_listed() {
        let top = tempfile::tempdir().unwrap();
        let dirs = RescueDirs::new(Some(top.path().join("new")), None);
        let listed = || Vec::from_iter(dirs.list().unwrap().into_iter().map(|it| it.record));
        fs::create_dir_all(top.path().join("new/photos")).unwrap();
        fs::write(top.path().join("new/photos/a.conflict-h"), "").unwrap();
        assert_eq!(listed(), []);
        for missing in [vec![(1, 2)], Vec::new()] {
            let draft = dirs
                .create(own_uid(), Path::new("f.conflict-h"), 3)
                .unwrap();
            assert!(listed().contains(&None));
            let record = RescueRecord {
                missing,
                ..RescueRecord::default()
            };
            draft.finish(&record).unwrap();
            assert_eq!(listed(), [Some(record)]);
        }
        assert_eq!(dirs.used_bytes(own_uid()), 2 * COUNTED_BYTES_MIN);
    }
}
