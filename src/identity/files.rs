//! Helpers shared by all identity and node files: size-limited reads, atomic replacement with mode
//! 0600, the format number and PEM.

use dfs_core::error::{Code, Error, Result};
use dfs_core::types::Credentials;
use rustix::fs::{Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{File, Metadata};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Format version of the files that hold credentials. `DIR/node` has that of the data directory.
pub(crate) const FORMAT: i64 = 1;
/// Size limit for reads, far above the size of any file that this crate writes.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Reads an entire file; returns `None` if it does not exist. Logs a warning if other users can
/// access it, because it may hold a private key.
pub(crate) fn read_text(path: &Path) -> Result<Option<Zeroizing<String>>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(Error::io("open", path, &e)),
    };
    let metadata = file
        .metadata()
        .map_err(|e| Error::io("inspect", path, &e))?;
    if metadata.mode() & 0o077 != 0 && metadata.is_file() {
        tracing::warn!(
            path = %path.display(),
            mode = %format!("{:o}", metadata.mode() & 0o777),
            "other users may read this private key; run `chmod 600` on it"
        );
    }
    let mut text = Zeroizing::new(String::new());
    file.take(FILE_BYTES_MAX + 1)
        .read_to_string(&mut text)
        .map_err(|e| match e.kind() {
            ErrorKind::InvalidData => malformed(path, "not text"),
            _ => Error::io("read", path, &e),
        })?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(malformed(path, "longer than 256 KiB"));
    }
    Ok(Some(text))
}

/// Atomically replaces `path` with a file that contains `text` and only the owner can read. After a
/// crash, either the old or the new file exists, complete.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<()> {
    PendingFile::create(path, ".tmp")?.commit(text)
}

/// An empty temporary file next to its final path, readable only by the owner.
pub(crate) struct PendingFile {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
    committed: bool,
}

impl PendingFile {
    /// Creates the file at `path` plus `suffix`, replacing any leftover from a crash.
    pub(crate) fn create(path: &Path, suffix: &str) -> Result<PendingFile> {
        let temporary = with_suffix(path, suffix);
        let fail = |verb: &str, e: std::io::Error| Error::io(verb, &temporary, &e);
        match std::fs::remove_file(&temporary) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(fail("remove", e)),
            _ => {}
        }
        // Set the mode at creation, and never follow a planted symlink.
        let flags =
            OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::open(&temporary, flags, Mode::RUSR | Mode::WUSR)
            .map_err(|e| fail("create", e.into()))?;
        Ok(PendingFile {
            path: path.to_owned(),
            file: File::from(file),
            temporary,
            committed: false,
        })
    }

    /// Copies the owner and mode of an existing file.
    pub(crate) fn copy_owner_and_mode(&self, other: &Metadata) -> Result<()> {
        let fail = |verb: &str, e: std::io::Error| Error::io(verb, &self.temporary, &e);
        let own = self.file.metadata().map_err(|e| fail("inspect", e))?;
        let owner = (other.uid(), other.gid());
        if (own.uid(), own.gid()) != owner {
            fchown(&self.file, Some(owner.0), Some(owner.1))
                .map_err(|e| fail("change the owner of", e))?;
        }
        self.file
            .set_permissions(other.permissions())
            .map_err(|e| fail("change the mode of", e))
    }

    /// Writes and syncs `text`, then durably renames the file over its final path.
    pub(crate) fn commit(mut self, text: &str) -> Result<()> {
        let temporary = &self.temporary;
        let fail = |verb: &'static str| move |e: std::io::Error| Error::io(verb, temporary, &e);
        self.file
            .write_all(text.as_bytes())
            .map_err(fail("write"))?;
        self.file.sync_all().map_err(fail("sync"))?;
        std::fs::rename(temporary, &self.path)
            .map_err(|e| Error::io("rename a new file to", &self.path, &e))?;
        self.committed = true;
        sync_dir(parent_of(&self.path))
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        if !self.committed {
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}

/// Syncs a directory. A rename is not durable until then.
pub(crate) fn sync_dir(dir: &Path) -> Result<()> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(|e| Error::io("sync", dir, &e))
}

pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Serializes a value as TOML.
pub(crate) fn to_text<T: Serialize>(value: &T) -> Zeroizing<String> {
    let text =
        toml::to_string_pretty(value).expect("structs of strings and numbers always serialize");
    Zeroizing::new(text)
}

/// Returns the format number of a TOML file.
pub(crate) fn format_of(path: &Path, text: &str) -> Result<i64> {
    let format = parse_table(path, text)?
        .get("format")
        .and_then(toml::Value::as_integer);
    format.ok_or_else(|| malformed(path, "it has no format number"))
}

fn parse_table(path: &Path, text: &str) -> Result<toml::Table> {
    // Drop the parser's message: it quotes the line, which may contain a key.
    toml::from_str(text).map_err(|_| malformed(path, "not TOML"))
}

/// Parses a TOML value of the format [`FORMAT`]. `what` describes the file in errors, for example
/// `the identity`.
pub(crate) fn from_text<T: DeserializeOwned>(path: &Path, what: &str, text: &str) -> Result<T> {
    from_text_in(FORMAT, path, what, text)
}

