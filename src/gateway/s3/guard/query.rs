//! Pure: the query string of a request.

use std::borrow::Cow;

use http::Uri;
use s3s::{S3Result, s3_error};

/// The decoded names and values, sorted by name.
pub(super) struct Query<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Query<'a> {
    pub(super) fn of(uri: &'a Uri) -> Query<'a> {
        let text = uri.query().unwrap_or_default();
        let mut pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).collect();
        pairs.sort_unstable();
        Query(pairs)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|pair| pair.0 == name).map(|pair| pair.1)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Rejects a name that occurs twice, because it has no one meaning, unless it is ignored.
    pub(super) fn require_unique(&self, is_ignored: impl Fn(&str) -> bool) -> S3Result<()> {
        match self
            .0
            .windows(2)
            .find(|pair| pair[0].0 == pair[1].0 && !is_ignored(&pair[0].0))
        {
            None => Ok(()),
            Some(pair) => Err(s3_error!(
                InvalidArgument,
                "the query names {:?} twice; send it once",
                pair[0].0
            )),
        }
    }
}
