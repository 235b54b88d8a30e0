//! The errors for what is too old for this build, and for requests that are too new for a node.

use crate::error::code::Code;
use crate::error::reason::Reason;
use crate::error::report::Error;
use crate::values::FeatureLevel;

impl Error {
    /// Returns the error that refuses data or a node from before [`FeatureLevel::OLDEST`].
    pub fn too_old(what: String) -> Error {
        let oldest = FeatureLevel::OLDEST;
        let why = format!("{what}, which is too old: this build needs dfs {oldest} or newer");
        Error::failed(why).hint("follow the upgrade guide")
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
}
