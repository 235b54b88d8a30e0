//! Renews the certificate in an identity file: builds the request and saves the new certificate.
//! Called by `client` and `node`, which have the cluster sign the request between the two steps.

use crate::files::{
    PendingFile, parent_of, pem_of, pem_to_der, read_text, with_suffix, write_private,
};
use crate::identity::Identity;
use crate::keys::new_key;
use crate::request::{KeyRequest, request_key_hash};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{SubjectKind, WallTime};
use dfs_env::Rng;
use rustix::fs::Access;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// A certificate renewal in progress. Dropping it changes nothing.
pub struct IdentityRenewal {
    old: Identity,
    /// The identity file, with symlinks resolved.
    path: PathBuf,
    request: KeyRequest,
}

impl IdentityRenewal {
    /// Starts renewing `old`, which was read from `path`, for the same key.
    /// Returns `None` if renewal is not due.
    ///
    /// # Errors
    /// Fails if the file cannot be replaced, since a new certificate could not be saved.
    pub fn prepare(old: Identity, path: &Path, now: WallTime) -> Result<Option<IdentityRenewal>> {
        if !old.expires_soon(now)? {
            return Ok(None);
        }
        let path = replaceable(path)?;
        let request = KeyRequest::for_renewal(&old.credentials)?;
        Ok(Some(IdentityRenewal { old, path, request }))
    }

    /// Starts replacing `old` with a certificate from a new CA. That is for a new key, because the
    /// disk of a removed node may have the old one: the [`ReservedKey`], if there is one.
    ///
    /// # Errors
    /// As [`IdentityRenewal::prepare`].
    pub fn for_new_ca(rng: &dyn Rng, old: Identity, path: &Path) -> Result<IdentityRenewal> {
        let reserved = ReservedKey::of(path)?.load()?;
        let request = KeyRequest::from_key(reserved.unwrap_or_else(|| new_key(rng)))?;
        let path = replaceable(path)?;
        Ok(IdentityRenewal { old, path, request })
    }

    /// Like [`IdentityRenewal::commit`], for a certificate from the new CA `ca` (DER), which the
    /// identity then trusts alone. The identity of a node becomes that of the first administrator.
    ///
    /// # Errors
    /// `corrupt` if the certificate has a different user or key, or its CA is not newer.
    pub fn commit_with_ca(self, certificate: &[u8], ca: &[u8]) -> Result<Identity> {
        let IdentityRenewal { old, path, request } = self;
        let new = Identity {
            credentials: request.into_credentials(certificate, ca, SubjectKind::User)?,
            addresses: old.addresses.clone(),
        };
        let was_node = old.credentials.certificate_info()?.subject.kind() == SubjectKind::Node;
        if new.issuer()? <= old.issuer()? || !(was_node || new.is_same_user(&old)?) {
            return Err(Error::corrupt(
                "the certificate is from an old CA, or for another user",
            ));
        }
        replace(&path, &old, &new)?;
        ReservedKey::of(&path)?.remove();
        Ok(new)
    }

    /// Returns the request for the cluster to sign (DER, PKCS #10).
    pub fn request_der(&self) -> &[u8] {
        self.request.request_der()
    }

    /// Returns the identity with the new certificate (DER, untrusted) and saves it over the old
    /// file, keeping the owner and mode. If a login or another renewal has changed the file in the
    /// meantime, leaves the file alone.
    ///
    /// # Errors
    /// `corrupt` if the certificate has a different user, key or CA, or expires before the old one;
    /// an I/O error if the file cannot be written.
    pub fn commit(self, certificate: &[u8]) -> Result<Identity> {
        let IdentityRenewal { old, path, request } = self;
        let ca = &old.credentials.ca;
        let new = Identity {
            credentials: request.into_credentials(certificate, ca, SubjectKind::User)?,
            addresses: old.addresses.clone(),
        };
        if !new.is_same_user(&old)? {
            return Err(Error::corrupt("the certificate belongs to another user"));
        }
        // An administrator may have shortened the lifetime of a provider's identities.
        if new.expires()? < old.expires()? && new.short_lifetime_ms()?.is_none() {
            let error = Error::corrupt("the new certificate expires before the old one");
            return Err(error.hint("check the clocks of the nodes"));
        }
        replace(&path, &old, &new)?;
        Ok(new)
    }
}

/// The next private key of the administrator who reports a compromise, in a file beside the identity.
/// The cluster notes its hash, and certifies no other key for the holder of an old certificate.
pub struct ReservedKey(PathBuf);

impl ReservedKey {
    /// Locates the key of an identity file.
    ///
    /// # Errors
    /// Fails if the identity file cannot be replaced.
    pub fn of(identity: &Path) -> Result<ReservedKey> {
        Ok(ReservedKey(with_suffix(
            &replaceable(identity)?,
            ".next-key",
        )))
    }

    /// Durably saves a new key, and returns its [`request_key_hash`].
    pub fn create(&self, rng: &dyn Rng) -> Result<[u8; 32]> {
        let key = new_key(rng);
        write_private(&self.0, &pem_of("PRIVATE KEY", &key))?;
        request_key_hash(KeyRequest::from_key(key)?.request_der())
    }

    /// Removes the key, if there is one.
    pub fn remove(&self) {
        let _ = std::fs::remove_file(&self.0);
    }

    fn load(&self) -> Result<Option<Zeroizing<Vec<u8>>>> {
        let text = read_text(&self.0)?.unwrap_or_default();
        Ok(pem_to_der("PRIVATE KEY", &text)?.pop())
    }
}

