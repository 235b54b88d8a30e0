//! The cluster's certificate authority (CA): generates keys and signs node and user certificates.
//! Called by `node` at the first start. Must not decide who gets a certificate.

use crate::files::{pem_of, pem_to_der};
use crate::keys::{key_pair, new_key};
use crate::request::RequestedKey;
use dfs_core::error::{Error, Result};
use dfs_core::types::{CaGeneration, ClusterId, Credentials, Subject, WallTime, cluster_of};
use dfs_env::Rng;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use std::net::IpAddr;
use time::OffsetDateTime;
use zeroize::Zeroizing;

/// Lifetime of a CA in days: longer than any cluster's hardware.
pub const CA_DAYS: u32 = 20 * 365;
/// Lifetime of a node certificate in days. It can be long because the node list, not expiry, keeps
/// removed nodes out. It must be long because a cluster that was switched off for years has to form
/// again, and expired certificates could not be renewed then.
pub const NODE_DAYS: u32 = 10 * 365;
/// Lifetime of a user or administrator certificate in days. The client renews it in the last third.
pub const ADMIN_DAYS: u32 = 365;

/// The TLS server name that every node certificate carries and every client requests. Nodes are
/// identified by subject, not by address: addresses change, and a node may have several. The
/// transport defines the same constant, because neither crate depends on the other.
const NODE_SERVER_NAME: &str = "node.dfs";
const DAY_MS: i64 = 24 * 3_600 * 1_000;

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: WallTime,
    pub not_after: WallTime,
}

impl Validity {
    /// Returns the period from one day before `now` (to allow for clock skew) to `days` days after
    /// it.
    pub fn days(now: WallTime, days: u32) -> Validity {
        Validity {
            not_before: WallTime(now.0.saturating_sub(DAY_MS)),
            not_after: WallTime(now.0.saturating_add(i64::from(days).saturating_mul(DAY_MS))),
        }
    }

    /// Returns the period from 1970 to `days` days after `now`. Nodes issue all certificates like
    /// this, so that no wrong clock, of the signer or of a verifier, makes one not valid yet.
    pub fn until(now: WallTime, days: u32) -> Validity {
        Validity {
            not_before: WallTime(0),
            ..Validity::days(now, days)
        }
    }

    /// Returns the period of a certificate that only a provider can renew. It starts a day before its
    /// lifetime does, which allows for clock skew, and still tells the client when to renew it.
    pub fn short_lived(expires: WallTime, lifetime_ms: u64) -> Validity {
        Validity {
            not_before: WallTime(expires.0.saturating_sub_unsigned(lifetime_ms) - DAY_MS),
            not_after: expires,
        }
    }

    /// Returns the lifetime of a [short-lived](Self::short_lived) certificate; `None` for any other.
    pub(crate) fn short_lifetime_ms(self) -> Option<i64> {
        const DAYS_MAX: i64 = 7;
        let lifetime = self.not_after.0.saturating_sub(self.not_before.0) - DAY_MS;
        (1..=DAYS_MAX * DAY_MS)
            .contains(&lifetime)
            .then_some(lifetime)
    }
}

/// Returns whether less than a third of `days` remains until `not_after`. The certificate's start
/// date is ignored because it is not the date of issue.
pub(crate) fn expires_soon(not_after: WallTime, now: WallTime, days: u32) -> bool {
    let third = i64::from(days).saturating_mul(DAY_MS) / 3;
    not_after.0.saturating_sub(now.0) < third
}

/// A CA with its private key, which is enough to issue any identity of the cluster.
#[derive(Clone)]
pub struct Authority {
    cluster: ClusterId,
    generation: CaGeneration,
    /// DER.
    certificate: Vec<u8>,
    /// DER, PKCS #8.
    key: Zeroizing<Vec<u8>>,
}

impl Authority {
    /// Creates a new CA.
    ///
    /// # Errors
    /// `failed` if a certificate cannot represent the validity period.
    pub fn create(rng: &dyn Rng, cluster: ClusterId, validity: Validity) -> Result<Authority> {
        Self::create_generation(rng, cluster, CaGeneration::FIRST, validity)
    }

    /// Creates the CA that replaces this one. Also returns its cross-certificate (DER), through which
    /// a client that trusts only this CA accepts the certificates of the new one.
    ///
    /// # Errors
    /// As [`Authority::create`].
    pub fn create_successor(
        &self,
        rng: &dyn Rng,
        generation: CaGeneration,
        validity: Validity,
    ) -> Result<(Authority, Vec<u8>)> {
        let next = Self::create_generation(rng, self.cluster, generation, validity)?;
        let mut params = ca_params(self.cluster, generation);
        // A rotation that starts again puts another cross-certificate below this one.
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        set_validity(&mut params, validity)?;
        params.serial_number = Some(SerialNumber::from(rng.u64() >> 1 | 1));
        let cross = self.sign(&params, &key_pair(&next.key)?)?;
        Ok((next, cross))
    }

