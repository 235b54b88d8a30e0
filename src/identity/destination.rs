//! The destination for the identity that `dfs login` is about to obtain. It is prepared before the
//! token is used, so that an unwritable directory does not waste the token. Called by `cmd`.
//!
//! Concurrent logins never lose an identity. With the directory locked, each login rereads the
//! current file before replacing it, and removes its backup link only if that is not the file's
//! last link.

use crate::files::{PendingFile, parent_of};
use crate::identity::Identity;
use dfs_core::error::{Code, Error, Result};
use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of backup identities for one user of one cluster.
const BACKUPS_MAX: u32 = 100;

/// A prepared destination for an identity. Dropping it before [`IdentityDestination::commit`]
/// undoes the preparation.
pub struct IdentityDestination {
    path: PathBuf,
    file: PendingFile,
    /// Backup of the identity that existed when the destination was prepared.
    old: Option<Backup>,
}

/// A hard link that preserves an identity when its file is replaced.
struct Backup {
    /// The original path.
    path: PathBuf,
    link: PathBuf,
    /// This process created the link and removes it on drop.
    remove_on_drop: bool,
}

impl IdentityDestination {
    /// Creates the directory, a temporary file next to `path`, and a backup of any existing
    /// identity.
    ///
    /// # Errors
    /// `exists` if `path` holds a file that is not an identity; an I/O error if the directory is
    /// not writable.
    pub fn prepare(path: &Path) -> Result<IdentityDestination> {
        let dir = parent_of(path);
        std::fs::create_dir_all(dir).map_err(|e| Error::io("create", dir, &e))?;
        let old = load_existing(path)?.map(|existing| Backup::create(path, &existing));
        let old = old.transpose()?;
        // The pid keeps concurrent logins from sharing a temporary file.
        let suffix = format!(".{}.tmp", std::process::id());
        let file = PendingFile::create(path, &suffix)?;
        Ok(IdentityDestination {
            path: path.to_owned(),
            file,
            old,
        })
    }

    /// Saves the identity. If this replaces an identity of another user or cluster, returns the
    /// path of its backup.
    pub fn commit(self, identity: &Identity) -> Result<Option<PathBuf>> {
        // Destructure before locking, so that the lock is released before `old` is dropped: its
        // destructor may take the lock too.
        let IdentityDestination {
            path,
            file,
            mut old,
        } = self;
        let text = identity.to_text()?;
        let _lock = lock(parent_of(&path));
        // Another login may have finished since `prepare`, and its token is used up too.
        let backup = match load_existing(&path)? {
            Some(existing) if !identity.is_same_user(&existing)? => {
                Some(Backup::create(&path, &existing)?.persist())
            }
            _ => None,
        };
        if backup.is_none()
            && let Some(old) = &mut old
        {
            // The backup is not needed after all.
            old.remove();
        }
        file.commit(&text)?;
        Ok(backup)
    }
}

/// Loads the identity currently at `path`, if any.
fn load_existing(path: &Path) -> Result<Option<Identity>> {
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }
    Identity::load(path).map(Some).map_err(|_| {
        Error::new(Code::Exists, "the file exists and is not an identity")
            .at(path.display())
            .hint("choose another path with --identity FILE")
    })
}

/// Locks the directory against concurrent logins. Returns `None` if the file system has no locks:
/// the token is already used, and saving the identity matters more than ordering concurrent logins.
fn lock(dir: &Path) -> Option<File> {
    let dir = File::open(dir).ok()?;
    retry_on_intr(|| flock(&dir, FlockOperation::LockExclusive)).ok()?;
    Some(dir)
}

