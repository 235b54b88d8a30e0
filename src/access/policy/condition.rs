//! Pure: one operator of a statement's `Condition`, applied to one key.

use super::json::Parsed;
use super::pattern::{Matcher, Pattern};
use super::request::{Fact, Request};
use crate::facts::HeaderFact;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::IpAddr;

/// Collecting the values of one key.
const CONDITION_STEPS: usize = 8;
const DAY_SECONDS: i64 = 86_400;

pub(super) struct Condition {
    key: Key,
    test: Test,
    /// The operator has `Not` in its name.
    is_negated: bool,
    /// All values of the key must pass, instead of one.
    needs_all: bool,
    /// The result for a request without the key.
    if_absent: bool,
    /// Its networks count as the public, because the policy names too many addresses in all.
    pub(super) is_among_many: bool,
}

enum Key {
    Header(HeaderFact),
    LockMode,
    LegalHold,
    RetainUntil,
    RetentionDays,
    Prefix,
    Delimiter,
    SourceIp,
    SecureTransport,
    Time,
    UserName,
    UserId,
    RequestTag(String),
    RequestTagKeys,
    ExistingTag(String),
}

/// A value passes if it agrees with any of the policy's values.
enum Test {
    Text(Vec<Pattern>),
    LowerCase(Vec<String>),
    Compare(fn(Ordering) -> bool, Vec<i64>),
    Address(Vec<Network>),
    /// For `Null`: the result for any value.
    Constant(bool),
}

impl Condition {
    pub(super) fn parse(operator: &str, key_name: &str, values: &[String]) -> Parsed<Condition> {
        let unsupported = || format!("the operator {operator:?} is not supported for {key_name}");
        let key = Key::parse(key_name)?;
        let (quantifier, name) = operator.split_once(':').unwrap_or(("", operator));
        let base = name.strip_suffix("IfExists").unwrap_or(name);
        let is_negated = base.contains("Not");
        let needs_all = match quantifier {
            "" => is_negated,
            "ForAllValues" => true,
            "ForAnyValue" => false,
            _ => return Err(unsupported()),
        };
        let mut if_absent = needs_all || base != name;
        let test = if operator == "Null" {
            let wanted = each(values, "true or false", parse_bool)?;
            if_absent = wanted.contains(&true);
            Test::Constant(wanted.contains(&false))
        } else {
            Test::parse(base, &key, values)?.ok_or_else(unsupported)?
        };
        Ok(Condition {
            key,
            test,
            is_negated,
            needs_all,
            if_absent,
            is_among_many: false,
        })
    }

    /// `is_deny` is the effect of its statement.
    pub(super) fn holds(
        &self,
        request: &Request<'_>,
        is_deny: bool,
        matcher: &mut Matcher<'_>,
    ) -> bool {
        if request.values.is_any_request
            && let Some(holds) = self.holds_for_stranger(request, is_deny, matcher)
        {
            return holds;
        }
        // The most common condition needs no text.
        if let Test::Address(networks) = &self.test {
            matcher.charge(networks.len());
            let passes =
                |address| networks.iter().any(|it| it.contains(address)) != self.is_negated;
            return request.facts.address.map_or(is_deny, passes);
        }
        matcher.charge(CONDITION_STEPS);
        let values = match self.key.values(request, matcher) {
            Fact::Known(values) if !values.is_empty() => values,
            Fact::Known(_) | Fact::Absent => return self.if_absent,
            Fact::Unknown => return is_deny,
            Fact::CheckedElsewhere => return !is_deny,
        };
        let passes = |value: &Cow<'_, str>| self.test.passes(value, matcher) != self.is_negated;
        if self.needs_all {
            values.iter().all(passes)
        } else {
            values.iter().any(passes)
        }
    }

    /// Returns false only if it treats the listings at and below two directories alike.
    pub(super) fn may_tell_apart(&self, one: &str, other: &str, matcher: &mut Matcher<'_>) -> bool {
        match (&self.key, &self.test) {
            (Key::Prefix, Test::Text(patterns)) => {
                matcher.may_start_matching(patterns, one, other, true)
                    || matcher.may_start_matching(patterns, other, one, true)
            }
            (key, _) => matches!(key, Key::Prefix),
        }
    }

