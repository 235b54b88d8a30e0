//! Decides which requests reach an operation. s3s alone is too lenient: it ignores query names and
//! headers that it does not know, so an unknown operation on a key would run as PutObject or
//! DeleteObject.
//!
//! - `exchange`: the request's id, its share of memory, and what went wrong with its body.
//! - `received`, `chunks`: the body as it arrives, before s3s reads it.
//! - `xml`: the checks of an XML body that s3s lacks.
//! - `query`, `signature`: the query string, and what a signature must cover.
//! - `rewrite`: query names that stand for headers, and dates that s3s cannot parse.
//! - `region`: signatures for the regions that s3s rejects.
//! - `version_2`: the names that this version does not sign, and the dates that s3s rejects.
//! - `form`: turns the upload of an HTML form into a PutObject.
//! - `operations`, `headers`: what is implemented.
//! - `anonymous`: requests without a signature.
//! - `facts`: what a bucket policy can test.
//! - `hooks`: the calls that s3s makes for the secret, the bucket in the host name, and access.
//! - `fuzz`: the fuzz target for all of these.

mod anonymous;
mod chunks;
mod exchange;
mod facts;
mod form;
mod fuzz;
mod headers;
mod hooks;
mod operations;
mod query;
mod received;
mod region;
mod rewrite;
mod signature;
mod version_2;
mod xml;

pub(crate) use anonymous::conceal;
pub(crate) use exchange::Exchange;
pub(crate) use form::Form;
pub use fuzz::fuzz_request;
pub(crate) use hooks::{Access, Domains};
pub(crate) use operations::XML_BYTES_MAX;
pub(crate) use received::{admit, is_form};
pub(crate) use region::RegionalSignature;
pub(crate) use rewrite::{SecondPass, Verified};
pub(crate) use signature::{claimed_key, has_version_2_header, is_version_2, take_session_token};
pub(crate) use version_2::replace_version_2_date;
pub(crate) use xml::{bucket_tags, require_known_elements};
