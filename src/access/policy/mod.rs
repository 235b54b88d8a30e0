//! Bucket policies in the language of AWS: a parser that rejects whatever would not be enforced, and
//! an evaluator. All of it is pure.
//!
//! - `evaluate`: [`Policy`] and its [`Effect`]
//! - `statement`, `condition`: the elements, and when they apply
//! - `draft`: edits for a copy of a bucket
//! - `session`: the policy that restricts temporary credentials
//! - `request`: what is asked
//! - `pattern`: wildcards and variables; `json`: JSON without repeated names

mod condition;
mod draft;
mod evaluate;
mod json;
mod pattern;
mod request;
mod session;
mod statement;
#[cfg(test)]
mod tests;

pub use draft::PolicyDraft;
pub use evaluate::{Allows, Effect, Policy};
pub(crate) use request::KeyMove;
pub use request::{Actions, Fact, NamedUser, Request, Resource, Values};
pub use session::SessionPolicy;
