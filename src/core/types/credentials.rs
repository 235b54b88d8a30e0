//! Pure: certificates and keys as bytes, and the fields of a certificate. Created by the CA and
//! used by `net`. Parsing here does not authenticate anything: verify the chain before trusting a
//! field.

use crate::error::{Code, Error, Result};
use crate::types::subject::Subject;
use crate::values::{ClusterId, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

/// What a node or client needs to authenticate itself and verify its peers.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// DER certificates: the leaf first, then any intermediates, without the CA. Never empty.
    pub chain: Vec<Vec<u8>>,
    /// Private key of `chain[0]`: DER, PKCS #8. Wiped when dropped.
    pub key: Zeroizing<Vec<u8>>,
    /// The certificate (DER) of the CA that has signed the leaf.
    pub ca: Vec<u8>,
    /// The other CAs that a node trusts during a rotation.
    pub other_cas: Vec<Vec<u8>>,
    /// See [`Credentials::reset_secret`]; `None`: the node still has its first key.
    pub first_reset_secret: Option<[u8; 32]>,
}

impl Credentials {
    /// Returns credentials that trust only the CA which has signed them.
    pub fn new(certificate: Vec<u8>, key: Zeroizing<Vec<u8>>, ca: Vec<u8>) -> Credentials {
        Credentials {
            chain: vec![certificate],
            key,
            ca,
            other_cas: Vec::new(),
            first_reset_secret: None,
        }
    }

    /// Returns the certificates of all trusted CAs, starting with `ca`.
    pub fn trusted_cas(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.ca)
            .chain(&self.other_cas)
            .map(Vec::as_slice)
    }

    /// Returns the secret with which a restarted node resets its earlier connections. It outlasts
    /// renewals, or the peers of a node that has crashed would wait for their idle timeout.
    pub fn reset_secret(&self) -> [u8; 32] {
        let derive = || blake3::derive_key("dfs 1 quic endpoint", &self.key);
        self.first_reset_secret.unwrap_or_else(derive)
    }

    /// Parses the leaf certificate.
    ///
    /// # Errors
    /// `corrupt` if it is missing or is not a node or user certificate.
    pub fn certificate_info(&self) -> Result<CertificateInfo> {
        let leaf = self
            .chain
            .first()
            .ok_or_else(|| malformed("no certificate"))?;
        CertificateInfo::read(leaf)
    }
}

impl fmt::Debug for Credentials {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field(
                "subject",
                &self
                    .certificate_info()
                    .map(|info| info.subject.to_string())
                    .ok(),
            )
            .field("key", &"[hidden]")
            .finish_non_exhaustive()
    }
}

/// Numbers the CAs of a cluster: 0 is the first, and each new one has a higher number. It is part of
/// the CA's name, so a certificate shows which CA has signed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CaGeneration(pub u32);

impl CaGeneration {
    /// The CA that the cluster was created with.
    pub const FIRST: CaGeneration = CaGeneration(0);
    const NAME: &str = "dfs cluster CA";

    /// Returns the common name of the CA.
    pub fn name(self) -> String {
        match self.0 {
            0 => Self::NAME.to_owned(),
            number => format!("{} {number}", Self::NAME),
        }
    }

    /// Returns the generation that a DER certificate names as its issuer. Safe on untrusted input.
    ///
    /// # Errors
    /// `corrupt` if it cannot be parsed.
    pub fn of_issuer(der: &[u8]) -> Result<CaGeneration> {
        Ok(Self::named_in(&parse(der)?))
    }

    fn named_in(certificate: &X509Certificate<'_>) -> CaGeneration {
        let name = single(certificate.issuer().iter_common_name()).ok();
        let number = name.and_then(|name| name.strip_prefix(Self::NAME)?.trim().parse().ok());
        CaGeneration(number.unwrap_or(0))
    }
}

