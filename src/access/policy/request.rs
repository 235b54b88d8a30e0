//! Pure: what a policy is asked.

use crate::facts::Facts;
use dfs_core::types::{PolicyAction, RetentionMode, Timestamp, Uid};

/// Asks whether any of some actions may be taken on one resource.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// `None`: the request has no signature.
    pub user: Option<NamedUser<'a>>,
    pub actions: Actions,
    pub resource: Resource<'a>,
    /// Seconds since 1970.
    pub now_seconds: i64,
    pub facts: &'a Facts,
    pub values: Values<'a>,
}

/// A user, as statements name one.
#[derive(Clone, Copy)]
pub struct NamedUser<'a> {
    /// `aws:username`.
    pub name: &'a str,
    /// `aws:userid`.
    pub uid: Uid,
}

/// A set of actions that is not empty.
#[derive(Clone, Copy)]
pub struct Actions(pub(super) u128);

impl Actions {
    /// All actions on objects.
    pub const ON_OBJECTS: Actions = Actions(PolicyAction::OBJECT_BITS);
}

impl From<PolicyAction> for Actions {
    fn from(action: PolicyAction) -> Actions {
        Actions(action.bit())
    }
}

/// A part of the policy's bucket.
#[derive(Clone, Copy, Debug)]
pub enum Resource<'a> {
    /// The bucket itself.
    Bucket,
    /// The object with this key.
    Object(&'a str),
    /// A Deny applies if it covers any possible key with this prefix, and an Allow if it covers all.
    EveryKeyBelow(&'a str),
    /// A Deny applies if it covers all possible keys with this prefix, and an Allow if it covers any.
    AnyKeyBelow(&'a str),
}

/// The keys of an entry before and after a move. `None`: it is outside the bucket.
#[derive(Clone, Copy)]
pub(crate) struct KeyMove<'a> {
    pub from: Option<&'a str>,
    pub to: Option<&'a str>,
    /// The keys end in `/`, and stand for all that start with them.
    pub is_dir: bool,
}

impl KeyMove<'_> {
    pub fn reversed(self) -> Self {
        KeyMove {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

/// A value of a request that may not be at hand.
#[derive(Clone, Copy, Default)]
pub enum Fact<T> {
    /// The request has none.
    #[default]
    Absent,
    /// The value.
    Known(T),
    /// A condition on it holds for a Deny, and not for an Allow.
    Unknown,
    /// Another step of the operation checks it: a condition holds for an Allow, and not for a Deny.
    CheckedElsewhere,
}

/// The condition keys that a shard takes from the operation and from its own records. So they have the
/// same values through every interface.
#[derive(Clone, Copy, Default)]
pub struct Values<'a> {
    /// `s3:prefix`.
    pub prefix: Option<&'a str>,
    /// `s3:delimiter`.
    pub delimiter: Option<&'a str>,
    /// The tags that the request sets, in the form `a=1&b=2`.
    pub request_tags: Fact<&'a [u8]>,
    /// The tags that the object has, in the same form.
    pub existing_tags: Fact<&'a [u8]>,
    /// The mode and the end of the retention that the request sets.
    pub retention: Fact<(RetentionMode, Timestamp)>,
    /// The legal hold that the request sets or releases.
    pub legal_hold: Fact<bool>,
    /// Another step of the operation checks the headers that describe the new object, unless this one has them.
    pub skips_object_headers: bool,
    /// Asks about the best request that a stranger can make: with any headers and parameters, with or
    /// without TLS, and from outside all small networks. If in doubt, that request is allowed.
    pub is_any_request: bool,
}

impl Values<'_> {
    /// For a step of an upload that does not describe the new object.
    pub const CHECKED_ELSEWHERE: Values<'static> = Values {
        prefix: None,
        delimiter: None,
        request_tags: Fact::CheckedElsewhere,
        existing_tags: Fact::Absent,
        retention: Fact::CheckedElsewhere,
        legal_hold: Fact::CheckedElsewhere,
        skips_object_headers: true,
        is_any_request: false,
    };
}
