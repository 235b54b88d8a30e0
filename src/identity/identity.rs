//! A client's identity file: everything needed to find a cluster and authenticate to it. `cmd`
//! reads it before connecting. It is written by `node` (for the first administrator), by `dfs
//! login`, and again when the certificate is renewed.

use crate::authority::{ADMIN_DAYS, Validity, expires_soon};
use crate::files::{
    CredentialsText, FORMAT, from_text, malformed, parent_of, read_text, to_text, write_private,
};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaGeneration, ClusterId, Credentials, Subject, WallTime};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Maximum number of addresses in an identity file. A client needs only one that responds.
const ADDRESSES_MAX: usize = 64;

/// A client's credentials and the addresses of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Node addresses (`HOST:PORT`) in the order to try them. At most 64 are saved.
    pub addresses: Vec<String>,
    pub credentials: Credentials,
}

/// The TOML layout of the file.
#[derive(Serialize, Deserialize)]
struct IdentityText {
    /// Always 1.
    format: i64,
    /// Informational; the certificate is authoritative.
    cluster: String,
    /// Informational; the certificate is authoritative.
    user: String,
    addresses: Vec<String>,
    #[serde(flatten)]
    credentials: CredentialsText,
}

/// The result of [`install_for_user`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Installed {
    /// No identity file existed, and one was created.
    New(PathBuf),
    /// An identity of the same user and cluster was replaced.
    Refreshed(PathBuf),
    /// An identity of another user or cluster exists and was left in place.
    KeptOther(PathBuf),
}

impl Identity {
    /// Reads an identity file. Logs a warning if other users can read the key.
    ///
    /// # Errors
    /// `denied` if the file does not exist (a client cannot connect without an identity), `corrupt`
    /// if it is malformed.
    pub fn load(path: &Path) -> Result<Identity> {
        let text = read_text(path)?.ok_or_else(|| {
            Error::new(Code::Denied, "no identity (the file does not exist)")
                .at(path.display())
                .hint("name another file with --identity; on a node, `dfs login --data DIR` makes one")
        })?;
        Self::parse(path, &text)
    }

    /// Parses the text of an identity file. `path` is used only in errors.
    ///
    /// # Errors
    /// `corrupt` if the text is malformed, `failed` if a newer dfs wrote it.
    pub fn parse(path: &Path, text: &str) -> Result<Identity> {
        let read: IdentityText = from_text(path, "the identity", text)?;
        let identity = Identity {
            credentials: read.credentials.read(path)?,
            addresses: read.addresses,
        };
        if identity.addresses.len() > ADDRESSES_MAX {
            return Err(malformed(path, "more than 64 addresses"));
        }
        if identity.cluster()?.to_string() != read.cluster {
            return Err(malformed(path, "`cluster` does not match the certificate"));
        }
        Ok(identity)
    }

    /// Writes the identity to `path`, readable only by the owner. Replaces any existing file and
    /// creates the directory if needed.
    pub fn save(&self, path: &Path) -> Result<()> {
        let text = self.to_text()?;
        let dir = parent_of(path);
        std::fs::create_dir_all(dir).map_err(|e| Error::io("create", dir, &e))?;
        write_private(path, &text)
    }

    /// Returns the text of the identity file, including the private key.
    pub fn to_text(&self) -> Result<Zeroizing<String>> {
        let info = self.credentials.certificate_info()?;
        Ok(to_text(&IdentityText {
            format: FORMAT,
            cluster: info.cluster.to_string(),
            user: user_name(&info.subject),
            addresses: self.addresses.iter().take(ADDRESSES_MAX).cloned().collect(),
            credentials: CredentialsText::new(&self.credentials),
        }))
    }

    /// Replaces the node addresses.
    pub fn with_addresses(mut self, addresses: Vec<String>) -> Identity {
        self.addresses = addresses;
        self
    }

    /// Returns the cluster that the certificate names.
    pub fn cluster(&self) -> Result<ClusterId> {
        Ok(self.credentials.certificate_info()?.cluster)
    }

    /// Returns the user name, or `node N` for a node.
    pub fn user(&self) -> Result<String> {
        Ok(user_name(&self.credentials.certificate_info()?.subject))
    }

