//! Pure: edits a valid policy for a copy of its bucket.

use super::evaluate::Policy;
use super::statement::uid_of_principal;
use dfs_core::error::{Error, Result};
use dfs_core::types::Uid;
use serde_json::{Map, Value, json};

/// The JSON of a policy that [`Policy::parse`] accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct PolicyDraft {
    /// The elements other than `Statement`.
    head: Map<String, Value>,
    statements: Vec<Value>,
}

impl PolicyDraft {
    /// Fails like [`Policy::parse`].
    pub fn parse(text: &str, bucket: &str) -> Result<PolicyDraft> {
        Policy::parse(text, bucket)?;
        let head = serde_json::from_str::<Map<String, Value>>(text);
        let mut head = head.map_err(|why| Error::usage(why.to_string()))?;
        let statements = match head.remove("Statement") {
            Some(Value::Array(statements)) => statements,
            one => Vec::from_iter(one),
        };
        Ok(PolicyDraft { head, statements })
    }

    /// Returns its text; `None` if it has no statement.
    pub fn text(&self) -> Option<String> {
        let mut all = self.head.clone();
        all.insert("Statement".into(), self.statements.clone().into());
        (!self.statements.is_empty()).then(|| Value::Object(all).to_string())
    }

    /// Returns whether any statement is a Deny.
    pub fn has_deny(&self) -> bool {
        self.statements.iter().any(is_deny)
    }

    /// Returns whether any statement is an Allow.
    pub fn has_allow(&self) -> bool {
        !self.statements.iter().all(is_deny)
    }

    /// Returns whether it has every Deny of `other`.
    pub fn has_denies_of(&self, other: &PolicyDraft) -> bool {
        let mut denies = other.statements.iter().filter(|it| is_deny(it));
        denies.all(|it| self.statements.contains(it))
    }

    /// Drops the Allow statements.
    pub fn without_allows(mut self) -> PolicyDraft {
        self.statements.retain(is_deny);
        self
    }

    /// Appends the statements of `other` that it lacks.
    pub fn merge(&mut self, other: PolicyDraft) {
        for statement in other.statements {
            if !self.statements.contains(&statement) {
                self.statements.push(statement);
            }
        }
    }

    /// Makes its Deny statements apply to everyone but this user.
    pub fn exempting(mut self, user: Uid) -> PolicyDraft {
        let user = json!(user.0.to_string());
        for statement in self.statements.iter_mut().filter(|it| is_deny(it)) {
            let others = &mut statement["Condition"]["StringNotEquals"]["aws:userid"];
            let mut users = match others.take() {
                Value::Null => Vec::new(),
                Value::Array(users) => users,
                one => vec![one],
            };
            if !users.contains(&user) {
                users.push(user.clone());
            }
            *others = users.into();
        }
        self
    }

    /// Replaces each uid among the principals and in the conditions on `aws:userid`.
    ///
    /// # Errors
    /// Those of `translate`. `usage` if a uid occurs where it cannot be replaced.
    pub fn map_uids(&mut self, translate: &dyn Fn(Uid) -> Result<Uid>) -> Result<()> {
        let fixed = || Error::usage("it depends on uids, and this cluster's differ");
        for statement in &mut self.statements {
            if statement
                .to_string()
                .to_lowercase()
                .contains("${aws:userid}")
            {
                return Err(fixed());
            }
            for (element, value) in fields(statement) {
                let is_condition = element == "Condition";
                let lists = match element.as_str() {
                    "Principal" | "NotPrincipal" => Vec::from_iter(fields(value).map(|it| it.1)),
                    "Condition" => fields(value)
                        .flat_map(|(_, keys)| fields(keys))
                        .filter(|(key, _)| key.eq_ignore_ascii_case("aws:userid"))
                        .map(|(_, users)| users)
                        .collect(),
                    _ => continue,
                };
                for user in lists.into_iter().flat_map(items) {
                    let text = user.as_str().map_or_else(|| user.to_string(), Into::into);
                    match uid_of_principal(&text) {
                        Some(uid) if translate(uid)? != uid => {
                            *user = json!(translate(uid)?.0.to_string());
                        }
                        None if is_condition && text != "*" && text.contains(['*', '?']) => {
                            return Err(fixed());
                        }
                        _ => {}
                    }
                }
            }
        }
        Ok(())
    }
}

fn is_deny(statement: &Value) -> bool {
    statement["Effect"] == "Deny"
}

fn fields(value: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    value.as_object_mut().into_iter().flatten()
}

/// Takes one value for a list of one.
fn items(value: &mut Value) -> &mut [Value] {
    match value {
        Value::Array(list) => list,
        one => std::slice::from_mut(one),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::Facts;
    use crate::policy::{Allows, Effect, NamedUser, Request, Resource, Values};
    use dfs_core::types::PolicyAction;

    fn draft(effect: &str, principal: &str, resource: &str) -> PolicyDraft {
        let text = format!(
            r#"{{"Statement":{{"Effect":"{effect}","Principal":{principal},
            "Action":"s3:GetObject","Resource":"arn:aws:s3:::b/{resource}"}}}}"#
        );
        PolicyDraft::parse(&text, "b").unwrap()
    }

    fn effect(draft: &PolicyDraft, uid: Option<u32>) -> Effect {
        let request = Request {
            user: uid.map(|uid| NamedUser {
                name: "ann",
                uid: Uid(uid),
            }),
            actions: PolicyAction::GetObject.into(),
            resource: Resource::Object("k"),
            now_seconds: 0,
            facts: &Facts::default(),
            values: Values::default(),
        };
        let policy = Policy::parse(&draft.text().unwrap(), "b").unwrap();
        policy.evaluate(&request, Allows::All, &mut 0)
    }

    #[test]
    fn an_exemption_frees_only_its_user() {
        let once = draft("Deny", r#""*""#, "*").exempting(Uid(7));
        assert_eq!(once.clone().exempting(Uid(7)), once);
        let effects = [Some(7), Some(8), None].map(|uid| effect(&once, uid));
        assert_eq!(
            effects,
            [Effect::Undecided, Effect::Deny(1), Effect::Deny(1)]
        );
    }

    #[test]
    fn uids_are_translated_or_the_policy_is_rejected() {
        let next = |uid: Uid| Ok(Uid(uid.0 + 1));
        for principal in [
            r#"{"AWS":["arn:aws:iam::7:root"]}"#,
            r#"{"CanonicalUser":7}"#,
        ] {
            let mut policy = draft("Allow", principal, "*");
            policy.map_uids(&next).unwrap();
            let effects = [7, 8].map(|uid| effect(&policy, Some(uid)));
            assert_eq!(effects, [Effect::Undecided, Effect::Allow(1)]);
        }
        let mut homes = draft("Allow", r#""*""#, "${aws:userid}/*");
        assert!(homes.map_uids(&next).is_err());
    }
}