    /// Returns the result that suits a stranger best; `None`: the key is not the sender's choice.
    fn holds_for_stranger(
        &self,
        request: &Request<'_>,
        is_deny: bool,
        matcher: &mut Matcher<'_>,
    ) -> Option<bool> {
        matcher.charge(CONDITION_STEPS);
        match (&self.key, &self.test) {
            (_, Test::Address(networks)) if self.are_small(networks) => {
                matcher.charge(networks.len());
                Some(self.is_negated)
            }
            // A listing shows keys of a directory if either prefix starts with the other.
            (Key::Prefix, Test::Text(patterns))
                if !(is_deny || self.is_negated || self.if_absent) =>
            {
                let dir = request.values.prefix?;
                Some(patterns.iter().any(|pattern| {
                    let mut shorter = dir.char_indices().map(|(at, _)| &dir[..at]);
                    matcher.matches_some(pattern, dir)
                        || shorter.any(|it| matcher.matches(pattern, it))
                }))
            }
            (
                Key::Header(_)
                | Key::SourceIp
                | Key::SecureTransport
                | Key::Prefix
                | Key::Delimiter,
                _,
            ) => Some(!is_deny),
            _ => None,
        }
    }

    pub(super) fn tests_existing_tags(&self) -> bool {
        matches!(self.key, Key::ExistingTag(_))
    }

    pub(super) fn networks(&self) -> &[Network] {
        match &self.test {
            Test::Address(networks) => networks,
            _ => &[],
        }
    }

    fn are_small(&self, networks: &[Network]) -> bool {
        !self.is_among_many && networks.iter().all(|it| it.size().is_some())
    }

    /// Returns whether only given users or small networks meet the condition.
    pub(super) fn excludes_public(&self) -> bool {
        match (&self.key, &self.test) {
            _ if self.is_negated || self.if_absent => false,
            (_, Test::Address(networks)) => self.are_small(networks),
            (Key::UserName | Key::UserId, Test::Text(names)) => names.iter().all(Pattern::is_fixed),
            _ => false,
        }
    }
}

impl Key {
    fn parse(text: &str) -> Parsed<Key> {
        let unsupported = || format!("the condition key {text:?} is not supported");
        let (name, tag) = text
            .split_once('/')
            .map_or((text, None), |(name, tag)| (name, Some(tag)));
        Ok(match (name.to_ascii_lowercase().as_str(), tag) {
            ("s3:requestobjecttag", Some(tag)) => Key::RequestTag(tag.to_owned()),
            ("s3:existingobjecttag", Some(tag)) => Key::ExistingTag(tag.to_owned()),
            (_, Some(_)) => return Err(unsupported()),
            ("aws:referer", _) => Key::Header(HeaderFact::Referer),
            ("aws:useragent", _) => Key::Header(HeaderFact::UserAgent),
            ("aws:sourceip", _) => Key::SourceIp,
            ("aws:securetransport", _) => Key::SecureTransport,
            ("aws:currenttime" | "aws:epochtime", _) => Key::Time,
            ("aws:username", _) => Key::UserName,
            ("aws:userid", _) => Key::UserId,
            ("s3:object-lock-mode", _) => Key::LockMode,
            ("s3:object-lock-legal-hold", _) => Key::LegalHold,
            ("s3:object-lock-retain-until-date", _) => Key::RetainUntil,
            ("s3:object-lock-remaining-retention-days", _) => Key::RetentionDays,
            ("s3:prefix", _) => Key::Prefix,
            ("s3:delimiter", _) => Key::Delimiter,
            ("s3:max-keys", _) => Key::Header(HeaderFact::MaxKeys),
            ("s3:x-amz-copy-source", _) => Key::Header(HeaderFact::CopySource),
            ("s3:requestobjecttagkeys", _) => Key::RequestTagKeys,
            ("s3:x-amz-acl", _) => Key::Header(HeaderFact::Acl),
            ("s3:x-amz-metadata-directive", _) => Key::Header(HeaderFact::MetadataDirective),
            ("s3:x-amz-server-side-encryption", _) => Key::Header(HeaderFact::Encryption),
            ("s3:x-amz-storage-class", _) => Key::Header(HeaderFact::StorageClass),
            _ => return Err(unsupported()),
        })
    }

