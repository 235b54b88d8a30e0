//! Pure: one statement of a policy.

use super::condition::Condition;
use super::json::{Fields, Json, Parsed, reject_rest};
use super::pattern::{Matcher, Pattern};
use super::request::{KeyMove, NamedUser, Request, Resource};
use dfs_core::types::{PolicyAction, Uid};

pub(super) struct Statement {
    pub(super) sid: Option<String>,
    pub(super) is_deny: bool,
    principals: Vec<Principal>,
    /// The element is `NotPrincipal`.
    excludes_principals: bool,
    /// The bits of the actions to which it applies.
    pub(super) actions: u128,
    /// Patterns for `BUCKET` and `BUCKET/KEY`.
    resources: Vec<Pattern>,
    /// The element is `NotResource`.
    excludes_resources: bool,
    pub(super) conditions: Vec<Condition>,
}

#[derive(PartialEq)]
enum Principal {
    /// Also a request without a signature.
    Everyone,
    Name(String),
    Id(Uid),
}

impl Statement {
    /// Parses a statement for the bucket with this name; `None`: for a session.
    pub(super) fn parse(json: Json, bucket: Option<&str>) -> Parsed<Statement> {
        let mut fields = json.fields("it")?;
        let sid = fields.remove("Sid").map(|it| it.text("Sid")).transpose()?;
        let is_deny = match fields.remove("Effect") {
            Some(Json::Text(effect)) if effect == "Allow" => false,
            Some(Json::Text(effect)) if effect == "Deny" => true,
            _ => return Err("Effect must be Allow or Deny".into()),
        };
        let (principals, excludes_principals) = match bucket {
            Some(_) => take_either(&mut fields, "Principal")?,
            None => (Json::Text("*".into()), false),
        };
        if excludes_principals && !is_deny {
            return Err("NotPrincipal needs the effect Deny".into());
        }
        let (actions, excludes_actions) = take_either(&mut fields, "Action")?;
        let (resources, excludes_resources) = take_either(&mut fields, "Resource")?;
        let resources = resources.texts("Resource")?;
        let conditions = fields
            .remove("Condition")
            .map(parse_conditions)
            .transpose()?;
        reject_rest(&fields)?;
        let statement = Statement {
            sid,
            is_deny,
            principals: parse_principals(principals)?,
            excludes_principals,
            actions: parse_actions(actions, excludes_actions, is_deny, bucket.is_none())?,
            resources: resources
                .iter()
                .map(|it| parse_resource(it, bucket))
                .collect::<Parsed<_>>()?,
            excludes_resources,
            conditions: conditions.unwrap_or_default(),
        };
        if let Some(bucket) = bucket.filter(|it| is_deny && !statement.can_apply(it)) {
            return Err(format!(
                "no action applies to its resources; objects are arn:aws:s3:::{bucket}/*"
            ));
        }
        Ok(statement)
    }

    /// `name` is the request's resource with the bucket in front. The caller compares the actions.
    pub(super) fn applies(
        &self,
        request: &Request<'_>,
        name: &str,
        matcher: &mut Matcher<'_>,
    ) -> bool {
        matcher.charge(self.principals.len())
            && self.concerns(request.user)
            && self.covers(request.resource, name, matcher)
            && self
                .conditions
                .iter()
                .all(|it| it.holds(request, self.is_deny, matcher))
    }

    /// Returns the bits of the actions for which it may apply to an entry after a move but not before,
    /// for any user and under any condition. `names` are the `keys` with the bucket in front.
    pub(super) fn starts_applying(
        &self,
        keys: KeyMove<'_>,
        names: KeyMove<'_>,
        matcher: &mut Matcher<'_>,
    ) -> u128 {
        let Some(to) = names.to else {
            return 0;
        };
        let patterns = &self.resources;
        let is_dir = keys.is_dir;
        let on_objects = match (names.from, self.excludes_resources) {
            (Some(from), false) => matcher.may_start_matching(patterns, from, to, is_dir),
            (Some(from), true) => matcher.may_start_matching(patterns, to, from, is_dir),
            (None, false) => patterns.iter().any(|it| matcher.may_match(it, to, is_dir)),
            (None, true) => !patterns.iter().any(|it| matcher.must_match(it, to, is_dir)),
        };
        let on_listings = is_dir
            && keys.from.zip(keys.to).is_none_or(|(from, to)| {
                self.conditions
                    .iter()
                    .any(|it| it.may_tell_apart(from, to, matcher))
            });
        let mut bits = 0;
        if on_objects {
            bits |= PolicyAction::OBJECT_BITS;
        }
        if on_listings {
            bits |= PolicyAction::ListBucket.bit() | PolicyAction::ListBucketVersions.bit();
        }
        self.actions & bits
    }