    /// Returns whether `old` belongs to the same user of the same cluster.
    pub fn is_same_user(&self, old: &Identity) -> Result<bool> {
        let existing = old.credentials.certificate_info()?;
        let new = self.credentials.certificate_info()?;
        // Cluster ids are random, but only the CA proves that two clusters are the same. Across a
        // rotation, the id has to do.
        let same_ca = old.credentials.ca == self.credentials.ca || existing.issuer != new.issuer;
        Ok(existing.cluster == new.cluster && existing.subject == new.subject && same_ca)
    }

    /// Returns the CA that has signed the certificate.
    pub fn issuer(&self) -> Result<CaGeneration> {
        Ok(self.credentials.certificate_info()?.issuer)
    }

    /// Returns whether the certificate is from a newer CA than that of `other`, or from the same CA
    /// and expires later.
    pub fn is_newer_than(&self, other: &Identity) -> Result<bool> {
        Ok((self.issuer()?, self.expires()?) > (other.issuer()?, other.expires()?))
    }

    /// Returns the time at which the certificate expires.
    pub fn expires(&self) -> Result<WallTime> {
        Ok(self.credentials.certificate_info()?.not_after)
    }

    /// Returns whether a user certificate is due for renewal: in the last third of its year, or in the
    /// second half of a short lifetime.
    pub fn expires_soon(&self, now: WallTime) -> Result<bool> {
        let expires = self.expires()?;
        Ok(match self.short_lifetime_ms()? {
            Some(lifetime) => expires.0.saturating_sub(now.0) < lifetime / 2,
            None => expires_soon(expires, now, ADMIN_DAYS),
        })
    }

    /// Returns the lifetime of a certificate that only a provider can renew; `None` for any other.
    pub fn short_lifetime_ms(&self) -> Result<Option<i64>> {
        let info = self.credentials.certificate_info()?;
        let validity = Validity {
            not_before: info.not_before,
            not_after: info.not_after,
        };
        Ok(validity.short_lifetime_ms())
    }
}

