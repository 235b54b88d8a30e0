//! Certificate signing requests (PKCS #10), created to join or renew and parsed by the CA. The
//! private key never leaves the requester. Called by `node`, `cmd` and, for parsing, `Authority`.

use crate::keys::{self, PUBLIC_BYTES, key_pair, new_key};
use dfs_core::error::{Error, Result};
use dfs_core::types::{CertificateInfo, Credentials, SubjectKind, cluster_of};
use dfs_env::Rng;
use rcgen::{CertificateParams, DistinguishedName, PKCS_ED25519, PublicKeyData};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

/// Maximum size of a request that is parsed. Requests from dfs are about 150 bytes.
pub const REQUEST_BYTES_MAX: usize = 2 * 1_024;

/// A private key and its certificate signing request. The request may be sent repeatedly.
pub struct KeyRequest {
    /// DER, PKCS #8.
    key: Zeroizing<Vec<u8>>,
    /// DER, PKCS #10.
    request: Vec<u8>,
}

impl KeyRequest {
    /// Generates a key and a request for it.
    ///
    /// # Errors
    /// Not expected to fail.
    pub fn new(rng: &dyn Rng) -> Result<KeyRequest> {
        Self::from_key(new_key(rng))
    }

    /// Creates a request for an existing key, to renew its certificate.
    ///
    /// # Errors
    /// `corrupt` if the key is not an Ed25519 key.
    pub fn for_renewal(old: &Credentials) -> Result<KeyRequest> {
        Self::from_key(old.key.clone())
    }

    pub(crate) fn from_key(key: Zeroizing<Vec<u8>>) -> Result<KeyRequest> {
        let mut params = CertificateParams::default();
        // The CA chooses the subject, not the requester.
        params.distinguished_name = DistinguishedName::new();
        let request = params
            .serialize_request(&key_pair(&key)?)
            .map_err(|e| Error::failed(format!("cannot request a certificate ({e})")))?;
        Ok(KeyRequest {
            key,
            request: request.der().to_vec(),
        })
    }

    /// Returns the request to send (DER, PKCS #10).
    pub fn request_der(&self) -> &[u8] {
        &self.request
    }

    /// Combines the key with the issued certificate (DER, untrusted). `ca` (DER) must already be
    /// trusted. Validity dates are checked when the certificate is used, not here.
    ///
    /// # Errors
    /// `corrupt` unless the certificate is of this kind, for this key, and signed by this CA.
    pub fn into_credentials(
        self,
        certificate: &[u8],
        ca: &[u8],
        kind: SubjectKind,
    ) -> Result<Credentials> {
        let reject = |why: &str| {
            Err(Error::corrupt(format!(
                "the received certificate does not match the request ({why})"
            )))
        };
        let info = CertificateInfo::read(certificate)?;
        let (Some(leaf), Some(root)) = (parse(certificate), parse(ca)) else {
            return reject("not X.509 in DER");
        };
        let own = key_pair(&self.key)?;
        if keys::public_key(leaf.public_key())
            .as_ref()
            .map(|key| &key[..])
            != Some(own.public_key_raw())
        {
            return reject("it is for another key");
        }
        let by_ca = keys::public_key(root.public_key()).is_some_and(|key| {
            keys::is_valid_signature(
                &key,
                leaf.tbs_certificate.as_ref(),
                &leaf.signature_algorithm,
                &leaf.signature_value.data,
            )
        });
        if !by_ca || leaf.issuer().as_raw() != root.subject().as_raw() {
            return reject("it is signed by another CA");
        }
        if info.subject.kind() != kind || cluster_of(ca)? != info.cluster {
            return reject("it is for another kind of subject or another cluster");
        }
        Ok(Credentials::new(
            certificate.to_vec(),
            self.key,
            ca.to_vec(),
        ))
    }
}

impl std::fmt::Debug for KeyRequest {
    /// Omits the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyRequest").finish_non_exhaustive()
    }
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Some(certificate),
        _ => None,
    }
}

/// Returns the hash of the public key in a request (DER, untrusted). A used token is bound to this
/// hash.
///
/// # Errors
/// `usage` unless the request is for an Ed25519 key and signed by that key.
pub fn request_key_hash(request: &[u8]) -> Result<[u8; 32]> {
    let key = RequestedKey::read(request)?;
    Ok(blake3::derive_key("dfs 1 requested key", &key.0))
}

/// A public key to certify.
pub(crate) struct RequestedKey(pub(crate) [u8; PUBLIC_BYTES]);

