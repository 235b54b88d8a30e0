//! Pure: a whole policy, and its verdict on a request.

use super::action::Action;
use super::json::{Json, Parsed, reject_rest};
use super::pattern::Matcher;
use super::request::{Request, Resource};
use super::statement::Statement;
use dfs_client::{Error, Result};

/// A valid bucket policy.
pub struct Policy {
    bucket: String,
    statements: Vec<Statement>,
}

/// What a policy says about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A Deny applies, or the evaluation takes too many steps.
    Deny,
    /// No statement applies, so the permission bits decide.
    Undecided,
    /// An Allow applies, and no Deny.
    Allow,
}

impl Policy {
    /// Parses the policy of the bucket with this name.
    ///
    /// # Errors
    /// `usage` if any element is malformed or not supported, or names another bucket.
    pub fn parse(text: &str, bucket: &str) -> Result<Policy> {
        let statements = parse_statements(text, bucket)
            .map_err(|why| Error::usage(format!("the policy is not valid ({why})")))?;
        let bucket = bucket.to_owned();
        Ok(Policy { bucket, statements })
    }

    /// Decides a request, in a bounded number of steps.
    pub fn evaluate(&self, request: &Request<'_>) -> Verdict {
        let name = match request.resource {
            Resource::Bucket => self.bucket.clone(),
            Resource::Object(key) | Resource::Below(key) => [&self.bucket, "/", key].concat(),
        };
        let mut matcher = Matcher::new(request.user);
        let mut verdict = Verdict::Undecided;
        for statement in &self.statements {
            if verdict == Verdict::Allow && !statement.is_deny {
                continue;
            }
            let applies = statement.applies(request, &name, &mut matcher);
            if matcher.is_exhausted() || applies && statement.is_deny {
                return Verdict::Deny;
            } else if applies {
                verdict = Verdict::Allow;
            }
        }
        verdict
    }

    /// Returns whether an Allow is for everyone, and not limited to given users or small networks.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }

    /// Returns whether a verdict on this action can depend on the object's tags.
    pub fn tests_existing_tags(&self, action: Action) -> bool {
        self.statements
            .iter()
            .any(|it| it.tests_existing_tags(action))
    }

    /// Returns whether an Allow grants this action without a signature, on any resource.
    pub fn may_allow_anonymous(&self, action: Action) -> bool {
        self.statements
            .iter()
            .any(|it| !it.is_deny && it.concerns(None, action))
    }

    pub(crate) fn drop_allows(&mut self) {
        self.statements.retain(|it| it.is_deny);
    }

    pub(crate) fn drop_public_allows(&mut self) {
        self.statements.retain(|it| !it.is_public());
    }
}

fn parse_statements(text: &str, bucket: &str) -> Parsed<Vec<Statement>> {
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
