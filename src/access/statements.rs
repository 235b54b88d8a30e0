//! Pure: translates an action on a path into a request to a bucket's policy. A directory is the key that
//! ends in `/`.

use crate::action::Action;
use crate::bucket::Bucket;
use crate::policy::{Actions, Allows, Effect, Fact, NamedUser, Policy, Request, Resource, Values};
use crate::principal::Principal;
use crate::target::{Subject, Target};
use dfs_core::types::PolicyAction;

/// Asks one bucket's policy about one target.
pub(crate) struct PolicyQuery<'a> {
    pub principal: &'a Principal,
    pub target: &'a Target<'a>,
    pub bucket: &'a Bucket,
    pub policy: &'a Policy,
    pub allows: Allows,
    pub steps: &'a mut u64,
}

impl PolicyQuery<'_> {
    /// Returns the policy's name for an action, and its effect on it; `None`: it has no such action.
    pub fn effect_on(mut self, action: Action) -> Option<(PolicyAction, Effect)> {
        let Target {
            path,
            subject,
            details,
            ..
        } = *self.target;
        let key = self.bucket.split(path).1;
        if action == Action::Lookup {
            return (!key.is_empty()).then(|| (PolicyAction::GetObject, self.lookup(key)));
        }
        let named = self.name_of(action, key)?;
        // Otherwise a policy could lock out those who must repair it.
        if named.manages_policy() && self.is_owner() {
            return None;
        }
        let key = if subject.is_dir() && !key.is_empty() {
            &format!("{key}/")
        } else {
            key
        };
        let mut values = details.values;
        if self.principal.facts.precedes_change() {
            values = Values {
                existing_tags: values.existing_tags,
                ..Values::CHECKED_ELSEWHERE
            };
        }
        let resource = if !named.is_on_objects() {
            if let Some(prefix) = values.prefix {
                values.prefix = Some(self.bucket.split(prefix).1);
            } else if named.is_listing() {
                values.prefix = Some(key);
                values.delimiter = Some("/");
            }
            Resource::Bucket
        } else if details.is_recursive && subject.is_dir() {
            values.existing_tags = Fact::Unknown;
            // No Allow reaches the bucket's own directory.
            if key.is_empty() {
                self.allows = Allows::None;
            }
            Resource::EveryKeyBelow(key)
        } else {
            Resource::Object(key)
        };
        Some((named, self.evaluate(named.into(), resource, values)))
    }

    fn name_of(&self, action: Action, key: &str) -> Option<PolicyAction> {
        let Target {
            subject, details, ..
        } = self.target;
        let stated = self
            .principal
            .facts
            .reads_for
            .filter(|stated| match action {
                Action::Read | Action::ReadVersion | Action::ListParts => stated.is_on_objects(),
                _ => false,
            });
        let named = details.policy_action.or(stated).or(action.in_policies())?;
        if key.is_empty() && named.is_on_objects() && !details.is_recursive {
            return match action {
                Action::Delete | Action::Erase => Some(PolicyAction::DeleteBucket),
                Action::SetPermissions | Action::Publish => Some(PolicyAction::PutBucketAcl),
                Action::Read | Action::ReadTags => Some(PolicyAction::ListBucket),
                _ => None,
            };
        }
        let is_old = details.is_in_snapshot || matches!(subject, Subject::OldVersion { .. });
        Some(if is_old { named.on_version() } else { named })
    }

    /// A name is visible to a caller who may do anything with it or below it, or would see it in a listing.
    fn lookup(&mut self, key: &str) -> Effect {
        if self.allows == Allows::None && self.is_owner() {
            return Effect::Undecided;
        }
        let is_file = self.target.subject.file().is_some();
        let on_objects = Values {
            existing_tags: if is_file {
                self.target.details.values.existing_tags
            } else {
                Fact::CheckedElsewhere
            },
            ..Values::CHECKED_ELSEWHERE
        };
        let listing = |prefix| {
            let values = Values {
                prefix: Some(prefix),
                delimiter: Some("/"),
                ..Values::default()
            };
            (PolicyAction::ListBucket.into(), Resource::Bucket, values)
        };
        let as_dir = format!("{key}/");
        let requests = [
            (Actions::ON_OBJECTS, Resource::Object(key), on_objects),
            listing(key.trim_end_matches(|it| it != '/')),
            (
                Actions::ON_OBJECTS,
                Resource::AnyKeyBelow(&as_dir),
                on_objects,
            ),
            listing(&as_dir),
        ];
        let mut best = Effect::TooCostly;
        for (actions, resource, values) in requests.into_iter().take(if is_file { 2 } else { 4 }) {
            best = best.max(self.evaluate(actions, resource, values));
            if best > Effect::Undecided || best == Effect::Undecided && self.allows == Allows::None
            {
                break;
            }
        }
        best
    }

    fn is_owner(&self) -> bool {
        let user = self.principal.acting_user();
        user.is_some_and(|(user, _)| user.admin || user.uid == self.bucket.owner)
    }

    fn evaluate(&mut self, actions: Actions, resource: Resource<'_>, values: Values<'_>) -> Effect {
        let user = self.principal.acting_user();
        let request = Request {
            user: user.map(|(user, name)| NamedUser {
                name,
                uid: user.uid,
            }),
            actions,
            resource,
            now_seconds: self.principal.time.0.div_euclid(1_000),
            facts: &self.principal.facts,
            values,
        };
        self.policy.evaluate(&request, self.allows, self.steps)
    }
}