impl Backup {
    /// Hard-links `identity-CLUSTER-USER.dfs` to the file at `path`, or reuses an identical backup.
    fn create(path: &Path, identity: &Identity) -> Result<Backup> {
        let cluster = identity.cluster()?;
        let user = identity.user()?.replace(' ', "-");
        for number in 1..=BACKUPS_MAX {
            let name = match number {
                1 => format!("identity-{cluster}-{user}.dfs"),
                more => format!("identity-{cluster}-{user}-{more}.dfs"),
            };
            let link = path.with_file_name(name);
            // Creating a link never overwrites an existing file.
            let remove_on_drop = match std::fs::hard_link(path, &link) {
                Ok(()) => true,
                Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                    let same = Identity::load(&link).is_ok_and(|existing| existing == *identity);
                    if !same || link == path {
                        continue;
                    }
                    false
                }
                Err(e) => return Err(Error::io("back up the existing identity as", &link, &e)),
            };
            let path = path.to_owned();
            return Ok(Backup {
                path,
                link,
                remove_on_drop,
            });
        }
        Err(Error::new(
            Code::Exists,
            format!("{BACKUPS_MAX} backup identities of this user already exist next to it"),
        )
        .at(path.display())
        .hint("remove those that are not needed"))
    }

    fn persist(mut self) -> PathBuf {
        self.remove_on_drop = false;
        self.link.clone()
    }

    /// Removes the backup link; the caller holds the directory lock. Keeps the link if the original
    /// path now holds another identity: a concurrent login relies on it, and it is the only copy of
    /// the private key.
    fn remove(&mut self) {
        let id = |path: &Path| {
            let found = path.symlink_metadata();
            found.map(|found| (found.dev(), found.ino())).ok()
        };
        if self.remove_on_drop
            && id(&self.path).is_some_and(|existing| id(&self.link) == Some(existing))
        {
            let _ = std::fs::remove_file(&self.link);
        }
        self.remove_on_drop = false;
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        if self.remove_on_drop {
            let _lock = lock(parent_of(&self.link));
            self.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::tests::identity;
    use std::os::unix::fs::PermissionsExt;

    fn names(dir: &Path) -> Vec<String> {
        let names = std::fs::read_dir(dir).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn newest_identity_becomes_current_and_others_are_backed_up() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dfs/identity.dfs");
        let take = |identity: &Identity| {
            IdentityDestination::prepare(&path)
                .unwrap()
                .commit(identity)
        };
        let first = identity(1, "alice", 7);
        assert_eq!(take(&first).unwrap(), None);
        let renewed = identity(1, "alice", 8);
        assert_eq!(take(&renewed).unwrap(), None);
        assert_eq!(names(&dir.path().join("dfs")), ["identity.dfs"]);

        let other = identity(2, "alice", 9);
        let backup = take(&other).unwrap().unwrap();
        assert_eq!(Identity::load(&path).unwrap(), other);
        assert_eq!(Identity::load(&backup).unwrap(), renewed);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        // Log in as the first user again with a newer certificate: the backup stays too.
        let newer = identity(1, "alice", 10);
        take(&newer).unwrap().unwrap();
        let second = take(&identity(1, "bob", 9)).unwrap().unwrap();
        assert_ne!(second, backup);
        assert_eq!(Identity::load(&backup).unwrap(), renewed);
        assert_eq!(Identity::load(&second).unwrap(), newer);
        assert_eq!(names(&dir.path().join("dfs")).len(), 4);

        // Replace an identity that is used directly from its backup path.
        let take = IdentityDestination::prepare(&backup)
            .unwrap()
            .commit(&other);
        assert_eq!(Identity::load(&take.unwrap().unwrap()).unwrap(), renewed);
    }

    /// Returns a destination as another process would have prepared it.
    fn prepare_as_other_process(path: &Path) -> IdentityDestination {
        let mut place = IdentityDestination::prepare(path).unwrap();
        place.file = PendingFile::create(path, ".another.tmp").unwrap();
        place
    }

    #[test]
    fn failed_login_keeps_the_backup_of_a_concurrent_login() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.dfs");
        let alice = identity(1, "alice", 7);
        let bob = identity(1, "bob", 8);
        let carol = identity(2, "carol", 9);
        alice.save(&path).unwrap();
        let fails = prepare_as_other_process(&path);
        let place = IdentityDestination::prepare(&path).unwrap();
        let backup = place.commit(&bob).unwrap().unwrap();
        drop(fails);
        assert_eq!(Identity::load(&backup).unwrap(), alice);

        // The failing login removes the shared backup before the other login commits.
        let fails = prepare_as_other_process(&path);
        let place = IdentityDestination::prepare(&path).unwrap();
        drop(fails);
        let backup = place.commit(&carol).unwrap().unwrap();
        assert_eq!(Identity::load(&backup).unwrap(), bob);
        assert_eq!(Identity::load(&path).unwrap(), carol);
        assert_eq!(names(dir.path()).len(), 3);
    }

    #[test]
    fn concurrent_logins_keep_both_identities() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.dfs");
        let alice = identity(1, "alice", 7);
        let bob = identity(1, "bob", 8);
        let first = prepare_as_other_process(&path);
        let second = IdentityDestination::prepare(&path).unwrap();
        assert_eq!(first.commit(&alice).unwrap(), None);
        let backup = second.commit(&bob).unwrap().unwrap();
        assert_eq!(Identity::load(&backup).unwrap(), alice);
        assert_eq!(Identity::load(&path).unwrap(), bob);
    }

    #[test]
    fn unused_destination_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.dfs");
        let existing = identity(1, "alice", 7);
        existing.save(&path).unwrap();
        drop(IdentityDestination::prepare(&path).unwrap());
        assert_eq!(names(dir.path()), ["identity.dfs"]);
        assert_eq!(Identity::load(&path).unwrap(), existing);

        std::fs::write(&path, "no identity").unwrap();
        let error = IdentityDestination::prepare(&path).err().unwrap();
        assert_eq!(error.code, Code::Exists);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "no identity");
        assert!(IdentityDestination::prepare(&path.join("below/it")).is_err());
    }
}
