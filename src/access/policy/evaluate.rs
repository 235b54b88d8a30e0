//! Pure: a whole policy, and its verdict on a request.

use super::json::{Json, Parsed, reject_rest};
use super::pattern::Matcher;
use super::request::{KeyMove, Request, Resource};
use super::statement::Statement;
use dfs_core::error::{Error, Result};
use dfs_core::types::PolicyAction;
use std::collections::BTreeSet;

/// The addresses that a policy may name and still be private: four networks of /8.
const PRIVATE_ADDRESSES_MAX: u64 = 4 << 24;

/// A valid policy of a bucket or a session.
pub struct Policy {
    /// Empty for that of a session.
    bucket: String,
    statements: Vec<Statement>,
    tests_existing_tags: bool,
}

/// What a policy says about a request, from the worst to the best. Statements are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The evaluation takes too many steps, which denies the request.
    TooCostly,
    /// This Deny applies.
    Deny(u16),
    /// No statement applies.
    Undecided,
    /// This Allow applies, and no Deny.
    Allow(u16),
}

/// The Allow statements that an evaluation considers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allows {
    None,
    /// See [`Policy::is_public`].
    NotPublic,
    All,
}

impl Policy {
    /// Parses the policy of the bucket with this name.
    ///
    /// # Errors
    /// `usage` if any element is malformed or not supported, or names another bucket.
    pub fn parse(text: &str, bucket: &str) -> Result<Policy> {
        let mut statements = parse_statements(text, Some(bucket))
            .map_err(|why| Error::usage(format!("the policy is not valid ({why})")))?;
        note_many_networks(&mut statements);
        Ok(Policy {
            bucket: bucket.to_owned(),
            tests_existing_tags: statements.iter().any(Statement::tests_existing_tags),
            statements,
        })
    }

    /// Parses a policy without principals, for any buckets.
    pub(super) fn parse_for_session(text: &str) -> Result<Policy> {
        let invalid = |why: &str| Error::usage(format!("the session policy is not valid ({why})"));
        let statements = parse_statements(text, None).map_err(|why| invalid(&why))?;
        if statements.iter().any(Statement::tests_existing_tags) {
            return Err(invalid(
                "only a bucket policy can test the tags of an object",
            ));
        }
        Ok(Policy {
            bucket: String::new(),
            tests_existing_tags: false,
            statements,
        })
    }