/// Returns the default identity path: `$XDG_CONFIG_HOME/dfs/identity.dfs`, or else
/// `~/.config/dfs/identity.dfs`.
///
/// # Errors
/// `denied` if the environment names no home directory.
pub fn default_identity_path() -> Result<PathBuf> {
    let absolute = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let config = absolute("XDG_CONFIG_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".config")))
        .ok_or_else(|| {
            Error::new(
                Code::Denied,
                "no identity (neither HOME nor XDG_CONFIG_HOME is set)",
            )
            .hint("name the identity file with --identity")
        })?;
    Ok(config.join("dfs").join("identity.dfs"))
}

/// Saves an identity at the default path, unless that would replace the identity of another user or
/// cluster. Of two certificates for the same user, keeps the newer one.
pub fn install_for_user(identity: &Identity) -> Result<Installed> {
    install_at(&default_identity_path()?, identity)
}

/// Like [`install_for_user`], at the given path.
///
/// # Errors
/// Fails if the existing identity cannot be read (it is left unchanged) or the new one cannot be
/// written.
fn install_at(path: &Path, identity: &Identity) -> Result<Installed> {
    let existing = match Identity::load(path) {
        Ok(existing) => Some(existing),
        Err(e) if e.code == Code::Denied && !path.exists() => None,
        Err(e) => return Err(e),
    };
    let path = path.to_owned();
    if let Some(existing) = &existing
        && !identity.is_same_user(existing)?
    {
        return Ok(Installed::KeptOther(path));
    }
    let mut identity = identity.clone();
    if let Some(existing) = &existing
        && existing.is_newer_than(&identity)?
    {
        // The user's client has renewed the certificate.
        identity.credentials = existing.credentials.clone();
    }
    identity.save(&path)?;
    Ok(match existing {
        Some(_) => Installed::Refreshed(path),
        None => Installed::New(path),
    })
}

fn user_name(subject: &Subject) -> String {
    match subject {
        Subject::Node(id) => format!("node {id}"),
        Subject::User { name, .. } => name.clone(),
        Subject::Volume(_) => subject.to_string(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::authority::{Authority, Validity};
    use crate::test_rng;
    use std::os::unix::fs::PermissionsExt;

    const NOW: WallTime = WallTime(1_790_000_000_000);

    pub(crate) fn identity(cluster: u8, user: &str, seed: u64) -> Identity {
        let rng = test_rng(u64::from(cluster));
        let validity = Validity::days(NOW, 365);
        let authority = Authority::create(&rng, ClusterId([cluster; 16]), validity).unwrap();
        let subject = Subject::user(user, "staff", true).unwrap();
        let rng = test_rng(seed);
        let credentials = authority.issue(&rng, &subject, 5, validity, &[]).unwrap();
        Identity {
            addresses: vec!["127.0.0.1:7000".into(), "[::1]:7000".into()],
            credentials,
        }
    }

    #[test]
    fn identity_round_trips_through_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/admin.dfs");
        let identity = identity(1, "alice", 7);
        identity.save(&path).unwrap();
        let again = Identity::load(&path).unwrap();
        assert_eq!(again, identity);
        assert_eq!(again.user().unwrap(), "alice");
        assert_eq!(again.cluster().unwrap(), ClusterId([1; 16]));
        assert_eq!(again.expires().unwrap(), Validity::days(NOW, 365).not_after);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("format = 1\n"), "{text}");
    }

    #[test]
    fn missing_file_error_explains_how_to_get_an_identity() {
        let error = Identity::load(Path::new("/nonexistent/identity.dfs")).unwrap_err();
        assert_eq!(error.code, Code::Denied);
        assert!(error.to_string().contains("dfs login"), "{error}");
        assert!(error.to_string().contains("--identity"), "{error}");
    }

    #[test]
    fn every_malformed_file_is_reported_as_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("i");
        identity(1, "alice", 7).save(&path).unwrap();
        let good = std::fs::read_to_string(&path).unwrap();
        let other = ClusterId([2; 16]).to_string();
        for bad in [
            good.replace("CERTIFICATE", "CERT"),
            good.replace("PRIVATE KEY", "KEY"),
            good.replace(&ClusterId([1; 16]).to_string(), &other),
            good.replace("certificate = ", "cert = "),
            good.chars().take(good.len() / 2).collect(),
            String::new(),
        ] {
            std::fs::write(&path, &bad).unwrap();
            let error = Identity::load(&path).unwrap_err();
            assert_eq!(error.code, Code::Corrupt, "{error}\n{bad}");
            assert_eq!(error.path.as_deref(), path.to_str());
        }
    }

    #[test]
    fn install_keeps_the_longer_lived_certificate_and_updates_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity.dfs");
        let old = identity(1, "alice", 7);
        let rng = test_rng(1);
        // The same CA that `identity` uses.
        let authority =
            Authority::create(&rng, ClusterId([1; 16]), Validity::days(NOW, 365)).unwrap();
        let subject = old.credentials.certificate_info().unwrap().subject;
        let longer = Validity::days(NOW, 600);
        let renewed = authority.issue(&rng, &subject, 6, longer, &[]).unwrap();
        assert_eq!(renewed.ca, old.credentials.ca);
        let existing = Identity {
            credentials: renewed.clone(),
            ..old.clone()
        };
        existing.save(&path).unwrap();
        let moved = old.with_addresses(vec!["10.0.0.1:7000".into()]);
        install_at(&path, &moved).unwrap();
        let expected = Identity {
            credentials: renewed,
            ..moved
        };
        assert_eq!(Identity::load(&path).unwrap(), expected);
    }

    #[test]
    fn installs_once_refreshes_its_own_and_keeps_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dfs/identity.dfs");
        let install = |identity: &Identity| install_at(&path, identity).unwrap();
        let first = identity(1, "alice", 7);
        assert_eq!(install(&first), Installed::New(path.clone()));
        let renewed = identity(1, "alice", 8);
        assert_eq!(install(&renewed), Installed::Refreshed(path.clone()));
        for other in [identity(2, "alice", 9), identity(1, "bob", 9)] {
            assert_eq!(install(&other), Installed::KeptOther(path.clone()));
        }
        assert_eq!(Identity::load(&path).unwrap(), renewed);
        std::fs::write(&path, "corrupt").unwrap();
        assert!(install_at(&path, &first).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "corrupt");
    }
}