    pub(super) fn concerns(&self, user: Option<NamedUser<'_>>) -> bool {
        let is_user = |principal: &Principal| match principal {
            Principal::Everyone => true,
            Principal::Name(name) => user.is_some_and(|user| user.name == name),
            Principal::Id(uid) => user.is_some_and(|user| user.uid == *uid),
        };
        self.principals.iter().any(is_user) != self.excludes_principals
    }

    pub(super) fn tests_existing_tags(&self) -> bool {
        self.conditions.iter().any(Condition::tests_existing_tags)
    }

    pub(super) fn is_public(&self) -> bool {
        !self.is_deny
            && self.principals.contains(&Principal::Everyone)
            && !self.conditions.iter().any(Condition::excludes_public)
    }

    fn has(&self, action: PolicyAction) -> bool {
        self.actions & action.bit() != 0
    }

    fn covers(&self, resource: Resource<'_>, name: &str, matcher: &mut Matcher<'_>) -> bool {
        let mut patterns = self.resources.iter();
        let needs_all_keys = match resource {
            Resource::EveryKeyBelow(_) => !self.is_deny,
            Resource::AnyKeyBelow(_) => self.is_deny,
            Resource::Bucket | Resource::Object(_) => {
                return patterns.any(|it| matcher.matches(it, name)) != self.excludes_resources;
            }
        };
        // `NotResource` covers all keys if its patterns match none, and some unless they match all.
        let is_named = if needs_all_keys == self.excludes_resources {
            patterns.any(|it| matcher.matches_some(it, name))
        } else {
            patterns.any(|it| matcher.matches_all(it, name))
        };
        is_named != self.excludes_resources
    }

    /// Returns false for a Deny with actions on objects and only the bucket as resource, or the
    /// reverse. Its author would believe that it protects something.
    fn can_apply(&self, bucket: &str) -> bool {
        let matcher = &mut Matcher::new(None);
        let has_bucket = self.covers(Resource::Bucket, bucket, matcher);
        let has_objects = self.covers(Resource::EveryKeyBelow(""), &format!("{bucket}/"), matcher);
        let mut actions = PolicyAction::ALL.iter().filter(|it| self.has(**it));
        actions.any(|it| {
            if it.is_on_objects() {
                has_objects
            } else {
                has_bucket
            }
        })
    }
}

/// Takes the element `NAME` or `NotNAME`, and returns whether it is the second.
fn take_either(fields: &mut Fields, name: &str) -> Parsed<(Json, bool)> {
    match (fields.remove(name), fields.remove(&format!("Not{name}"))) {
        (Some(json), None) => Ok((json, false)),
        (None, Some(json)) => Ok((json, true)),
        _ => Err(format!("it needs either {name} or Not{name}")),
    }
}

fn parse_principals(json: Json) -> Parsed<Vec<Principal>> {
    if matches!(&json, Json::Text(text) if text == "*") {
        return Ok(vec![Principal::Everyone]);
    }
    let mut principals = Vec::new();
    for (kind, names) in json.fields("a Principal other than \"*\"")? {
        for name in names.texts("Principal")? {
            let principal = match kind.as_str() {
                "AWS" => parse_user(&name),
                "CanonicalUser" => name.parse().ok().map(Uid).map(Principal::Id),
                _ => None,
            };
            principals.push(principal.ok_or_else(|| {
                format!("the {kind:?} principal {name:?} is not supported; a user is arn:aws:iam:::user/NAME")
            })?);
        }
    }
    if principals.is_empty() {
        return Err("Principal is empty".into());
    }
    Ok(principals)
}