    fn create_generation(
        rng: &dyn Rng,
        cluster: ClusterId,
        generation: CaGeneration,
        validity: Validity,
    ) -> Result<Authority> {
        let key = new_key(rng);
        let mut params = ca_params(cluster, generation);
        set_validity(&mut params, validity)?;
        params.serial_number = Some(SerialNumber::from(rng.u64() >> 1 | 1));
        let certificate = params
            .self_signed(&key_pair(&key)?)
            .map_err(|e| failed("make the CA's certificate", &e))?;
        Ok(Authority {
            cluster,
            generation,
            certificate: certificate.der().to_vec(),
            key,
        })
    }

    /// Returns the cluster that this CA belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the position of this CA among those of its cluster.
    pub fn generation(&self) -> CaGeneration {
        self.generation
    }

    /// Returns the CA certificate (DER).
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Returns the certificate followed by the key, both as PEM.
    pub fn to_pem(&self) -> Zeroizing<String> {
        let certificate = pem_of("CERTIFICATE", &self.certificate);
        let key = pem_of("PRIVATE KEY", &self.key);
        Zeroizing::new(format!("{}{}", *certificate, *key))
    }

    /// Parses the output of [`Authority::to_pem`]. Safe on untrusted input.
    ///
    /// # Errors
    /// `corrupt` if the text is not a CA certificate with its key.
    pub fn from_pem(text: &str) -> Result<Authority> {
        let mut certificates = pem_to_der("CERTIFICATE", text)?;
        let mut keys = pem_to_der("PRIVATE KEY", text)?;
        let (Some(certificate), Some(key)) = (certificates.pop(), keys.pop()) else {
            return Err(Error::corrupt("not a CA (certificate or key is missing)"));
        };
        let authority = Authority {
            cluster: cluster_of(&certificate)?,
            generation: CaGeneration::of_issuer(&certificate)?,
            certificate: certificate.to_vec(),
            key,
        };
        authority.check_key()?;
        Ok(authority)
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// `serial` identifies the certificate in revocations; it must be nonzero and never reused.
    /// `addresses` are a node's `HOST:PORT` addresses. Hosts that a certificate can represent are
    /// included for information only and are never verified.
    ///
    /// # Errors
    /// `usage` if the subject has an invalid name or `serial` is 0.
    pub fn issue(
        &self,
        rng: &dyn Rng,
        subject: &Subject,
        serial: u64,
        validity: Validity,
        addresses: &[String],
    ) -> Result<Credentials> {
        let key = new_key(rng);
        let pair = key_pair(&key)?;
        let certificate = self.certify(&pair, subject, serial, validity, addresses)?;
        Ok(Credentials::new(certificate, key, self.certificate.clone()))
    }

    /// Issues a certificate (DER) for the key in an untrusted PKCS #10 request (DER). Everything
    /// else in the request is ignored. The other arguments are as in [`Authority::issue`].
    ///
    /// # Errors
    /// `usage` if the request is not signed by its own key or the key is not Ed25519; otherwise as
    /// [`Authority::issue`].
    pub fn sign_request(
        &self,
        request: &[u8],
        subject: &Subject,
        serial: u64,
        validity: Validity,
        addresses: &[String],
    ) -> Result<Vec<u8>> {
        let key = RequestedKey::read(request)?;
        self.certify(&key, subject, serial, validity, addresses)
    }

    /// Like [`Authority::sign_request`], for a bare Ed25519 public key. Nothing proves that its sender
    /// has the private key, so the certificate must not claim to say who that is.
    pub fn sign_key(
        &self,
        key: [u8; 32],
        subject: &Subject,
        serial: u64,
        validity: Validity,
    ) -> Result<Vec<u8>> {
        self.certify(&RequestedKey(key), subject, serial, validity, &[])
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        subject: &Subject,
        serial: u64,
        validity: Validity,
        addresses: &[String],
    ) -> Result<Vec<u8>> {
        subject.check()?;
        if serial == 0 {
            return Err(Error::usage("bad certificate serial number (0)"));
        }
        let mut params = leaf_params(subject, self.cluster, addresses)?;
        set_validity(&mut params, validity)?;
        params.serial_number = Some(SerialNumber::from(serial));
        self.sign(&params, key)
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<Vec<u8>> {
        let ca = ca_params(self.cluster, self.generation);
        let issuer = Issuer::from_params(&ca, key_pair(&self.key)?);
        let certificate = params
            .signed_by(key, &issuer)
            .map_err(|e| failed("sign a certificate", &e))?;
        Ok(certificate.der().to_vec())
    }

    /// Issues new credentials for the same subject if less than a third of `days` remains on `old`,
    /// or if `old` is not valid yet; otherwise returns `None`. They never expire before `old`.
    ///
    /// # Errors
    /// `corrupt` if the old certificate cannot be parsed; otherwise as [`Authority::issue`].
    pub fn renew_if_due(
        &self,
        rng: &dyn Rng,
        old: &Credentials,
        serial: u64,
        now: WallTime,
        days: u32,
        addresses: &[String],
    ) -> Result<Option<Credentials>> {
        let info = old.certificate_info()?;
        if info.not_before <= now && !expires_soon(info.not_after, now, days) {
            return Ok(None);
        }
        let mut validity = Validity::until(now, days);
        validity.not_after = validity.not_after.max(info.not_after);
        self.issue(rng, &info.subject, serial, validity, addresses)
            .map(Some)
    }

    /// Checks that the key matches the certificate. Otherwise peers would reject every certificate
    /// that this CA issues.
    fn check_key(&self) -> Result<()> {
        let pair = key_pair(&self.key)?;
        // The certificate contains the raw public key verbatim.
        let public = pair.public_key_raw();
        let has_key = self
            .certificate
            .windows(public.len())
            .any(|window| window == public);
        if has_key {
            return Ok(());
        }
        Err(Error::corrupt(
            "not a CA (its key belongs to another certificate)",
        ))
    }
}

impl std::fmt::Debug for Authority {
    /// Omits the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// Returns the SHA-256 hash of a DER certificate in hexadecimal form, as other tools show it.
pub fn fingerprint(certificate: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, certificate);
    hash.as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn ca_params(cluster: ClusterId, generation: CaGeneration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(&generation.name(), cluster);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn leaf_params(
    subject: &Subject,
    cluster: ClusterId,
    addresses: &[String],
) -> Result<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(&subject.to_string(), cluster);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let Subject::Node(_) = subject {
        // Only nodes may be servers: a user's certificate fails every client's check.
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = alternative_names(addresses)?;
    }
    Ok(params)
}

fn alternative_names(addresses: &[String]) -> Result<Vec<SanType>> {
    let dns = |host: &str| {
        host.try_into()
            .map(SanType::DnsName)
            .map_err(|e| failed("add a host name to a certificate", &e))
    };
    let mut names = vec![dns(NODE_SERVER_NAME)?];
    for address in addresses {
        let host = address
            .rsplit_once(':')
            .map_or(&**address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = host.parse::<IpAddr>() {
            names.push(SanType::IpAddress(ip));
        } else if rustls_pki_types::DnsName::try_from(host).is_ok() {
            names.push(dns(host)?);
        }
    }
    names.dedup();
    Ok(names)
}

fn distinguished_name(common: &str, cluster: ClusterId) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, cluster.to_string());
    name.push(DnType::CommonName, common);
    name
}

fn set_validity(params: &mut CertificateParams, validity: Validity) -> Result<()> {
    let date = |time: WallTime| {
        OffsetDateTime::from_unix_timestamp(time.0.div_euclid(1_000))
            .ok()
            // X.509 cannot represent years before 1950 or after 9999.
            .filter(|date| (1950..=9999).contains(&date.year()))
            .ok_or_else(|| {
                Error::failed(
                    "the system clock is far off (a certificate cannot represent this date)",
                )
                .hint("set this machine's date and time")
            })
    };
    params.not_before = date(validity.not_before)?;
    params.not_after = date(validity.not_after)?;
    Ok(())
}

fn failed(what: &str, error: &rcgen::Error) -> Error {
    Error::failed(format!("cannot {what} ({error})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_rng;
    use dfs_core::types::NodeId;
    use proptest::prelude::*;

    const NOW: WallTime = WallTime(1_790_000_000_000);

    #[test]
    fn issued_certificate_has_the_requested_fields() {
        let rng = test_rng(1);
        let cluster = ClusterId([7; 16]);
        let authority = Authority::create(&rng, cluster, Validity::days(NOW, CA_DAYS)).unwrap();
        assert_eq!(cluster_of(authority.certificate()).unwrap(), cluster);
        let subjects = [
            Subject::Node(NodeId(3)),
            Subject::user("alice", "staff", false).unwrap(),
            Subject::user("x".repeat(32).as_str(), "y".repeat(32).as_str(), true).unwrap(),
        ];
        let addresses = [
            "10.0.0.1:7000",
            "[::1]:7000",
            "host.example:1",
            "bad_host!:9",
        ];
        let addresses = addresses.map(str::to_owned);
        for (serial, subject) in [
            (1, &subjects[0]),
            (255, &subjects[1]),
            (u64::MAX, &subjects[2]),
        ] {
            let validity = Validity::days(NOW, NODE_DAYS);
            let credentials = authority
                .issue(&rng, subject, serial, validity, &addresses)
                .unwrap();
            let info = credentials.certificate_info().unwrap();
            assert_eq!(&info.subject, subject);
            assert_eq!((info.cluster, info.serial), (cluster, serial));
            assert_eq!(info.not_before.0, NOW.0 - DAY_MS);
            assert_eq!(info.not_after, validity.not_after);
            assert_eq!(credentials.ca, authority.certificate());
        }
    }

    #[test]
    fn renews_in_the_last_third_and_keeps_the_subject() {
        let rng = test_rng(5);
        let authority =
            Authority::create(&rng, ClusterId([7; 16]), Validity::days(NOW, CA_DAYS)).unwrap();
        let subject = Subject::user("alice", "staff", true).unwrap();
        let old = authority
            .issue(&rng, &subject, 1, Validity::days(NOW, 300), &[])
            .unwrap();
        let after = |days: i64| WallTime(NOW.0 + days * DAY_MS);
        let renewed = |now| {
            authority
                .renew_if_due(&rng, &old, 2, now, 300, &[])
                .unwrap()
        };
        assert!(renewed(NOW).is_none());
        assert!(renewed(after(199)).is_none());
        for now in [after(201), after(299), after(1_000)] {
            let info = renewed(now).unwrap().certificate_info().unwrap();
            assert_eq!((info.subject, info.serial), (subject.clone(), 2));
            assert_eq!(info.not_before.0, 0);
            assert_eq!(info.not_after.0, now.0 + 300 * DAY_MS);
        }
        // The old certificate is not valid yet, and either clock may be the wrong one.
        let info = renewed(after(-900)).unwrap().certificate_info().unwrap();
        assert_eq!((info.not_before.0, info.not_after), (0, after(300)));
    }

    #[test]
    fn ca_round_trips_through_pem_and_still_issues() {
        let rng = test_rng(2);
        let validity = Validity::days(NOW, CA_DAYS);
        let authority = Authority::create(&rng, ClusterId([1; 16]), validity).unwrap();
        let again = Authority::from_pem(&authority.to_pem()).unwrap();
        assert_eq!(again.certificate(), authority.certificate());
        assert_eq!(again.key, authority.key);
        let node = Subject::Node(NodeId(1));
        again.issue(&rng, &node, 1, validity, &[]).unwrap();
    }

    #[test]
    fn pem_with_a_mismatched_key_or_a_missing_part_is_rejected() {
        let rng = test_rng(3);
        let validity = Validity::days(NOW, CA_DAYS);
        let one = Authority::create(&rng, ClusterId([1; 16]), validity).unwrap();
        let two = Authority::create(&rng, ClusterId([1; 16]), validity).unwrap();
        let mixed = Authority {
            key: two.key.clone(),
            ..one.clone()
        };
        assert!(Authority::from_pem(&mixed.to_pem()).is_err());
        assert!(Authority::from_pem(&pem_of("CERTIFICATE", one.certificate())).is_err());
        assert!(Authority::from_pem("").is_err());
    }

    #[test]
    fn serial_zero_invalid_name_and_out_of_range_date_are_rejected() {
        let rng = test_rng(4);
        let validity = Validity::days(NOW, CA_DAYS);
        let authority = Authority::create(&rng, ClusterId([1; 16]), validity).unwrap();
        let node = Subject::Node(NodeId(1));
        assert!(authority.issue(&rng, &node, 0, validity, &[]).is_err());
        let invalid = Subject::User {
            name: "a:b".into(),
            group: "g".into(),
            admin: false,
        };
        assert!(authority.issue(&rng, &invalid, 1, validity, &[]).is_err());
        let never = Validity::days(WallTime(i64::MAX), 1);
        assert!(authority.issue(&rng, &node, 1, never, &[]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_pem_text_does_not_panic(text in ".*") {
            let _ = Authority::from_pem(&text);
        }
    }
}