    /// Returns the policy that replaces a stored one which cannot be parsed.
    pub(crate) fn deny_all(bucket: &str) -> Policy {
        let text = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}}"#;
        Policy::parse(text, bucket).expect("it is valid for every bucket")
    }

    /// Evaluates a request in a bounded number of steps, which it adds to `steps`.
    pub fn evaluate(&self, request: &Request<'_>, allows: Allows, steps: &mut u64) -> Effect {
        self.evaluate_in(None, request, allows, steps)
    }

    /// Like [`Policy::evaluate`], for the bucket with this name; `None`: the policy's own.
    pub(crate) fn evaluate_in(
        &self,
        bucket: Option<&str>,
        request: &Request<'_>,
        allows: Allows,
        steps: &mut u64,
    ) -> Effect {
        let bucket = bucket.unwrap_or(&self.bucket);
        let mut matcher = Matcher::new(request.user);
        matcher.charge(self.statements.len());
        let effect = self.find_effect(bucket, request, allows, &mut matcher);
        *steps += matcher.steps();
        if matcher.is_exhausted() {
            Effect::TooCostly
        } else {
            effect
        }
    }

    fn find_effect(
        &self,
        bucket: &str,
        request: &Request<'_>,
        allows: Allows,
        matcher: &mut Matcher<'_>,
    ) -> Effect {
        let name = match request.resource {
            Resource::Bucket => bucket,
            Resource::Object(key) | Resource::EveryKeyBelow(key) | Resource::AnyKeyBelow(key) => {
                &[bucket, "/", key].concat()
            }
        };
        let numbered = || self.statements.iter().zip(1..=u16::MAX);
        let mut not_denied = request.actions.0;
        for (deny, number) in numbered().filter(|(it, _)| it.is_deny) {
            if deny.actions & not_denied != 0 && deny.applies(request, name, matcher) {
                not_denied &= !deny.actions;
                if not_denied == 0 {
                    return Effect::Deny(number);
                }
            }
        }
        if allows == Allows::None {
            return Effect::Undecided;
        }
        numbered()
            .filter(|(it, _)| !it.is_deny && it.actions & not_denied != 0)
            .filter(|(it, _)| allows == Allows::All || !it.is_public())
            .find(|(it, _)| it.applies(request, name, matcher))
            .map_or(Effect::Undecided, |(_, number)| Effect::Allow(number))
    }

    /// Returns the bits of the actions that an Allow may grant to someone only after a move.
    pub(crate) fn granted_by(&self, keys: KeyMove<'_>, steps: &mut u64) -> u128 {
        self.starts_applying(|it| !it.is_deny, keys, steps)
    }

    /// Returns the bits of the actions that a Deny may forbid to someone only before a move.
    pub(crate) fn lifted_by(&self, keys: KeyMove<'_>, steps: &mut u64) -> u128 {
        self.starts_applying(|it| it.is_deny, keys.reversed(), steps)
    }

    /// Returns whether a Deny may apply in the directory with this key, which is empty for the bucket.
    pub fn may_deny_in(&self, key: &str, steps: &mut u64) -> bool {
        if key.is_empty() {
            return self.statements.iter().any(|it| it.is_deny);
        }
        let leaving = KeyMove {
            from: Some(&format!("{key}/")),
            to: None,
            is_dir: true,
        };
        self.lifted_by(leaving, steps) != 0
    }

    /// Returns whether a request without a signature can read an object under some condition.
    pub fn may_publish(&self, key: &str, steps: &mut u64) -> bool {
        let arriving = KeyMove {
            from: None,
            to: Some(key),
            is_dir: false,
        };
        let granted = self.starts_applying(|it| !it.is_deny && it.concerns(None), arriving, steps);
        granted & PolicyAction::GetObject.bit() != 0
    }

    fn starts_applying(
        &self,
        counts: fn(&Statement) -> bool,
        keys: KeyMove<'_>,
        steps: &mut u64,
    ) -> u128 {
        let name_of = |key| [&self.bucket, "/", key].concat();
        let from = keys.from.map(name_of);
        let to = keys.to.map(name_of);
        let names = KeyMove {
            from: from.as_deref(),
            to: to.as_deref(),
            ..keys
        };
        let mut matcher = Matcher::new(None);
        let mut bits = 0;
        for statement in self.statements.iter().filter(|it| counts(it)) {
            bits |= statement.starts_applying(keys, names, &mut matcher);
            if !matcher.charge(1) {
                bits = u128::MAX;
                break;
            }
        }
        *steps += matcher.steps();
        bits
    }

    /// Returns the `Sid` of the statement with this number.
    pub fn sid(&self, number: u16) -> Option<&str> {
        let index = usize::from(number).checked_sub(1)?;
        self.statements.get(index)?.sid.as_deref()
    }

    /// Returns whether an Allow is for everyone, and not limited to given users or small networks.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }

    /// Returns whether any statement is an Allow.
    pub(crate) fn has_allow(&self) -> bool {
        self.statements.iter().any(|it| !it.is_deny)
    }

    /// Returns whether an effect can depend on the object's tags.
    pub fn tests_existing_tags(&self) -> bool {
        self.tests_existing_tags
    }
}

/// Otherwise a list of small networks could cover all addresses, and evade a block of public access.
fn note_many_networks(statements: &mut [Statement]) {
    let conditions = Vec::from_iter(statements.iter_mut().flat_map(|it| &mut it.conditions));
    let networks = BTreeSet::from_iter(conditions.iter().flat_map(|it| it.networks()).copied());
    let addresses: u64 = networks.iter().filter_map(|it| it.size()).sum();
    for condition in conditions {
        condition.is_among_many = addresses > PRIVATE_ADDRESSES_MAX;
    }
}

fn parse_statements(text: &str, bucket: Option<&str>) -> Parsed<Vec<Statement>> {
    let json: Json = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut fields = json.fields("it")?;
    fields.remove("Id").map(|it| it.text("Id")).transpose()?;
    let version = fields
        .remove("Version")
        .map(|it| it.text("Version"))
        .transpose()?;
    if !matches!(version.as_deref(), None | Some("2012-10-17" | "2008-10-17")) {
        return Err("Version must be 2012-10-17".into());
    }
    let statements = fields.remove("Statement").ok_or("it has no Statement")?;
    reject_rest(&fields)?;
    let parse = |(json, number): (Json, usize)| {
        Statement::parse(json, bucket).map_err(|why| format!("statement {number}: {why}"))
    };
    statements
        .list("Statement")?
        .into_iter()
        .zip(1..)
        .map(parse)
        .collect()
}
