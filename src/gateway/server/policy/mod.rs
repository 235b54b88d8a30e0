//! Bucket policies in the language of AWS: a parser that rejects whatever would not be enforced, and
//! one evaluator for both gateways. All of it is pure.
//!
//! - `evaluate`: [`Policy`] and its [`Verdict`]
//! - `statement`, `condition`: the elements, and when they apply
//! - `request`, `action`: what is asked
//! - `pattern`: wildcards and variables; `json`: JSON without repeated names

mod action;
mod condition;
mod evaluate;
mod json;
mod pattern;
mod request;
mod statement;
#[cfg(test)]
mod tests;

pub use action::Action;
pub use evaluate::{Policy, Verdict};
pub use request::{Fact, Facts, Request, Resource, User};
