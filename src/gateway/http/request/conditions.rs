//! Parses `If-Match` and `If-None-Match` (RFC 9110, section 13). A read compares them with what it
//! has read. A change passes them to the shard, which decides at the commit.

use crate::problem::{Problem, Reply};
use crate::request::headers;
use axum::extract::FromRequestParts;
use dfs_client::types::{DfsPath, ETag, Precondition};
use dfs_client::{Code, Error, Overwrite, Reason};
use dfs_gateway_server::{EntityTag, Gateway};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use utoipa::IntoParams;

/// The conditions of a request on a file.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct Conditions {
    /// Fails with 412 unless the file has this ETag.
    #[param(rename = "If-Match", value_type = String, required = false)]
    if_match: Option<String>,
    /// For a read: 304 if the file has this ETag. For a write: `*` fails with 412 if it exists.
    #[param(rename = "If-None-Match", value_type = String, required = false)]
    if_none_match: Option<String>,
}

impl FromRequestParts<Gateway> for Conditions {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Gateway) -> Reply<Conditions> {
        Ok(Conditions {
            if_match: headers::text(&parts.headers, "If-Match")?,
            if_none_match: headers::text(&parts.headers, "If-None-Match")?,
        })
    }
}

/// Rejects the conditions of a change that cannot evaluate them.
pub(crate) struct NoConditions;

impl FromRequestParts<Gateway> for NoConditions {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Gateway) -> Reply<NoConditions> {
        headers::reject(
            &parts.headers,
            &["If-Match", "If-None-Match", "If-Unmodified-Since"],
        )?;
        Ok(NoConditions)
    }
}

/// Rejects all headers of a change to files. They would have no effect on a user, a key or a node.
pub(crate) struct NoChangeHeaders;

impl FromRequestParts<Gateway> for NoChangeHeaders {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, gateway: &Gateway) -> Reply<NoChangeHeaders> {
        NoConditions::from_request_parts(parts, gateway).await?;
        headers::reject(&parts.headers, &["Idempotency-Key", "Lock-Token"])?;
        Ok(NoChangeHeaders)
    }
}

impl Conditions {
    /// Returns whether a read of this version gets 304, or fails with 412.
    pub(crate) fn is_not_modified(&self, path: &DfsPath, current: ETag) -> Reply<bool> {
        let text = current.to_string();
        let differs = |list: &str| list != "*" && !strong_tags(list).any(|tag| tag == text);
        let is_known = |list: &str| list == "*" || weak_tags(list).any(|tag| tag == text);
        if (self.if_match.as_deref()).is_some_and(differs) {
            return Err(Reason::VersionMismatch { current }.at(path).into());
        }
        Ok((self.if_none_match.as_deref()).is_some_and(is_known))
    }

    /// Returns the condition of a write. Without one, the name must be free.
    pub(crate) fn for_write(&self, path: &DfsPath) -> Reply<Overwrite> {
        match (self.if_match.as_deref(), self.if_none_match.as_deref()) {
            (None, None | Some("*")) => Ok(Overwrite::IfAbsent),
            (Some("*"), None) => Err(precondition_required(Reason::PreconditionRequired.at(path))),
            (Some(list), None) => Ok(Overwrite::IfMatch(only_etag(list, path)?)),
            _ => Err(unsupported(path, "either If-Match or `If-None-Match: *`")),
        }
    }

    /// Converts the error of a write under [`Conditions::for_write`].
    pub(crate) fn write_problem(&self, error: Error) -> Problem {
        let is_unconditional = self.if_match.is_none() && self.if_none_match.is_none();
        match error.reason {
            Some(Reason::FileExists { .. } | Reason::NameTaken) if is_unconditional => {
                precondition_required(error)
            }
            Some(Reason::FileExists { .. } | Reason::NameTaken) => {
                let mut problem = Problem::from(error);
                problem.status = StatusCode::PRECONDITION_FAILED;
                problem
            }
            _ => error.into(),
        }
    }

    /// Returns the condition of a removal.
    pub(crate) fn for_removal(&self, path: &DfsPath) -> Reply<Precondition> {
        match (self.if_match.as_deref(), &self.if_none_match) {
            (None | Some("*"), None) => Ok(Precondition::Any),
            (Some(list), None) => Ok(Precondition::Matches(only_etag(list, path)?)),
            (_, Some(_)) => Err(unsupported(path, "If-Match, but no If-None-Match")),
        }
    }
}

