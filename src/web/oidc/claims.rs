//! Pure: maps the claims of a verified token to a user of the cluster.

use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::USER_NAME_BYTES_MAX;
use dfs_core::types::WallTime;
use dfs_proto::sign_in::{Binding, ExternalAccount, Provider};
use serde_json::{Map, Value};

/// The payload of a token.
pub(super) type Claims = Map<String, Value>;

/// What verified claims say about an account.
pub struct Claimed {
    /// Its user, with no groups if it is refused.
    pub account: ExternalAccount,
    /// Why it may not sign in; `None`: the provider's settings admit it.
    pub refusal: Option<Error>,
}

/// Returns the account that the claims describe.
///
/// # Errors
/// `denied` if they have no valid subject.
pub(super) fn account(provider: &Provider, claims: &Claims) -> Result<Claimed> {
    let subject = claims
        .get("sub")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if !(1..=Binding::SUBJECT_BYTES_MAX).contains(&subject.len()) {
        return Err(Error::new(Code::Denied, "the token has no valid subject"));
    }
    let values = match find(claims, &provider.groups_claim) {
        Some(Value::Array(list)) => Vec::from_iter(list.iter().filter_map(Value::as_str)),
        one => Vec::from_iter(one.and_then(Value::as_str)),
    };
    let has = |value: &String| values.contains(&value.as_str());
    let mapped = provider.group_map.iter().filter(|(value, _)| has(value));
    let groups = Vec::from_iter(mapped.map(|(_, group)| group.clone()));
    let admin = provider.admin_groups.iter().any(has);
    let is_listed = (provider.subjects.iter()).any(|it| it == subject || it == "*");
    let is_admitted = !groups.is_empty() || admin || is_listed;
    let refusal = (!is_admitted).then(|| refusal(provider, claims, subject));
    let name = find(claims, &provider.name_claim).and_then(Value::as_str);
    let account = ExternalAccount {
        binding: Binding {
            issuer: provider.issuer.clone(),
            subject: subject.to_owned(),
            claims_at: time(claims, "iat").unwrap_or_default(),
        },
        name: user_name(&provider.name_prefix, name.unwrap_or(subject)),
        groups,
        admin,
    };
    Ok(Claimed { account, refusal })
}

fn refusal(provider: &Provider, claims: &Claims, subject: &str) -> Error {
    let Provider {
        name, groups_claim, ..
    } = provider;
    let why = format!("the account {subject:?} of {name} is in no group that may use this cluster");
    let hint = if find(claims, groups_claim).is_some() {
        "an administrator admits it with `dfs sso set`, by --map-group or --allow".to_owned()
    } else {
        format!(
            "the provider has sent no claim `{groups_claim}`; an administrator checks --scopes and \
             --groups-claim of `dfs sso set`, or admits the account by --allow"
        )
    };
    Error::new(Code::Denied, why).hint(hint)
}

/// Returns a claim that counts seconds since 1970.
pub(super) fn time(claims: &Claims, name: &str) -> Option<WallTime> {
    Some(WallTime((claims.get(name)?.as_f64()? * 1_000.0) as i64))
}

/// The name of a claim may contain dots itself, as a URL does.
fn find<'c>(claims: &'c Claims, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let mut parts = name.split('.');
        let first = claims.get(parts.next()?)?;
        parts.try_fold(first, |value, part| value.get(part))
    })
}

/// Replaces the characters that a user's name cannot have. Two accounts may thus want the same name, and
/// the second is then refused. Of a long name the end is kept, because it has the service account of a job.
fn user_name(prefix: &str, claimed: &str) -> String {
    const HASH_DIGITS: usize = 8;
    let is_plain = |it: &char| it.is_ascii_alphanumeric() || "._-@".contains(*it);
    let plain = String::from_iter(
        claimed
            .chars()
            .map(|it| Some(it).filter(is_plain).unwrap_or('-')),
    );
    let room = USER_NAME_BYTES_MAX.saturating_sub(prefix.len());
    if plain.len() <= room {
        return [prefix, &plain].concat();
    }
    let end = &plain[plain.len() - room.saturating_sub(HASH_DIGITS + 1)..];
    let end = end.trim_start_matches(['.', '-', '@']);
    let hash = blake3::hash(claimed.as_bytes()).to_hex();
    format!("{prefix}{end}-{}", &hash[..HASH_DIGITS])
}