/// Saves `new` at `path`, unless the file no longer contains `old`.
fn replace(path: &Path, old: &Identity, new: &Identity) -> Result<()> {
    /// The clients of one process would share the temporary file.
    static REPLACING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _replacing = REPLACING.lock();
    if !file_matches(path, old) {
        return Ok(());
    }
    let existing = path
        .metadata()
        .map_err(|e| Error::io("inspect", path, &e))?;
    // The pid keeps concurrent commands from sharing a temporary file.
    let file = PendingFile::create(path, &format!(".{}.tmp", std::process::id()))?;
    file.copy_owner_and_mode(&existing)?;
    file.commit(&new.to_text()?)
}

/// Returns whether the file at `path` still contains the credentials of this identity.
fn file_matches(path: &Path, identity: &Identity) -> bool {
    let text = std::fs::read_to_string(path).map(Zeroizing::new);
    text.is_ok_and(|text| {
        Identity::parse(path, &text).is_ok_and(|it| it.credentials == identity.credentials)
    })
}

/// Resolves the symlinks in the path of a file that can be replaced.
fn replaceable(path: &Path) -> Result<PathBuf> {
    let path = path
        .canonicalize()
        .map_err(|e| Error::io("find", path, &e))?;
    ensure_replaceable(&path)?;
    Ok(path)
}

fn ensure_replaceable(path: &Path) -> Result<()> {
    let metadata = path
        .metadata()
        .map_err(|e| Error::io("inspect", path, &e))?;
    if metadata.permissions().readonly() {
        return Err(Error::new(Code::Denied, "the file is read-only").at(path.display()));
    }
    let dir = parent_of(path);
    rustix::fs::access(dir, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|e| Error::io("write to the directory", dir, &e.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, Validity};
    use crate::test_rng;
    use dfs_core::types::{ClusterId, Credentials, Subject};
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    const NOW: WallTime = WallTime(1_790_000_000_000);

    fn in_days(days: i64) -> WallTime {
        WallTime(NOW.0 + days * 24 * 3_600_000)
    }

    struct Signer(Authority);

    impl Signer {
        fn new() -> Signer {
            let validity = Validity::days(NOW, 3_650);
            let authority = Authority::create(&test_rng(1), ClusterId([1; 16]), validity);
            Signer(authority.unwrap())
        }

        /// Issues an identity whose certificate expires in `days` days.
        fn issue(&self, user: &str, days: u32) -> Identity {
            let subject = subject(user);
            let validity = Validity::days(NOW, days);
            let issued = self.0.issue(&test_rng(2), &subject, 1, validity, &[]);
            Identity {
                addresses: vec!["127.0.0.1:7000".into()],
                credentials: issued.unwrap(),
            }
        }

        fn sign(&self, request: &[u8], user: &str, days: u32) -> Vec<u8> {
            let subject = subject(user);
            let validity = Validity::days(NOW, days);
            let signed = self.0.sign_request(request, &subject, 2, validity, &[]);
            signed.unwrap()
        }
    }

    fn subject(user: &str) -> Subject {
        Subject::user(user, "staff", false).unwrap()
    }

    fn due(old: &Identity, path: &Path) -> IdentityRenewal {
        let prepared = IdentityRenewal::prepare(old.clone(), path, NOW).unwrap();
        prepared.expect("the certificate expires soon")
    }

    #[test]
    fn renewal_is_due_in_the_last_third_of_a_year() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let old = Signer::new().issue("ann", 365);
        old.save(&path).unwrap();
        let is_due = |now| {
            let prepared = IdentityRenewal::prepare(old.clone(), &path, now);
            prepared.unwrap().is_some()
        };
        assert!(!is_due(NOW));
        assert!(!is_due(in_days(243)));
        for days in [244, 364, 366] {
            assert!(is_due(in_days(days)), "{days}");
        }
    }

    #[test]
    fn renewal_changes_only_the_certificate_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let link = dir.path().join("link");
        let signer = Signer::new();
        let old = signer.issue("ann", 20);
        old.save(&path).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink("me.dfs", &link).unwrap();
        let renewal = due(&old, &link);
        let certificate = signer.sign(renewal.request_der(), "ann", 365);
        let new = renewal.commit(&certificate).unwrap();
        assert_eq!(Identity::load(&path).unwrap(), new);
        let expected = Identity {
            credentials: Credentials {
                chain: vec![certificate],
                ..old.credentials.clone()
            },
            ..old
        };
        assert_eq!(new, expected);
        assert!(link.symlink_metadata().unwrap().is_symlink());
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn other_users_and_shorter_lived_certificates_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let signer = Signer::new();
        let old = signer.issue("ann", 20);
        old.save(&path).unwrap();
        for (user, days) in [("bob", 365), ("ann", 19)] {
            let renewal = due(&old, &path);
            let certificate = signer.sign(renewal.request_der(), user, days);
            let rejected = renewal.commit(&certificate).unwrap_err();
            assert_eq!(rejected.code, Code::Corrupt, "{rejected}");
        }
        assert_eq!(Identity::load(&path).unwrap(), old);
    }

    #[test]
    fn concurrently_changed_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let signer = Signer::new();
        let old = signer.issue("ann", 20);
        let other = signer.issue("bob", 365);
        old.save(&path).unwrap();
        let renewal = due(&old, &path);
        let certificate = signer.sign(renewal.request_der(), "ann", 365);
        other.save(&path).unwrap();
        assert_eq!(renewal.commit(&certificate).unwrap().user().unwrap(), "ann");
        assert_eq!(Identity::load(&path).unwrap(), other);
    }

    #[test]
    fn a_read_only_file_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("me.dfs");
        let old = Signer::new().issue("ann", 20);
        old.save(&path).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o400)).unwrap();
        let rejected = IdentityRenewal::prepare(old, &path, NOW).err().unwrap();
        assert_eq!(rejected.code, Code::Denied);
    }
}