    fn values<'a>(
        &self,
        request: &Request<'a>,
        matcher: &mut Matcher<'_>,
    ) -> Fact<Vec<Cow<'a, str>>> {
        let Request {
            facts,
            values,
            user,
            now_seconds,
            ..
        } = *request;
        let known = |value: Option<&'a str>| Fact::Known(Vec::from_iter(value.map(Cow::from)));
        let text = |value: &dyn ToString| vec![Cow::from(value.to_string())];
        match self {
            Key::Header(name)
                if name.describes_object()
                    && values.skips_object_headers
                    && !facts.headers.contains_key(name) =>
            {
                Fact::CheckedElsewhere
            }
            Key::Header(name) => match facts.headers.get(name) {
                Some(None) => Fact::Unknown,
                value => known(value.and_then(Option::as_deref)),
            },
            Key::RequestTag(name) => {
                expand(values.request_tags, |all| tag(all, Some(name), matcher))
            }
            Key::RequestTagKeys => expand(values.request_tags, |all| tag(all, None, matcher)),
            Key::ExistingTag(name) => {
                expand(values.existing_tags, |all| tag(all, Some(name), matcher))
            }
            Key::LockMode => expand(values.retention, |(mode, _)| {
                text(&mode.name().to_ascii_uppercase())
            }),
            Key::LegalHold => expand(values.legal_hold, |is_on| {
                text(if is_on { &"ON" } else { &"OFF" })
            }),
            Key::RetainUntil => expand(values.retention, |(_, until)| text(&until.seconds())),
            Key::RetentionDays => expand(values.retention, |(_, until)| {
                // A day that has started counts.
                let seconds = until.seconds().saturating_sub(now_seconds);
                text(&(seconds.saturating_add(DAY_SECONDS - 1) / DAY_SECONDS))
            }),
            Key::Prefix => known(values.prefix),
            Key::Delimiter => known(values.delimiter),
            Key::SourceIp => facts
                .address
                .map_or(Fact::Unknown, |it| Fact::Known(text(&it.to_canonical()))),
            Key::SecureTransport => known(Some(if facts.is_plaintext { "false" } else { "true" })),
            Key::Time => Fact::Known(text(&now_seconds)),
            Key::UserName => known(user.map(|user| user.name).filter(|name| !name.is_empty())),
            Key::UserId => user.map_or(Fact::Absent, |user| Fact::Known(text(&user.uid.0))),
        }
    }
}

fn expand<T, U>(fact: Fact<T>, values: impl FnOnce(T) -> U) -> Fact<U> {
    match fact {
        Fact::Known(known) => Fact::Known(values(known)),
        Fact::Absent => Fact::Absent,
        Fact::Unknown => Fact::Unknown,
        Fact::CheckedElsewhere => Fact::CheckedElsewhere,
    }
}

/// Returns the value of a tag, or without a name the keys of all tags.
fn tag<'a>(all: &'a [u8], name: Option<&str>, matcher: &mut Matcher<'_>) -> Vec<Cow<'a, str>> {
    if !matcher.charge(all.len()) {
        return Vec::new();
    }
    let selected = form_urlencoded::parse(all).filter_map(|(key, value)| match name {
        Some(name) => (key == name).then_some(value),
        None => Some(key),
    });
    selected.collect()
}

