//! Opens the connections to HTTP servers, with the resolver and the crypto provider that the rest of
//! dfs uses.

use dfs_core::error::{Error, Result};
use dfs_env::Env;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service};

/// A connection that moves nothing for this long has failed.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The most addresses of a host that are tried. They share the timeout.
const ADDRESSES_MAX: usize = 4;
/// The system's trusted roots on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// A TCP or TLS stream.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl Connection for Box<dyn Socket + '_> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Connects to `http` and `https` URLs.
#[derive(Clone)]
pub struct Connector {
    env: Env,
    tls: TlsConnector,
}

impl Connector {
    /// Trusts the roots in `AWS_CA_BUNDLE` or `SSL_CERT_FILE`, or else those of the system.
    ///
    /// # Errors
    /// `usage` if that file holds no certificate.
    pub fn new(env: Env) -> Result<Connector> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(trusted_roots()?)
            .with_no_client_auth();
        let tls = TlsConnector::from(Arc::new(config));
        Ok(Connector { env, tls })
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { env, tls } = self.clone();
        let resolver = tower::service_fn(move |host: Name| {
            let env = env.clone();
            let address = format!("{host}:0");
            async move {
                let found = dfs_net::resolve_all(&env, &address, ADDRESSES_MAX).await;
                found.map(Vec::into_iter)
            }
        });
        let mut tcp = HttpConnector::new_with_resolver(resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_tcp_user_timeout(Some(STALL_TIMEOUT));
        let connecting: BoxFuture<'static, _> = Box::pin(tcp.call(uri.clone()));
        Box::pin(async move {
            let stream = connecting.await?.into_inner();
            if uri.scheme_str() == Some("http") {
                return Ok(TokioIo::new(Box::new(stream) as Box<dyn Socket>));
            }
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned())?;
            let stream = tls.connect(name, stream).await?;
            Ok(TokioIo::new(Box::new(stream) as Box<dyn Socket>))
        })
    }
}

fn trusted_roots() -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let mut variables = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"]
        .into_iter()
        .filter_map(std::env::var_os);
    let chosen = variables.find(|value| !value.is_empty()).map(PathBuf::from);
    let system = || {
        SYSTEM_BUNDLES
            .iter()
            .map(PathBuf::from)
            .find(|path| path.exists())
    };
    // Plain HTTP needs no roots.
    let Some(path) = chosen.clone().or_else(system) else {
        return Ok(roots);
    };
    if let Ok(certificates) = CertificateDer::pem_file_iter(&path) {
        roots.add_parsable_certificates(certificates.map_while(|it| it.ok()));
    }
    if roots.is_empty() && chosen.is_some() {
        let error = Error::usage("cannot read any CA certificate").at(path.display());
        return Err(error.hint("set AWS_CA_BUNDLE to a readable PEM file"));
    }
    Ok(roots)
}
