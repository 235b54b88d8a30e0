//! The gateways' TLS certificate. It is read from files, and again when they change, so that a
//! renewal needs no restart.

use dfs_client::{Env, Error, Result};
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsAcceptor;

/// Interval between reads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// No more is read of a file. A long chain of certificates takes 10 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A certificate and its key, for TLS 1.2 and 1.3.
pub struct Tls {
    certificate: PathBuf,
    key: PathBuf,
    /// The contents of both files when they were last valid, and the result.
    loaded: Mutex<(Contents, TlsAcceptor)>,
}

type Contents = [Vec<u8>; 2];

impl Tls {
    /// Reads a chain of certificates, the server's own first, and its unencrypted key. Both are PEM.
    ///
    /// # Errors
    /// A file cannot be read; `usage` if it has other contents, or if the two do not match.
    pub fn load(certificate: &Path, key: &Path) -> Result<Tls> {
        let contents = [read(certificate)?, read(key)?];
        let acceptor = parse(certificate, key, &contents)?;
        Ok(Tls {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            loaded: Mutex::new((contents, acceptor)),
        })
    }

    /// Reloads the files whenever they change, and never returns. While they are invalid, as they are
    /// between the replacement of the first and the second, the previous certificate stays in use.
    pub async fn watch(self: Arc<Self>, env: Env) {
        let mut last_error = None;
        loop {
            env.wait_for_tick(RELOAD_INTERVAL).await;
            let tls = self.clone();
            let error = env.run_blocking(move || tls.reload()).await.err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(%error, "keeping the previous TLS certificate");
            }
            last_error = error;
        }
    }

    fn reload(&self) -> Result<()> {
        let contents = [read(&self.certificate)?, read(&self.key)?];
        if contents != self.loaded.lock().0 {
            let acceptor = parse(&self.certificate, &self.key, &contents)?;
            *self.loaded.lock() = (contents, acceptor);
            tracing::info!(file = %self.certificate.display(), "loaded a new TLS certificate");
        }
        Ok(())
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.loaded.lock().1.clone()
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    let result = file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    result
        .map_err(|error| Error::io("read", path, &error).hint("check --tls-cert and --tls-key"))?;
    Ok(bytes)
}

fn parse(certificate: &Path, key: &Path, [chain, secret]: &Contents) -> Result<TlsAcceptor> {
    let chain: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.ok().filter(|it| !it.is_empty()).ok_or_else(|| {
        let error = Error::usage("not a certificate in PEM format").at(certificate.display());
        error.hint("give --tls-cert a file with `BEGIN CERTIFICATE`")
    })?;
    let secret = PrivateKeyDer::from_pem_slice(secret).map_err(|_| {
        let error = Error::usage("not an unencrypted private key in PEM format").at(key.display());
        error.hint("give --tls-key a file with `BEGIN PRIVATE KEY`")
    })?;
    let provider = Arc::new(crypto_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = builder.and_then(|it| it.with_no_client_auth().with_single_cert(chain, secret));
    let mut config = config.map_err(|cause| {
        let why = format!(
            "cannot use this key with {} ({cause})",
            certificate.display()
        );
        let error = Error::usage(why).at(key.display());
        error.hint("give the RSA, ECDSA or Ed25519 key of the first certificate in that file")
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub(crate) fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
