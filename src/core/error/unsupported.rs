//! The errors for what is too old for this build, and for requests that are too new for a node.

use crate::error::code::Code;
use crate::error::reason::Reason;
use crate::error::report::Error;
use crate::values::FeatureLevel;

/// How the messages start that nodes before 0.23 send instead of [`Reason::UnknownRequest`].
const UNKNOWN_REQUEST_MESSAGES: [&str; 2] = [
    "cannot decode the request (malformed",
    "a directory keeps no S3 metadata",
];

impl Error {
    /// Returns the error that refuses data or a node from before [`FeatureLevel::OLDEST`].
    pub fn too_old(what: String) -> Error {
        let oldest = FeatureLevel::OLDEST;
        let why = format!("{what}, which is too old: upgrade through dfs {oldest}");
        Error::failed(why).hint(format!(
            "run {oldest} on all nodes until `dfs status` has been green for a minute"
        ))
    }

    /// Converts the failure to decode a request into the `usage` error for its sender. Unless the
    /// request has exceeded a limit, the reason is [`Reason::UnknownRequest`].
    pub fn undecodable_request(cause: Error) -> Error {
        Error {
            reason: (cause.code != Code::Usage).then_some(Reason::UnknownRequest),
            hint: cause.hint,
            ..Error::usage(format!("cannot decode the request ({})", cause.message))
        }
    }

    /// Returns whether a node of any level has rejected a request as too new, without executing it.
    pub fn is_unknown_request(&self) -> bool {
        let starts_with = |start: &str| self.message.starts_with(start);
        self.is(Reason::UnknownRequest)
            || (self.code == Code::Usage && UNKNOWN_REQUEST_MESSAGES.into_iter().any(starts_with))
    }
}