impl RequestedKey {
    /// Parses and verifies a request. Safe on untrusted input.
    ///
    /// # Errors
    /// `usage` if the request is invalid.
    pub(crate) fn read(der: &[u8]) -> Result<RequestedKey> {
        if der.len() > REQUEST_BYTES_MAX {
            return Err(bad_request("longer than 2 KiB"));
        }
        let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
            return Err(bad_request("not PKCS #10 in DER"));
        };
        let info = &request.certification_request_info;
        let key = keys::public_key(&info.subject_pki)
            .ok_or_else(|| bad_request("its key is not an Ed25519 key"))?;
        let signature = &request.signature_value;
        let possessed = signature.unused_bits == 0
            && keys::is_valid_signature(
                &key,
                info.raw,
                &request.signature_algorithm,
                &signature.data,
            );
        if possessed {
            Ok(RequestedKey(key))
        } else {
            Err(bad_request("it is not signed by its own key"))
        }
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &PKCS_ED25519
    }
}

fn bad_request(why: &str) -> Error {
    Error::usage(format!("bad certificate request ({why})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, Validity};
    use crate::test_rng;
    use dfs_core::error::Code;
    use dfs_core::types::{ClusterId, NodeId, Subject, WallTime};
    use proptest::prelude::*;
    use rcgen::KeyPair;

    const NODE: Subject = Subject::Node(NodeId(4));

    fn validity() -> Validity {
        Validity::days(WallTime(1_790_000_000_000), 365)
    }

    fn authority(seed: u64, cluster: u8) -> Authority {
        Authority::create(&test_rng(seed), ClusterId([cluster; 16]), validity()).unwrap()
    }

    fn signed(authority: &Authority, request: &[u8], subject: &Subject) -> Result<Vec<u8>> {
        authority.sign_request(request, subject, 9, validity(), &["10.0.0.1:1".into()])
    }

    #[test]
    fn signed_request_yields_credentials_for_its_key() {
        let authority = authority(1, 1);
        let request = KeyRequest::new(&test_rng(2)).unwrap();
        assert!(request.request_der().len() < 256);
        let certificate = signed(&authority, request.request_der(), &NODE).unwrap();
        let key = request.key.clone();
        let credentials = request
            .into_credentials(&certificate, authority.certificate(), SubjectKind::Node)
            .unwrap();
        assert_eq!(credentials.key, key);
        assert_eq!(credentials.ca, authority.certificate());
        let facts = credentials.certificate_info().unwrap();
        assert_eq!(
            (facts.subject, facts.serial, facts.cluster),
            (NODE, 9, authority.cluster())
        );
    }

    #[test]
    fn key_hash_depends_only_on_the_key() {
        let hash = |seed| {
            let request = KeyRequest::new(&test_rng(seed)).unwrap();
            request_key_hash(request.request_der()).unwrap()
        };
        assert_eq!(hash(1), hash(1));
        assert_ne!(hash(1), hash(2));
        // Other fields of the request do not affect the hash.
        let key = key_pair(&new_key(&test_rng(1))).unwrap();
        let other = CertificateParams::new(vec!["evil.example".into()]).unwrap();
        let other = other.serialize_request(&key).unwrap();
        assert_eq!(request_key_hash(other.der()).unwrap(), hash(1));
    }

    #[test]
    fn requested_subject_and_extensions_are_ignored() {
        let key = key_pair(&new_key(&test_rng(3))).unwrap();
        let mut greedy = CertificateParams::new(vec!["node.dfs".into()]).unwrap();
        greedy.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let cn = rcgen::DnType::CommonName;
        greedy.distinguished_name.push(cn, "admin:eve:root");
        let request = greedy.serialize_request(&key).unwrap();
        let user = Subject::user("eve", "staff", false).unwrap();
        let certificate = signed(&authority(1, 1), request.der(), &user).unwrap();
        assert_eq!(CertificateInfo::read(&certificate).unwrap().subject, user);
        let certificate = parse(&certificate).unwrap();
        assert!(!certificate.is_ca());
        assert!(certificate.subject_alternative_name().unwrap().is_none());
    }

    #[test]
    fn request_not_signed_by_its_own_key_is_rejected() {
        // A victim's public key in a request signed with the attacker's key.
        let own = KeyRequest::new(&test_rng(1));
        let other = KeyRequest::new(&test_rng(2));
        let mut forged = own.unwrap().request;
        let other = other.unwrap().request;
        let keys = [&forged, &other].map(|der| RequestedKey::read(der).unwrap().0);
        let at = forged.windows(32).position(|part| part == keys[0]).unwrap();
        forged[at..at + 32].copy_from_slice(&keys[1]);
        for result in [
            request_key_hash(&forged).map(drop),
            signed(&authority(1, 1), &forged, &NODE).map(drop),
        ] {
            let error = result.unwrap_err();
            assert_eq!(error.code, Code::Usage);
            assert!(
                error.message.contains("not signed by its own key"),
                "{error}"
            );
        }
        // Flipping any bit of the signed part or of the trailing signature is detected.
        let (_, parsed) = X509CertificationRequest::from_der(&other).unwrap();
        let info = parsed.certification_request_info.raw;
        let from = other
            .windows(info.len())
            .position(|part| part == info)
            .unwrap();
        for at in (from..from + info.len()).chain(other.len() - 64..other.len()) {
            for bit in 0..8 {
                let mut corrupt = other.clone();
                corrupt[at] ^= 1 << bit;
                assert!(
                    RequestedKey::read(&corrupt).is_err(),
                    "byte {at}, bit {bit}"
                );
            }
        }
    }

    #[test]
    fn non_ed25519_keys_are_rejected() {
        let ecdsa = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let request = CertificateParams::default()
            .serialize_request(&ecdsa)
            .unwrap();
        let mut requests = vec![request.der().to_vec()];
        // rcgen with ring cannot generate RSA keys, so this request comes from `openssl req`.
        requests.push(rsa_request());
        for request in requests {
            let error = request_key_hash(&request).unwrap_err();
            assert_eq!(error.code, Code::Usage);
            assert!(error.message.contains("not an Ed25519 key"), "{error}");
        }
    }

    /// `openssl req -new -newkey rsa:2048 -nodes -subj / -outform DER`.
    fn rsa_request() -> Vec<u8> {
        let text = include_str!("../../testdata/requests/rsa-2048.hex");
        let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
        let pairs = digits
            .chunks(2)
            .map(|pair| std::str::from_utf8(pair).unwrap());
        pairs
            .map(|pair| u8::from_str_radix(pair, 16).unwrap())
            .collect()
    }

    #[test]
    fn oversized_truncated_and_padded_requests_are_rejected() {
        let request = KeyRequest::new(&test_rng(1)).unwrap().request;
        for cut in 0..request.len() {
            assert!(RequestedKey::read(&request[..cut]).is_err());
        }
        let mut longer = request.clone();
        longer.push(0);
        assert!(RequestedKey::read(&longer).is_err());
        longer.resize(REQUEST_BYTES_MAX + 1, 0);
        let error = RequestedKey::read(&longer).err().unwrap();
        assert!(error.message.contains("longer than 2 KiB"), "{error}");
    }

    #[test]
    fn certificate_that_does_not_match_the_request_is_rejected() {
        let here = authority(1, 1);
        let there = authority(2, 1);
        let request = || KeyRequest::new(&test_rng(5)).unwrap();
        let other = KeyRequest::new(&test_rng(6)).unwrap();
        let user = Subject::user("alice", "staff", false).unwrap();
        let good = signed(&here, request().request_der(), &NODE).unwrap();
        let mut corrupt = good.clone();
        *corrupt.last_mut().unwrap() ^= 1;
        for (certificate, why) in [
            (signed(&here, other.request_der(), &NODE), "another key"),
            (signed(&there, request().request_der(), &NODE), "another CA"),
            (signed(&here, request().request_der(), &user), "kind"),
            (Ok(corrupt), "another CA"),
            (Ok(here.certificate().to_vec()), ""),
            (Ok(Vec::new()), ""),
        ] {
            let error = request()
                .into_credentials(&certificate.unwrap(), here.certificate(), SubjectKind::Node)
                .unwrap_err();
            assert_eq!(error.code, Code::Corrupt);
            assert!(error.message.contains(why), "{error}");
        }
        let done = request().into_credentials(&good, here.certificate(), SubjectKind::Node);
        done.unwrap();
    }

    #[test]
    fn debug_hides_the_key() {
        let shown = format!("{:?}", KeyRequest::new(&test_rng(1)).unwrap());
        assert_eq!(shown, "KeyRequest { .. }");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>, at: usize, byte: u8) {
            let authority = authority(1, 1);
            let _ = signed(&authority, &bytes, &NODE);
            let _ = request_key_hash(&bytes);
            let request = KeyRequest::new(&test_rng(1)).unwrap();
            let mut changed = request.request.clone();
            let at = at % changed.len();
            changed[at] = byte;
            let _ = request_key_hash(&changed);
            let _ = request.into_credentials(&bytes, authority.certificate(), SubjectKind::Node);
        }
    }
}
