//! Pure: certificates and keys as bytes, and the fields of a certificate. Created by the CA and
//! used by `net`. Parsing here does not authenticate anything: verify the chain before trusting a
//! field.

use crate::error::{Code, Error, Result};
use crate::types::subject::Subject;
use crate::values::{ClusterId, WallTime};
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
    /// The cluster's CA certificate (DER), the only trusted root.
    pub ca: Vec<u8>,
}

impl Credentials {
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

/// The fields of a node or user certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub subject: Subject,
    /// From the subject's organisation.
    pub cluster: ClusterId,
    pub serial: u64,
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
        let credentials = Credentials {
            chain: vec![vec![1]],
            key: Zeroizing::new(vec![42; 32]),
            ca: vec![],
        };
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