/// Returns the tags of a list that count in a strong comparison.
pub(crate) fn strong_tags(list: &str) -> impl Iterator<Item = &str> {
    EntityTag::parse_list(list).filter_map(EntityTag::strong)
}

/// Returns the tags of a list that count in a weak comparison.
pub(crate) fn weak_tags(list: &str) -> impl Iterator<Item = &str> {
    EntityTag::parse_list(list).filter_map(EntityTag::weak)
}

/// Returns the value of an `ETag` header.
pub(crate) fn quoted(tag: impl std::fmt::Display) -> HeaderValue {
    HeaderValue::try_from(format!("\"{tag}\"")).expect("a tag has only letters, digits and `-`")
}

/// Returns the one version that the `If-Match` of a change names.
fn only_etag(list: &str, path: &DfsPath) -> Reply<ETag> {
    match Vec::from_iter(strong_tags(list).filter_map(ETag::parse))[..] {
        [only] => Ok(only),
        [] => {
            let why = "If-Match names no version (not a strong ETag of the form VERSION-ID)";
            let error = Error::new(Code::Conflict, why).at(path);
            let error = error.hint("send the ETag of the version that you have read");
            Err(Problem::new(StatusCode::PRECONDITION_FAILED, error))
        }
        _ => Err(unsupported(path, "only one ETag in If-Match")),
    }
}

fn precondition_required(mut error: Error) -> Problem {
    error.hint = Some("to replace a file, send the ETag that you have read as If-Match".into());
    Problem::new(StatusCode::PRECONDITION_REQUIRED, error)
}

fn unsupported(path: &DfsPath, supported: &str) -> Problem {
    let error = Error::usage("this change does not support such a condition").at(path);
    error.hint(format!("it takes {supported}")).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn conditions(if_match: Option<&str>, if_none_match: Option<&str>) -> Conditions {
        Conditions {
            if_match: if_match.map(String::from),
            if_none_match: if_none_match.map(String::from),
        }
    }

    fn status<T>(reply: Reply<T>) -> Result<T, u16> {
        reply.map_err(|problem| problem.status.as_u16())
    }

    #[test]
    fn a_read_compares_if_match_strongly_and_if_none_match_weakly() {
        let current = ETag::parse("2-7").unwrap();
        for (if_match, if_none_match, expected) in [
            (None, None, Ok(false)),
            (Some("\"1-7\", \"2-7\""), None, Ok(false)),
            (Some("W/\"2-7\""), None, Err(412)),
            (Some("\"1-7\""), Some("\"2-7\""), Err(412)),
            (Some("*"), Some("W/\"2-7\""), Ok(true)),
            (None, Some("*"), Ok(true)),
            (None, Some("\"1-7\""), Ok(false)),
        ] {
            let conditions = conditions(if_match, if_none_match);
            let result = conditions.is_not_modified(&DfsPath::root(), current);
            assert_eq!(status(result), expected, "{if_match:?} {if_none_match:?}");
        }
    }

    #[test]
    fn a_write_replaces_only_the_one_version_that_it_names() {
        let named = Ok(Overwrite::IfMatch(ETag::parse("2-7").unwrap()));
        for (if_match, if_none_match, expected) in [
            (None, None, Ok(Overwrite::IfAbsent)),
            (None, Some("*"), Ok(Overwrite::IfAbsent)),
            (Some("\"2-7\""), None, named),
            (Some("2-7"), None, named),
            (Some("*"), None, Err(428)),
            (Some(""), None, Err(412)),
            (Some("W/\"2-7\""), None, Err(412)),
            (Some("\"1-7\", \"2-7\""), None, Err(400)),
            (Some("\"2-7\""), Some("*"), Err(400)),
            (None, Some("\"2-7\""), Err(400)),
        ] {
            let result = conditions(if_match, if_none_match).for_write(&DfsPath::root());
            assert_eq!(status(result), expected, "{if_match:?} {if_none_match:?}");
        }
    }

    proptest! {
        #[test]
        fn no_malformed_if_match_makes_a_removal_unconditional(list in "[W/\"*, 12-]{0,12}") {
            let result = conditions(Some(&list), None).for_removal(&DfsPath::root());
            prop_assert_eq!(status(result) == Ok(Precondition::Any), list == "*");
        }
    }
}
