//! Identities, OpenID Connect providers and sessions: what the root group stores of them, and what is
//! sent about them. Append variants, never reorder: the position is the wire format.

use bytes::Bytes;
use dfs_access::{KeyActions, SessionPolicy};
use dfs_core::error::{Error, Result};
use dfs_core::types::{CaGeneration, DfsPath, Extension, SecretKey, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;

/// The group whose members may configure Object Lock in their own directories.
pub const OBJECT_LOCK_GROUP: &str = "object-lock";

/// Names one login of a user, on one device. It is the upper 40 bits of the serial number of each of its
/// certificates, so it lasts through renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IdentityId(pub u64);

impl IdentityId {
    /// The bits of a serial number below the id. A serial number has 63.
    const RANDOM_BITS: u32 = 23;

    /// Returns the identity of the certificate with this serial number.
    pub fn of_serial(serial: u64) -> IdentityId {
        IdentityId(serial >> Self::RANDOM_BITS)
    }

    /// Returns the id of a new identity, from the hash of its first key. A retry thus gets the same.
    pub fn of_key(&[a, b, c, d, e, ..]: &[u8; 32]) -> IdentityId {
        IdentityId(u64::from_be_bytes([0, 0, 0, a, b, c, d, e]))
    }

    /// Returns the serial number of a new certificate.
    pub fn serial(self, random: u64) -> u64 {
        self.0 << Self::RANDOM_BITS | random >> (64 - Self::RANDOM_BITS) | 1
    }

    /// Parses the text that `Display` writes.
    ///
    /// # Errors
    /// `usage`.
    pub fn parse(text: &str) -> Result<IdentityId> {
        let id = u64::from_str_radix(text, 16).ok().map(IdentityId);
        let id = id.filter(|id| text.len() == 10 && id.to_string() == text);
        id.ok_or_else(|| {
            Error::usage("the id of an identity has 10 hexadecimal digits")
                .hint("`dfs identity ls` lists them")
        })
    }
}

impl fmt::Display for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010x}", self.0)
    }
}

/// One login of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityInfo {
    pub user: String,
    pub id: IdentityId,
    /// The host name that the client has stated; empty: unknown.
    pub device: String,
    pub created: WallTime,
    /// When its newest certificate or session expires.
    pub expires: WallTime,
}

impl IdentityInfo {
    /// Returns a client's text as it is stored. Terminals show it.
    pub fn device_name(text: &str) -> String {
        const CHARS_MAX: usize = 64;
        let printable = text.chars().filter(char::is_ascii_graphic);
        printable.take(CHARS_MAX).collect()
    }
}

/// The field of a user whose credentials do not work for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disabled;

impl Extension for Disabled {
    const TAG: u16 = 112;
}

/// The field of a user that counts how often the user was enabled again. A session with a lower number has
/// ended. It is no time, because the clocks of the nodes may differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionGeneration(pub u64);

impl Extension for SessionGeneration {
    const TAG: u16 = 115;
}

/// A user's revoked identities, each with the time by which all its certificates have long expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedIdentities(pub Vec<(IdentityId, WallTime)>);

impl Extension for RevokedIdentities {
    const TAG: u16 = 113;
}

/// The field of a user who signs in through a provider, and in no other way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
    /// When the token was issued whose claims have last changed the user's groups.
    pub claims_at: WallTime,
}

impl Binding {
    /// The length of the longest subject, from OpenID Connect Core 1.0, section 2.
    pub const SUBJECT_BYTES_MAX: usize = 255;

    /// Returns whether both are of the same account at the same provider.
    pub fn is_same(&self, other: &Binding) -> bool {
        self.issuer == other.issuer && self.subject == other.subject
    }
}

impl Extension for Binding {
    const TAG: u16 = 114;
}

/// What a provider says about one of its accounts, in the terms of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    pub binding: Binding,
    /// The name of the user at the first sign-in. Later it has no effect.
    pub name: String,
    /// The supplementary groups. Those that do not exist are left out.
    pub groups: Vec<String>,
    pub admin: bool,
}

/// An OpenID Connect provider that an administrator trusts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    pub name: String,
    /// The claim `iss` of its tokens, below which it publishes its configuration.
    pub issuer: String,
    /// `None`: users cannot sign in, and only jobs present its tokens.
    pub client_id: Option<String>,
    /// `None`: the client is public.
    pub client_secret: Option<SecretKey>,
    /// The audiences of the tokens of jobs, beside `client_id`.
    pub audiences: Vec<String>,
    /// The scopes that a sign-in asks for.
    pub scopes: Vec<String>,
    /// The claim that names a new user. If a token lacks it, `sub` does.
    pub name_claim: String,
    /// Precedes the name of each new user.
    pub name_prefix: String,
    /// The claim that lists an account's groups at the provider. Dots lead into objects.
    pub groups_claim: String,
    /// Values of that claim, each with a group of the cluster.
    pub group_map: Vec<(String, String)>,
    /// The values of that claim that make an administrator.
    pub admin_groups: Vec<String>,
    /// The subjects that may sign in without any of those values; `*`: all.
    pub subjects: Vec<String>,
    /// How long a certificate or a session lasts after the provider has confirmed its account.
    pub lifetime_ms: u64,
}