/// A user owns buckets as an account does in AWS, so `arn:aws:iam::USER:root` names one too.
fn parse_user(text: &str) -> Option<Principal> {
    if text == "*" {
        return Some(Principal::Everyone);
    }
    let account = match text
        .strip_prefix("arn:aws:iam::")
        .and_then(|it| it.split_once(':'))
    {
        Some((account, "root")) => account,
        Some((_, resource)) => return parse_name(resource.strip_prefix("user/")?),
        None => text,
    };
    if account.bytes().all(|it| it.is_ascii_digit()) {
        account.parse().ok().map(Uid).map(Principal::Id)
    } else {
        parse_name(account)
    }
}

/// Returns the uid of a principal that names its user by number.
pub(super) fn uid_of_principal(text: &str) -> Option<Uid> {
    match parse_user(text)? {
        Principal::Id(uid) => Some(uid),
        Principal::Everyone | Principal::Name(_) => None,
    }
}

fn parse_name(name: &str) -> Option<Principal> {
    let is_name = !name.is_empty() && !name.contains(['*', '?', '/', ':', '{']);
    is_name.then(|| Principal::Name(name.to_owned()))
}

/// A session policy grants nothing, so it may also allow the actions of a bucket's owner.
fn parse_actions(json: Json, is_excluded: bool, is_deny: bool, is_session: bool) -> Parsed<u128> {
    let names = Vec::from_iter(
        PolicyAction::ALL
            .iter()
            .map(|it| (*it, it.name().to_ascii_lowercase())),
    );
    let mut named = 0;
    for text in json.texts("Action")? {
        let pattern = Pattern::parse(&text.to_ascii_lowercase(), true)?;
        let matching = names
            .iter()
            .filter(|(_, name)| Matcher::new(None).matches(&pattern, name));
        let matching = Vec::from_iter(matching.map(|(action, _)| *action));
        if matching.is_empty() {
            return Err(format!("the action {text:?} is not supported"));
        }
        if !is_deny && !is_session && !is_excluded && matching.iter().all(|it| it.is_for_owner()) {
            return Err(format!(
                "{text:?} cannot be granted; it is for the bucket's owner"
            ));
        }
        named = matching.iter().fold(named, |bits, it| bits | it.bit());
    }
    let mut bits = 0;
    for action in PolicyAction::ALL
        .iter()
        .filter(|it| (named & it.bit() != 0) != is_excluded)
    {
        if is_deny {
            // Every object has version ids, through which the Deny could be avoided.
            bits |= action.bit() | action.on_version().bit();
        } else if is_session || !action.is_for_owner() {
            bits |= action.bit();
        }
    }
    Ok(bits)
}

fn parse_resource(text: &str, bucket: Option<&str>) -> Parsed<Pattern> {
    let name = text
        .strip_prefix("arn:aws:s3:::")
        .or((text == "*").then_some(text));
    let name =
        name.ok_or_else(|| format!("the resource {text:?} does not start with arn:aws:s3:::"))?;
    let named_bucket = Pattern::parse(name.split('/').next().unwrap_or_default(), true)?;
    if let Some(bucket) = bucket.filter(|it| !Matcher::new(None).matches(&named_bucket, it)) {
        return Err(format!(
            "the resource {text:?} is not in the bucket {bucket}"
        ));
    }
    Pattern::parse(name, true)
}

fn parse_conditions(json: Json) -> Parsed<Vec<Condition>> {
    let mut conditions = Vec::new();
    for (operator, keys) in json.fields("Condition")? {
        let keys = keys.fields("the value of an operator")?;
        if keys.is_empty() {
            return Err(format!("the operator {operator:?} has no key"));
        }
        for (key, values) in keys {
            conditions.push(Condition::parse(
                &operator,
                &key,
                &values.texts("a condition's value")?,
            )?);
        }
    }
    Ok(conditions)
}
