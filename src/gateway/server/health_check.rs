//! Requests `/readyz` of the node on this machine, for a container that has no other HTTP client.

use crate::tls::crypto_provider;
use dfs_client::{Error, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A ready node responds at once. One that is starting accepts the connection, but stays silent.
const TIMEOUT: Duration = Duration::from_secs(3);
/// More than any status line.
const LINE_BYTES_MAX: u64 = 256;

/// Checks that the HTTP API which listens on this address is ready. Linux connects a wildcard
/// address to loopback.
///
/// # Errors
/// `unavailable` if it is not.
pub async fn check_health(address: SocketAddr, uses_tls: bool) -> Result<()> {
    let cause = match tokio::time::timeout(TIMEOUT, status_line(address, uses_tls)).await {
        Ok(Ok(line)) if line.starts_with("HTTP/1.1 200 ") => return Ok(()),
        Ok(Ok(line)) => format!("it responds `{}`", line.trim().escape_debug()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {TIMEOUT:?}"),
    };
    let why = format!("the node at {address} is not ready ({cause})");
    Err(Error::unavailable(why).hint("see its log and `dfs status`"))
}

async fn status_line(address: SocketAddr, uses_tls: bool) -> io::Result<String> {
    let stream = TcpStream::connect(address).await?;
    if !uses_tls {
        return request(stream).await;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer))
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    request(connector.connect(address.ip().into(), stream).await?).await
}

async fn request(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<String> {
    let head = b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    stream.write_all(head).await?;
    stream.flush().await?;
    let mut line = String::new();
    let mut response = BufReader::new(stream.take(LINE_BYTES_MAX));
    response.read_line(&mut line).await?;
    Ok(line)
}

/// The certificate is for the node's public name, and the request is local and carries no secret.
#[derive(Debug)]
struct AnyServer;

type Verdict<T> = std::result::Result<T, rustls::Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verdict<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