impl Provider {
    /// The lifetimes that may be set. A client checks its certificate every 5 s, and renews it at half.
    pub const LIFETIME_MS: RangeInclusive<u64> = 20_000..=7 * 24 * 3_600_000;
}

/// The providers of a cluster, sorted by name. No two have the same issuer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Providers(pub Vec<Provider>);

impl Extension for Providers {
    const TAG: u16 = 167;
}

/// What an access key or a session may do, within the permissions of its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyScope {
    /// The key works only at and below this path.
    pub prefix: DfsPath,
    pub actions: KeyActions,
    /// The key has its user's rights as an administrator.
    pub admin: bool,
    /// `None`: never.
    pub expires: Option<WallTime>,
}

impl KeyScope {
    /// Returns whether `other` allows everything that this scope allows, for at least as long.
    pub fn is_within(&self, other: &KeyScope) -> bool {
        let ends_in_time = |end| self.expires.is_some_and(|own| own <= end);
        self.prefix.is_at_or_below(&other.prefix)
            && self.actions.is_subset(other.actions)
            && (other.admin || !self.admin)
            && other.expires.is_none_or(ends_in_time)
    }

    /// Returns whether the key no longer works at the time `now`.
    pub fn has_expired(&self, now: WallTime) -> bool {
        self.expires.is_some_and(|end| end <= now)
    }
}

/// What a session token states. No node stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The CA from whose key-encryption key the session's key is derived. It comes first, because it is
    /// read before the token is verified.
    pub ca: CaGeneration,
    /// Makes the id and the secret unique.
    pub nonce: [u8; 8],
    pub user: String,
    pub source: SessionSource,
    /// It has an expiry, unless the source is [`SessionSource::Node`].
    pub scope: KeyScope,
    pub policy: Option<SessionPolicy>,
    pub created: WallTime,
    /// That of its user when it was issued.
    pub generation: SessionGeneration,
}

/// The credential that a session stands for, and with which it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionSource {
    /// The access key with this [reference](crate::key_id::reference).
    Key(String),
    Identity(IdentityId),
    /// A token of the provider to which the user is bound.
    WebToken,
    /// A node acts for the user. The secret of such a session is given to no client.
    Node,
}

/// A session to be issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// `None`: an hour. The session ends earlier if its source or a limit requires that.
    pub duration_ms: Option<u64>,
    pub policy: Option<SessionPolicy>,
}

/// Temporary credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionCredentials {
    pub id: String,
    pub secret: SecretKey,
    pub token: SecretKey,
    pub user: String,
    pub expires: WallTime,
}

/// One step of a sign-in, by a client that has no credential yet.
#[derive(Clone, Debug)]
pub enum SignInRequest {
    /// Lists the providers through which users can sign in.
    Providers,
    /// Starts the device flow (RFC 8628). `None`: with the only provider.
    StartDevice(Option<String>),
    /// Asks once whether the user has approved it, and if so certifies a key.
    PollDevice {
        provider: String,
        device_code: SecretKey,
        /// DER, PKCS #10.
        request: Bytes,
        device: String,
    },
    /// Starts the code flow with PKCE (RFC 7636).
    StartCode {
        provider: Option<String>,
        redirect_uri: String,
    },
    /// Redeems its code for a session.
    FinishCode {
        provider: String,
        redirect_uri: String,
        code: SecretKey,
        verifier: SecretKey,
        nonce: String,
    },
    /// Exchanges the token of a job for a session.
    WebToken(SecretKey, NewSession),
}

/// The response to a successful [`SignInRequest`].
#[derive(Clone, Debug)]
pub enum SignInResponse {
    Providers(Vec<String>),
    DeviceStarted(DeviceGrant),
    /// The user has not decided yet.
    Pending {
        /// The provider asks for 5 s more between polls, or did not respond.
        slow_down: bool,
    },
    Certified {
        user: String,
        /// DER.
        certificate: Vec<u8>,
        /// DER.
        ca: Vec<u8>,
        /// Those of the nodes.
        addresses: Vec<String>,
    },
    CodeStarted(CodeGrant),
    Session(SessionCredentials),
}

/// A device flow that waits for its user.
#[derive(Clone, Debug)]
pub struct DeviceGrant {
    pub provider: String,
    pub device_code: SecretKey,
    /// What the user enters at `url`, or compares with what that page shows.
    pub user_code: String,
    pub url: String,
    pub interval_seconds: u64,
    pub expires_in_seconds: u64,
}

/// A code flow that waits for its user. The browser keeps all of it until the provider sends it back.
#[derive(Clone, Debug)]
pub struct CodeGrant {
    pub provider: String,
    pub url: String,
    pub state: String,
    pub verifier: SecretKey,
    pub nonce: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_serial_number_of_an_identity_names_it_and_is_positive() {
        for key in [[0; 32], [0xff; 32], [0x5a; 32]] {
            let id = IdentityId::of_key(&key);
            assert_eq!(IdentityId::parse(&id.to_string()), Ok(id));
            for random in [0, u64::MAX] {
                let serial = id.serial(random);
                assert!((1..=i64::MAX as u64).contains(&serial));
                assert_eq!(IdentityId::of_serial(serial), id);
            }
        }
        for text in ["", "+123456789", "ABCDEF0123", "00000000000", "10000000000"] {
            assert!(IdentityId::parse(text).is_err(), "{text}");
        }
    }
}
