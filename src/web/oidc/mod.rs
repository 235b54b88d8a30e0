//! The relying party of OpenID Connect Core 1.0. `node` calls it. It turns what a provider has signed into
//! an [`ExternalAccount`](dfs_proto::sign_in::ExternalAccount), and stores nothing.
//!
//! - `flows`: the device flow, the code flow and refreshes, through oauth2
//! - `party`: [`RelyingParty`] caches each provider's endpoints and keys
//! - `token`: verifies a JWT, through jsonwebtoken
//! - `crypto`: lets jsonwebtoken use ring, as the rest of dfs does
//! - `claims`: who may sign in, under which name and in which groups

mod claims;
mod crypto;
mod flows;
mod party;
mod token;

pub use claims::Claimed;
pub use flows::{Confirmed, DevicePoll};
pub use party::RelyingParty;
pub use token::{claimed_issuer, fuzz_token};
