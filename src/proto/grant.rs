//! Pure: how a gateway names the caller of a request that a bucket policy has allowed.

use crate::accounts::KeyScope;
use dfs_access::KeyActions;
use dfs_core::types::{DfsPath, Uid};

/// Lends the permissions of a bucket's owner, within the bucket. Its text takes the place of a
/// key's reference in the header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketGrant {
    pub owner: Uid,
    /// The reference of the caller's access key; `None`: the request has no signature.
    pub key: Option<String>,
    pub bucket: DfsPath,
}

impl BucketGrant {
    /// Returns `=OWNER,KEY,BUCKET`. No key's reference has `=` or `,`.
    pub fn text(&self) -> String {
        let key = self.key.as_deref().unwrap_or_default();
        format!("={},{key},{}", self.owner.0, self.bucket.as_str())
    }

    /// Parses the result of [`BucketGrant::text`].
    pub fn parse(text: &str) -> Option<BucketGrant> {
        let (owner, rest) = text.strip_prefix('=')?.split_once(',')?;
        let (key, bucket) = rest.split_once(',')?;
        Some(BucketGrant {
            owner: Uid(owner.parse().ok()?),
            key: (!key.is_empty()).then(|| key.to_owned()),
            bucket: DfsPath::parse(bucket).ok()?,
        })
    }

    /// Returns what is both in the bucket and in the scope of the caller's key, if anything is.
    pub fn scope(&self, of_key: Option<&KeyScope>) -> Option<KeyScope> {
        let prefix = match of_key.map(|scope| &scope.prefix) {
            Some(prefix) if prefix.is_at_or_below(&self.bucket) => prefix,
            Some(prefix) if !self.bucket.is_at_or_below(prefix) => return None,
            _ => &self.bucket,
        };
        Some(KeyScope {
            prefix: prefix.clone(),
            actions: of_key.map_or(KeyActions::ALL, |scope| scope.actions),
            admin: false,
            expires: of_key.and_then(|scope| scope.expires),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_has_a_stable_text() {
        for (text, key) in [("=7,app/5,/s,3/b", Some("app/5")), ("=7,,/s,3/b", None)] {
            let grant = BucketGrant::parse(text).unwrap();
            assert_eq!((grant.owner, grant.key.as_deref()), (Uid(7), key));
            assert_eq!(grant.text(), text);
        }
    }

    #[test]
    fn a_grant_leaves_neither_the_bucket_nor_the_scope() {
        let grant = BucketGrant::parse("=7,K,/s3/b").unwrap();
        let scope = |prefix, admin| KeyScope {
            prefix: DfsPath::parse(prefix).unwrap(),
            actions: KeyActions::READ_ONLY,
            admin,
            expires: None,
        };
        for (own, granted) in [
            ("/", Some("/s3/b")),
            ("/s3/b/d", Some("/s3/b/d")),
            ("/s3/bb", None),
        ] {
            assert_eq!(
                grant.scope(Some(&scope(own, true))),
                granted.map(|it| scope(it, false))
            );
        }
    }
}
