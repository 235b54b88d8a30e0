//! The certificate checks of both sides of a handshake. Used by `ClientTls` and `ServerTls`.
//!
//! On both sides, webpki validates the chain and dates with the cluster's CAs as the only roots, and
//! the certificate must then name this cluster and have a valid subject.

use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaPin, CertificateInfo, ClusterId, Subject, cluster_of};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A client's or joiner's verifier for servers. webpki checks the chain, dates and name; the
/// subject must then be a node of the CA's cluster.
#[derive(Clone, Debug)]
pub(super) struct ServerVerifier {
    trust: Trust,
    pub(super) checks_dates: bool,
    provider: Arc<CryptoProvider>,
}

/// How a [`ServerVerifier`] gets its root.
#[derive(Clone, Debug)]
enum Trust {
    /// The CA is known in advance.
    Ca(TrustedCa),
    /// The CA is the certificate with this pin among those that the server presents.
    Pin(CaPin),
    /// There is none: the caller authenticates the server after the handshake.
    Unverified,
}

/// The only roots for server certificates.
#[derive(Clone, Debug)]
struct TrustedCa {
    webpki: Arc<WebPkiServerVerifier>,
    cluster: ClusterId,
}

impl TrustedCa {
    fn new(cas: &[&[u8]], cluster: ClusterId, provider: Arc<CryptoProvider>) -> Result<TrustedCa> {
        let webpki = WebPkiServerVerifier::builder_with_provider(roots(cas)?, provider)
            .build()
            .map_err(|e| unusable(&e))?;
        Ok(TrustedCa { webpki, cluster })
    }
}

impl ServerVerifier {
    /// Returns a verifier that trusts `cas` (DER).
    pub(super) fn for_ca(
        cas: &[&[u8]],
        cluster: ClusterId,
        provider: Arc<CryptoProvider>,
    ) -> Result<ServerVerifier> {
        let trust = Trust::Ca(TrustedCa::new(cas, cluster, provider.clone())?);
        Ok(ServerVerifier {
            trust,
            checks_dates: true,
            provider,
        })
    }

    /// Returns a verifier that trusts the CA with this pin.
    pub(super) fn for_pin(pin: CaPin, provider: Arc<CryptoProvider>) -> ServerVerifier {
        let trust = Trust::Pin(pin);
        ServerVerifier {
            trust,
            checks_dates: true,
            provider,
        }
    }

    /// Returns a verifier that accepts any certificate.
    pub(super) fn unverified(provider: Arc<CryptoProvider>) -> ServerVerifier {
        ServerVerifier {
            trust: Trust::Unverified,
            checks_dates: false,
            provider,
        }
    }

    /// Returns the root for a server that presents these certificates after its own.
    fn trusted_ca(&self, intermediates: &[CertificateDer<'_>]) -> Result<TrustedCa, rustls::Error> {
        let pin = match &self.trust {
            Trust::Ca(ca) => return Ok(ca.clone()),
            Trust::Pin(pin) => pin,
            Trust::Unverified => return Err(CertificateError::UnknownIssuer.into()),
        };
        let mut candidates = intermediates.iter();
        let ca = candidates
            .find(|der| CaPin::of(der) == *pin)
            .ok_or(CertificateError::UnknownIssuer)?;
        let bad_encoding = |_| rustls::Error::from(CertificateError::BadEncoding);
        let cluster = cluster_of(ca).map_err(bad_encoding)?;
        TrustedCa::new(&[&ca[..]], cluster, self.provider.clone()).map_err(bad_encoding)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if matches!(self.trust, Trust::Unverified) {
            return Ok(ServerCertVerified::assertion());
        }
        let TrustedCa { webpki, cluster } = self.trusted_ca(intermediates)?;
        let now = if self.checks_dates {
            now
        } else {
            last_valid_time(end_entity).unwrap_or(now)
        };
        let verified = webpki.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )?;
        match verify_subject(end_entity, cluster)? {
            Subject::Node(_) => Ok(verified),
            Subject::User { .. } | Subject::Volume(_) => {
                Err(CertificateError::NotValidForName.into())
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// A server's verifier for clients. webpki checks the chain and dates; the subject must then be a
/// node or user of this cluster. After the handshake, `authorize_protocol` checks whether the
/// client, with or without a certificate, may use the protocol.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    webpki: Arc<dyn ClientCertVerifier>,
    cluster: ClusterId,
}

impl ClientVerifier {
    /// Returns a verifier that trusts `cas` (DER).
    pub(super) fn new(
        cas: &[&[u8]],
        cluster: ClusterId,
        provider: Arc<CryptoProvider>,
    ) -> Result<ClientVerifier> {
        let webpki = WebPkiClientVerifier::builder_with_provider(roots(cas)?, provider)
            .build()
            .map_err(|e| unusable(&e))?;
        Ok(ClientVerifier { webpki, cluster })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // No intermediates, so the issuer that a certificate names has signed it. An old CA could
        // otherwise sign one with the name of the new CA.
        let verified = self.webpki.verify_client_cert(end_entity, &[], now)?;
        verify_subject(end_entity, self.cluster)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.webpki.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

/// Performs the check that both verifiers add to chain validation: the certificate must name this
/// cluster and have a valid subject.
fn verify_subject(der: &CertificateDer<'_>, cluster: ClusterId) -> Result<Subject, rustls::Error> {
    match CertificateInfo::read(der) {
        Ok(info) if info.cluster == cluster => Ok(info.subject),
        _ => Err(CertificateError::NotValidForName.into()),
    }
}

fn last_valid_time(der: &CertificateDer<'_>) -> Option<UnixTime> {
    let ms = u64::try_from(CertificateInfo::read(der).ok()?.not_after.0).ok()?;
    Some(UnixTime::since_unix_epoch(Duration::from_millis(ms)))
}

fn roots(cas: &[&[u8]]) -> Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for ca in cas {
        roots
            .add(CertificateDer::from(*ca))
            .map_err(|e| unusable(&e))?;
    }
    Ok(Arc::new(roots))
}

/// Returns the error for credentials that rustls rejects.
pub(super) fn unusable(error: &dyn fmt::Display) -> Error {
    Error::new(
        Code::Corrupt,
        format!("the identity cannot be used ({error})"),
    )
    .hint("take a new `admin.dfs` from the node's data directory")
}