/// The fields of a node or user certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub subject: Subject,
    /// From the subject's organisation.
    pub cluster: ClusterId,
    pub serial: u64,
    pub issuer: CaGeneration,
    /// Start of the validity period, with a resolution of one second.
    pub not_before: WallTime,
    /// End of the validity period, with a resolution of one second.
    pub not_after: WallTime,
}

impl CertificateInfo {
    /// Parses a DER certificate. Safe on untrusted input.
    ///
    /// # Errors
    /// `corrupt` if it is not a node or user certificate of a cluster.
    pub fn read(der: &[u8]) -> Result<CertificateInfo> {
        let certificate = parse(der)?;
        let name = certificate.subject();
        let common = single(name.iter_common_name())?;
        let subject = Subject::parse(common).map_err(|e| malformed(&e.message))?;
        let validity = certificate.validity();
        Ok(CertificateInfo {
            subject,
            cluster: organisation(&certificate)?,
            serial: serial(certificate.raw_serial())?,
            issuer: CaGeneration::named_in(&certificate),
            not_before: wall_time(validity.not_before.timestamp())?,
            not_after: wall_time(validity.not_after.timestamp())?,
        })
    }
}

/// Returns the cluster id in a DER certificate, which may be the CA's. Safe on untrusted input.
///
/// # Errors
/// `corrupt` if the certificate names no cluster.
pub fn cluster_of(der: &[u8]) -> Result<ClusterId> {
    organisation(&parse(der)?)
}

/// Returns the end of the validity period of a DER certificate, which may be the CA's. Safe on
/// untrusted input.
///
/// # Errors
/// `corrupt` if it cannot be parsed.
pub fn valid_until(der: &[u8]) -> Result<WallTime> {
    wall_time(parse(der)?.validity().not_after.timestamp())
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>> {
    let (rest, certificate) =
        X509Certificate::from_der(der).map_err(|_| malformed("not X.509 in DER"))?;
    if !rest.is_empty() {
        return Err(malformed("trailing bytes"));
    }
    Ok(certificate)
}

fn organisation(certificate: &X509Certificate<'_>) -> Result<ClusterId> {
    let text = single(certificate.subject().iter_organization())?;
    ClusterId::parse(text).ok_or_else(|| malformed("it names no cluster"))
}

/// Returns the only value of an attribute. Duplicates are rejected because another parser might
/// pick a different one.
fn single<'a>(
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> Result<&'a str> {
    match (values.next(), values.next()) {
        (Some(value), None) => value
            .as_str()
            .map_err(|_| malformed("a part of its subject is not text")),
        _ => Err(malformed("its subject does not belong to a dfs cluster")),
    }
}

fn serial(raw: &[u8]) -> Result<u64> {
    let digits = match raw {
        [0, rest @ ..] if !rest.is_empty() => rest,
        _ => raw,
    };
    if digits.is_empty() || digits.len() > 8 {
        return Err(malformed("its serial number has more than 64 bits"));
    }
    Ok(digits
        .iter()
        .fold(0, |number, &byte| (number << 8) | u64::from(byte)))
}

fn wall_time(seconds: i64) -> Result<WallTime> {
    seconds
        .checked_mul(1_000)
        .map(WallTime)
        .ok_or_else(|| malformed("its validity is out of range"))
}

fn malformed(why: &str) -> Error {
    Error::new(Code::Corrupt, format!("malformed certificate ({why})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn debug_hides_the_key() {
        let credentials = Credentials::new(vec![1], Zeroizing::new(vec![42; 32]), vec![]);
        let shown = format!("{credentials:?}");
        assert!(shown.contains("hidden") && !shown.contains("42"), "{shown}");
    }

    #[test]
    fn serial_numbers_have_at_most_64_bits() {
        assert_eq!(
            serial(&[0, 0xff, 0, 0, 0, 0, 0, 0, 1]).unwrap(),
            0xff00_0000_0000_0001
        );
        assert_eq!(serial(&[0]).unwrap(), 0);
        assert!(serial(&[1; 9]).is_err());
        assert!(serial(&[]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = CertificateInfo::read(&bytes);
            let _ = cluster_of(&bytes);
        }
    }
}