impl Test {
    /// Returns `None` if the operator is unknown, or does not suit the type of the key.
    fn parse(operator: &str, key: &Key, values: &[String]) -> Parsed<Option<Test>> {
        let patterns = |has_wildcards| {
            let parsed = values.iter().map(|it| Pattern::parse(it, has_wildcards));
            parsed.collect::<Parsed<_>>().map(Test::Text)
        };
        if let Some(order) = operator.strip_prefix("Numeric").and_then(comparison) {
            return Ok(Some(Test::Compare(
                order,
                each(values, "an integer", |it| it.parse().ok())?,
            )));
        }
        Ok(Some(match (operator, key) {
            (_, Key::Time | Key::RetainUntil) => {
                match operator.strip_prefix("Date").and_then(comparison) {
                    Some(order) => Test::Compare(order, each(values, "a date", parse_date)?),
                    None => return Ok(None),
                }
            }
            ("IpAddress" | "NotIpAddress", Key::SourceIp) => {
                Test::Address(each(values, "a network", Network::parse)?)
            }
            ("Bool", Key::SecureTransport) => {
                Test::LowerCase(each(values, "true or false", |it| {
                    Some(parse_bool(it)?.to_string())
                })?)
            }
            ("StringEquals" | "StringNotEquals", _) => patterns(false)?,
            ("StringLike" | "StringNotLike", _) => patterns(true)?,
            ("StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase", _) => {
                let lower = |it: &str| (!it.contains("${")).then(|| it.to_lowercase());
                Test::LowerCase(each(values, "text without variables", lower)?)
            }
            _ => return Ok(None),
        }))
    }

    fn passes(&self, value: &str, matcher: &mut Matcher<'_>) -> bool {
        match self {
            Test::Text(patterns) => patterns.iter().any(|it| matcher.matches(it, value)),
            Test::LowerCase(texts) => {
                matcher.charge(value.len() + texts.len()) && texts.contains(&value.to_lowercase())
            }
            Test::Compare(order, bounds) => {
                let is_within = |number: i64| bounds.iter().any(|it| order(number.cmp(it)));
                matcher.charge(value.len() + bounds.len()) && value.parse().is_ok_and(is_within)
            }
            Test::Address(_) => false,
            Test::Constant(result) => *result,
        }
    }
}

fn each<T>(values: &[String], kind: &str, parse: impl Fn(&str) -> Option<T>) -> Parsed<Vec<T>> {
    let one = |text: &String| parse(text).ok_or_else(|| format!("{text:?} is not {kind}"));
    values.iter().map(one).collect()
}

fn comparison(name: &str) -> Option<fn(Ordering) -> bool> {
    Some(match name {
        "Equals" | "NotEquals" => Ordering::is_eq,
        "LessThan" => Ordering::is_lt,
        "LessThanEquals" => Ordering::is_le,
        "GreaterThan" => Ordering::is_gt,
        "GreaterThanEquals" => Ordering::is_ge,
        _ => return None,
    })
}

fn parse_bool(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

/// Parses seconds since 1970, a time with its offset, or a day in UTC.
fn parse_date(text: &str) -> Option<i64> {
    let time = |text: &str| Some(text.parse::<jiff::Timestamp>().ok()?.as_second());
    text.parse()
        .ok()
        .or_else(|| time(text))
        .or_else(|| time(&format!("{text}T00:00:00Z")))
}

/// Addresses in CIDR notation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl Network {
    fn parse(text: &str) -> Option<Network> {
        let mut parts = text.splitn(2, '/');
        let address: IpAddr = parts.next()?.parse().ok()?;
        let all_bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = parts.next().map_or(Some(all_bits), |it| it.parse().ok())?;
        // An IPv4-mapped network would match no client.
        let is_valid = prefix_bits <= all_bits && address == address.to_canonical();
        is_valid.then_some(Network {
            address,
            prefix_bits,
        })
    }

    fn contains(&self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= self.prefix_bits
    }

    /// Returns its IPv4 addresses, or its IPv6 sites of /56. `None`: it is larger than /8 or /32, which
    /// AWS takes for the public.
    pub(super) fn size(&self) -> Option<u64> {
        let unit: u32 = if self.address.is_ipv4() { 32 } else { 56 };
        let bits = unit.saturating_sub(self.prefix_bits);
        (bits <= 24).then(|| 1 << bits)
    }
}
