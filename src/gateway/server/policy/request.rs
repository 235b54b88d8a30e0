//! Pure: what a policy is asked.

use super::action::Action;
use dfs_client::types::Uid;
use http::HeaderMap;
use std::net::IpAddr;

/// One action on one resource.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// `None`: the request has no signature.
    pub user: Option<User<'a>>,
    /// What the user does.
    pub action: Action,
    /// To what.
    pub resource: Resource<'a>,
    /// The address of the connection's other end.
    pub address: IpAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// Seconds since 1970.
    pub now_seconds: i64,
    /// The other values that conditions test.
    pub facts: Facts<'a>,
}

/// The user of an access key.
#[derive(Clone, Copy)]
pub struct User<'a> {
    /// `aws:username`.
    pub name: &'a str,
    /// `aws:userid`.
    pub uid: Uid,
}

/// A part of the policy's bucket.
#[derive(Clone, Copy, Debug)]
pub enum Resource<'a> {
    /// The bucket itself.
    Bucket,
    /// The object with this key.
    Object(&'a str),
    /// All possible keys with this prefix. A Deny for any of them applies, and no Allow does.
    Below(&'a str),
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

/// The values of the condition keys that depend on the operation.
#[derive(Clone, Copy, Default)]
pub struct Facts<'a> {
    /// For `aws:Referer` and `aws:UserAgent`.
    pub headers: Fact<&'a HeaderMap>,
    /// For the `s3:x-amz-*` keys that describe a new object.
    pub object_headers: Fact<&'a HeaderMap>,
    /// `s3:x-amz-copy-source`, as the decoded `BUCKET/KEY`.
    pub copy_source: Option<&'a str>,
    /// `s3:prefix`.
    pub prefix: Option<&'a str>,
    /// `s3:delimiter`.
    pub delimiter: Option<&'a str>,
    /// `s3:max-keys`.
    pub max_keys: Option<&'a str>,
    /// The tags that the request sets, in the form `a=1&b=2`.
    pub request_tags: Fact<&'a [u8]>,
    /// The tags that the object has, in the same form.
    pub existing_tags: Fact<&'a [u8]>,
}
