//! Pure: translates an action on a path into a request to the policy of a bucket or a session. A directory is the key that
//! ends in `/`.

use crate::action::Action;
use crate::bucket::{Bucket, split_at_depth};
use crate::policy::{
    Actions, Allows, Effect, Fact, NamedUser, Policy, Request, Resource, SessionPolicy, Values,
};
use crate::principal::Principal;
use crate::scope::is_at_or_below;
use crate::target::{Subject, Target};
use dfs_core::types::PolicyAction;

/// Asks one policy about one target.
pub(crate) struct PolicyQuery<'a> {
    pub principal: &'a Principal,
    pub target: &'a Target<'a>,
    pub holder: Holder<'a>,
    pub policy: &'a Policy,
    pub allows: Allows,
    pub steps: &'a mut u64,
}

/// Whose policy it is.
#[derive(Clone, Copy)]
pub(crate) enum Holder<'a> {
    Bucket(&'a Bucket),
    /// The buckets that it names have paths of this many components.
    Session {
        depth: usize,
    },
}

/// Returns whether the policy of a session allows an action. What no policy can name is not allowed,
/// except to find a bucket and to learn how it stores objects.
pub(crate) fn session_allows(
    session: &SessionPolicy,
    principal: &Principal,
    action: Action,
    target: &Target<'_>,
    steps: &mut u64,
) -> bool {
    let directory = session.directory();
    let depth = directory.depth() + 1;
    if !is_at_or_below(target.path, directory) || target.details.is_in_snapshot {
        return false;
    }
    let mut query = PolicyQuery {
        principal,
        target,
        holder: Holder::Session { depth },
        policy: session.policy(),
        allows: Allows::All,
        steps,
    };
    let is_directory = target.path == directory.as_str();
    let is_bucket = !is_directory && split_at_depth(target.path, depth).1.is_empty();
    let mut on_bucket =
        |named: PolicyAction| query.evaluate(named.into(), Resource::Bucket, target.details.values);
    let effect = match action {
        Action::Lookup if is_directory || is_bucket => return true,
        Action::ReadSettings if target.details.policy_action.is_none() => return true,
        Action::List if is_directory => on_bucket(PolicyAction::ListAllMyBuckets),
        _ if is_directory => return false,
        Action::Create | Action::SetXattrs if is_bucket => on_bucket(PolicyAction::CreateBucket),
        // Through S3, this is asked only for dropping the settings of a bucket along with it.
        Action::Administer if is_bucket => on_bucket(PolicyAction::DeleteBucket),
        _ => query.effect_on(action).map_or(Effect::Undecided, |it| it.1),
    };
    matches!(effect, Effect::Allow(_))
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
        let key = self.split(path).1;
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
                values.prefix = Some(self.split(prefix).1);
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
        let Holder::Bucket(bucket) = self.holder else {
            return false;
        };
        let user = self.principal.acting_user();
        user.is_some_and(|(user, _)| user.admin || user.uid == bucket.owner)
    }

    fn split<'p>(&self, path: &'p str) -> (&'p str, &'p str) {
        match self.holder {
            Holder::Bucket(bucket) => bucket.split(path),
            Holder::Session { depth } => split_at_depth(path, depth),
        }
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
        let name = match self.holder {
            Holder::Bucket(_) => None,
            Holder::Session { depth } => {
                Some(self.target.path.split('/').nth(depth).unwrap_or_default())
            }
        };
        self.policy
            .evaluate_in(name, &request, self.allows, self.steps)
    }
}