/// Like [`from_text`], for a file that must have the given format number.
pub(crate) fn from_text_in<T: DeserializeOwned>(
    format: i64,
    path: &Path,
    what: &str,
    text: &str,
) -> Result<T> {
    match format_of(path, text)? {
        same if same == format => {}
        newer if newer > format => {
            return Err(Error::failed(format!(
                "{what} was written by a newer dfs (format {newer}, this build reads {format})"
            ))
            .at(path.display())
            .hint("use the newer dfs"));
        }
        other => return Err(malformed(path, &format!("unknown format {other}"))),
    }
    toml::Value::Table(parse_table(path, text)?)
        .try_into()
        .map_err(|e: toml::de::Error| malformed(path, e.message()))
}

pub(crate) fn malformed(path: &Path, why: &str) -> Error {
    Error::new(Code::Corrupt, format!("malformed file ({why})")).at(path.display())
}

pub(crate) fn pem_of(tag: &str, der: &[u8]) -> Zeroizing<String> {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Zeroizing::new(pem::encode_config(&pem::Pem::new(tag, der), config))
}

/// Decodes all PEM sections with the given tag. Safe on untrusted input.
pub(crate) fn pem_to_der(tag: &str, text: &str) -> Result<Vec<Zeroizing<Vec<u8>>>> {
    let sections = pem::parse_many(text).map_err(|_| Error::corrupt("malformed PEM"))?;
    Ok(sections
        .into_iter()
        .filter(|section| section.tag() == tag)
        .map(|section| Zeroizing::new(section.into_contents()))
        .collect())
}

/// The file representation of credentials: PEM strings.
#[derive(Serialize, Deserialize)]
pub(crate) struct CredentialsText {
    ca: String,
    certificate: String,
    key: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    reset_secret: String,
}

impl CredentialsText {
    pub(crate) fn new(credentials: &Credentials) -> CredentialsText {
        let chain = credentials.chain.iter();
        CredentialsText {
            ca: credentials
                .trusted_cas()
                .map(|der| pem_of("CERTIFICATE", der).to_string())
                .collect(),
            reset_secret: (credentials.first_reset_secret.iter())
                .map(|secret| pem_of("SECRET", secret).to_string())
                .collect(),
            certificate: chain
                .map(|der| pem_of("CERTIFICATE", der).to_string())
                .collect(),
            key: pem_of("PRIVATE KEY", &credentials.key).to_string(),
        }
    }

    /// # Errors
    /// `corrupt`, naming the part that is missing or malformed.
    pub(crate) fn read(&self, path: &Path) -> Result<Credentials> {
        let part = |name: &str, tag: &str, text: &str| -> Result<Vec<Zeroizing<Vec<u8>>>> {
            let why = || malformed(path, &format!("`{name}` is not a {tag} in PEM"));
            let found = pem_to_der(tag, text).map_err(|_| why())?;
            if found.is_empty() {
                Err(why())
            } else {
                Ok(found)
            }
        };
        let mut ca = part("ca", "CERTIFICATE", &self.ca)?;
        let mut key = part("key", "PRIVATE KEY", &self.key)?;
        let chain = part("certificate", "CERTIFICATE", &self.certificate)?;
        let secret = pem_to_der("SECRET", &self.reset_secret).unwrap_or_default();
        let credentials = Credentials {
            chain: chain.iter().map(|der| der.to_vec()).collect(),
            key: key.swap_remove(0),
            ca: ca.remove(0).to_vec(),
            other_cas: ca.iter().map(|der| der.to_vec()).collect(),
            first_reset_secret: secret.first().and_then(|it| it[..].try_into().ok()),
        };
        let info = credentials
            .certificate_info()
            .map_err(|e| malformed(path, &e.message))?;
        let root = dfs_core::types::cluster_of(&credentials.ca);
        if root.is_ok_and(|root| root == info.cluster) {
            return Ok(credentials);
        }
        Err(malformed(
            path,
            "the certificate and the CA belong to different clusters",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::os::unix::fs::PermissionsExt;

    #[derive(Debug, Deserialize, Serialize)]
    struct Sample {
        format: i64,
        name: String,
    }

    #[test]
    fn a_private_file_has_mode_0600_and_replaces_the_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        std::fs::write(with_suffix(&path, ".tmp"), "left by a crash").unwrap();
        write_private(&path, "new").unwrap();
        assert_eq!(read_text(&path).unwrap().unwrap().as_str(), "new");
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn newer_format_is_reported_and_other_bad_input_is_corrupt() {
        let read = |text| from_text::<Sample>(Path::new("/d/node"), "the data directory", text);
        let error = read("format = 2\nwhat = 1").unwrap_err().to_string();
        assert!(
            error.contains(
                "the data directory was written by a newer dfs (format 2, this build reads 1)"
            ),
            "{error}"
        );
        for bad in ["", "format = 0", "format = 'x'", "format = 1", "key = !!"] {
            assert_eq!(read(bad).unwrap_err().code, Code::Corrupt, "{bad}");
        }
        assert_eq!(read("format = 1\nname = 'n'").unwrap().name, "n");
    }

    #[test]
    fn oversized_or_binary_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("big");
        std::fs::write(&path, vec![b'x'; FILE_BYTES_MAX as usize + 1]).unwrap();
        assert!(read_text(&path).is_err());
        std::fs::write(&path, [0xff, 0xfe]).unwrap();
        assert_eq!(read_text(&path).unwrap_err().code, Code::Corrupt);
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in ".*") {
            let path = Path::new("x");
            let _ = from_text::<Sample>(path, "it", &text);
            let text = CredentialsText { reset_secret: String::new(), ca: text.clone(), certificate: text.clone(), key: text };
            prop_assert!(text.read(path).is_err());
        }
    }
}
