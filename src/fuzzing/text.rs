//! Fuzz targets for input from users and other programs: identities, certificates, access keys,
//! settings and names.

use crate::samples::USER;
use crate::sharing::lock_token;
use dfs_core::config::{self, Config, units};
use dfs_core::types::{
    CertificateInfo, ChunkHash, ClusterId, Credentials, DfsPath, DirTag, ETag, Name, Subject,
    WallTime, cluster_of,
};
use dfs_env::sim::SeededRng;
use dfs_identity::{
    AccessKeyCipher, Authority, Identity, JoinToken, KeyEncryptionKey, KeyRequest, Validity,
    request_key_hash,
};
use dfs_proto::watch::Cursor;
use dfs_proto::{LockToken, StatTag};
use std::path::Path;

/// Decodes bytes as UTF-8, replacing invalid sequences.
fn text_of(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

pub(crate) fn identity(bytes: &[u8]) {
    let text = text_of(bytes);
    if let Ok(identity) = Identity::parse(Path::new("identity.dfs"), &text) {
        identity.cluster().expect("parsing read the certificate");
        identity.user().expect("parsing read the certificate");
    }
}

const CLUSTER: ClusterId = ClusterId([9; 16]);

fn validity() -> Validity {
    Validity::days(WallTime(1_790_000_000_000), 365)
}

fn authority() -> Authority {
    Authority::create(&SeededRng::new(1), CLUSTER, validity()).expect("a CA of these values")
}

fn subject() -> Subject {
    Subject::user("ann", "staff", true).expect("valid names")
}

fn credentials() -> Credentials {
    authority()
        .issue(&SeededRng::new(2), &subject(), 7, validity(), &[])
        .expect("a certificate of these values")
}

pub(crate) fn identities() -> Vec<Vec<u8>> {
    let identity = Identity {
        addresses: vec!["10.0.0.1:7440".into()],
        credentials: credentials(),
    };
    let text = identity.to_text().expect("a complete identity");
    vec![text.as_bytes().to_vec()]
}

pub(crate) fn certificate(bytes: &[u8]) {
    let _ = cluster_of(bytes);
    if let Ok(info) = CertificateInfo::read(bytes) {
        info.subject.check().expect("reading checked it");
    }
}

pub(crate) fn certificates() -> Vec<Vec<u8>> {
    let mut credentials = credentials();
    vec![credentials.chain.swap_remove(0), credentials.ca]
}

/// A signing request that is accepted must yield a certificate with the subject and serial that the
/// CA chose, whatever the request contains.
pub(crate) fn certificate_request(bytes: &[u8]) {
    let hash = request_key_hash(bytes);
    let signed = authority().sign_request(bytes, &subject(), 7, validity(), &[]);
    assert_eq!(hash.is_ok(), signed.is_ok());
    if let Ok(der) = signed {
        let info = CertificateInfo::read(&der).expect("the certificate was just signed");
        assert_eq!((info.subject, info.serial), (subject(), 7));
    }
}

pub(crate) fn certificate_requests() -> Vec<Vec<u8>> {
    let request = KeyRequest::new(&SeededRng::new(3)).expect("a request");
    vec![request.request_der().to_vec()]
}

/// No input produced without the key-encryption key may decrypt to a different CA.
pub(crate) fn encrypted_ca(bytes: &[u8]) {
    if let Ok(opened) = key_encryption_key().open(CLUSTER, bytes) {
        assert_eq!(opened.certificate(), authority().certificate());
    }
}

pub(crate) fn encrypted_cas() -> Vec<Vec<u8>> {
    vec![key_encryption_key().seal(&SeededRng::new(4), &authority())]
}

const KEY_ID: &str = "DFS0123456789ABCDEF0";

/// Only the secret that was sealed may open.
pub(crate) fn access_key(bytes: &[u8]) {
    let cipher = AccessKeyCipher::derive(&key_encryption_key());
    let is_opened = cipher.open(USER, KEY_ID, bytes).is_ok();
    assert_eq!(is_opened, bytes == access_keys()[0]);
}

pub(crate) fn access_keys() -> Vec<Vec<u8>> {
    let cipher = AccessKeyCipher::derive(&key_encryption_key());
    vec![cipher.seal_new_secret(&SeededRng::new(5), USER, KEY_ID)]
}

fn key_encryption_key() -> KeyEncryptionKey {
    KeyEncryptionKey::from_key(&[7; 32])
}

pub(crate) fn config(bytes: &[u8]) {
    let text = text_of(bytes);
    match Config::parse("dfs.toml", &text) {
        Ok(config) => drop(config.server.settings(&|_| None)),
        Err(error) => assert_eq!(error.code, dfs_core::error::Code::Usage, "{error}"),
    }
}

pub(crate) fn configs() -> Vec<Vec<u8>> {
    let complete = "[client]\ncluster = [\"a:1\", \"[::1]:2\"]\ntimeout = \"30s\"\nwindow = \"64MiB\"\n\
                 identity = \"/i\"\n[server]\ndata = \"/d\"\nlisten = \"0.0.0.0:7440\"\n\
                 advertise = \"h:1\"\nzone = \"z\"\nrack = \"r\"\ncapacity = \"1.5TiB\"\n\
                 inline_size = 4096\nchunk_size = \"16MiB\"\ngrace = \"24h\"\nkeep_versions = 10\n\
                 keep_for = \"30d\"\nupload_ttl = \"1h30m\"\nflush_size = \"64MiB\"\n\
                 flush_after = \"2s\"\n";
    [
        "",
        complete,
        "[server]\nlisten = 7\n",
        "[x]\n",
        "[client]\ncluster = [[[\"a:1\"]]]",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

/// Parses names, paths, subjects, tokens, ETags, validators, cursors, sizes, durations and
/// addresses. Every accepted value must round-trip.
pub(crate) fn names(bytes: &[u8]) {
    let text = &*text_of(bytes);
    if let Ok(path) = DfsPath::parse(text) {
        assert_eq!(DfsPath::parse(path.as_str()).expect("normalised"), path);
        assert!(path.as_str().len() <= dfs_core::limits::PATH_BYTES_MAX);
        if let (Some(parent), Some(name)) = (path.parent(), path.name()) {
            assert_eq!(parent.join(&name).expect("it was a path"), path);
            assert!(path.is_at_or_below(&parent));
        }
        assert_eq!(path.names().count(), path.depth());
    }
    if let Ok(name) = Name::parse(text) {
        assert!(!name.as_str().contains('/') && name.as_str() != "..");
    }
    if let Ok(subject) = Subject::parse(text) {
        assert_eq!(subject.to_string(), text);
    }
    if let Ok(token) = JoinToken::parse(text) {
        let again = JoinToken::parse(&token.to_string()).expect("a token");
        assert_eq!(again.secret_hash(), token.secret_hash());
    }
    if let Ok(size) = units::parse_size(text) {
        assert_eq!(
            units::parse_size(&units::exact_size(size)).expect("exact"),
            size
        );
        let _ = units::human_size(size);
    }
    if let Ok(duration) = units::parse_duration(text) {
        assert_eq!(
            units::parse_duration(&units::exact_duration(duration)).expect("exact"),
            duration
        );
    }
    if let Some(etag) = ETag::parse(text) {
        assert_eq!(etag.to_string(), text);
    }
    if let Some(tag) = DirTag::parse(text) {
        assert_eq!(tag.to_string(), text);
    }
    if let Some(tag) = StatTag::parse(text) {
        assert_eq!(tag.to_string(), text);
    }
    if let Ok(cursor) = Cursor::parse(text) {
        assert_eq!(
            Cursor::parse(&cursor.to_string()).expect("a cursor"),
            cursor
        );
    }
    if let Ok(token) = LockToken::parse(text) {
        assert_eq!(LockToken::parse(&token.to_text()).expect("a token"), token);
    }
    if let Some(hash) = ChunkHash::parse(text) {
        assert_eq!(hash.to_string(), text.to_ascii_lowercase());
    }
    let _ = (units::parse_mode(text), units::parse_range(text));
    let _ = (
        config::addresses(text),
        config::listen(text),
        config::failure_domain(text),
    );
}

pub(crate) fn name_samples() -> Vec<Vec<u8>> {
    let long = "/x".repeat(255);
    let hash = ChunkHash([0xab; 32]).to_string();
    let signs = "+a".repeat(32);
    let token = JoinToken::create(&SeededRng::new(1), 7, b"ca").to_string();
    [
        "/",
        "/a//b/../c",
        "/a/b\0",
        "//é/日本",
        &long,
        "node:17",
        "admin:ann:staff",
        "1.5GiB",
        "16384PiB",
        "1h30m",
        "0644",
        "0-99",
        "h:1,[::1]:2",
        "0.0.0.0:7440",
        "rack-1",
        "3-1099511627777",
        "1-2r4",
        &hash,
        &signs,
        &token,
        "..",
        "18446744073709551615h",
        "d173961102589776-2",
        &StatTag([0xab; 16]).to_string(),
        "5f0c91aa-1.17-3.42",
        &lock_token().to_text(),
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}
