//! The requests to the source. Each read of content names the ETag that was listed, and its response
//! is checked against the listing.

use crate::xml::{Listed, Page, invalid_response, parse_page, parse_tags};
use bytes::Bytes;
use dfs_backup::S3Bucket;
use dfs_client::{Backoff, Code, Env, Error, Reason, Result, Retry};
use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_MATCH, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::ops::Range;
use std::time::Duration;

/// The bytes that signature version 4 encodes in a query, and in a path.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// The keys of a page: the most that S3 returns.
const PAGE_KEYS: usize = 1_000;
/// Enough for that many of the longest keys, if each of their bytes is encoded.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The most bytes of an error document, or of an object's tags.
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// How long a probe is retried, so that a wrong endpoint fails quickly.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The objects below a prefix of a bucket in another store.
pub struct Source {
    pub(crate) env: Env,
    bucket: S3Bucket,
    name: String,
    /// Empty, or ends in `/`.
    prefix: String,
    timeout: Duration,
}

struct Request {
    /// Names the action in errors.
    verb: &'static str,
    method: Method,
    target: String,
    headers: HeaderMap,
    bytes_max: usize,
}

impl Source {
    /// Takes `BUCKET[/PREFIX]`, and everything else from the `AWS_` environment variables. A request
    /// is retried for `timeout` after its first failure.
    ///
    /// # Errors
    /// `usage` for an invalid location or variable; `denied` without credentials.
    pub fn new(env: Env, location: &str, timeout: Duration) -> Result<Source> {
        // The signer would remove these from the path that it signs.
        if location.split('/').any(|name| matches!(name, "." | "..")) {
            let error = Error::usage("the location has `.` or `..` between slashes");
            return Err(error.at(format!("s3://{location}")));
        }
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let mut prefix = prefix.to_owned();
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        Ok(Source {
            bucket: S3Bucket::new(env.clone(), name)?,
            env,
            name: name.to_owned(),
            prefix,
            timeout,
        })
    }

    /// Returns how messages name a key.
    pub(crate) fn url(&self, key: &str) -> String {
        format!("s3://{}/{}{key}", self.name, self.prefix)
    }

    /// Starts `work` in a task, so that it proceeds while its caller is busy. Dropping the result
    /// cancels it.
    pub(crate) fn start<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> RemoteHandle<T> {
        let (task, result) = work.remote_handle();
        self.env.spawn.spawn("import", task.boxed());
        result
    }

    /// Checks that the source can be listed. A prefix without keys counts as missing, so that a
    /// mistyped one does not empty the target.
    pub(crate) async fn probe(&self) -> Result<()> {
        let page = self.list(None, 1, PROBE_TIMEOUT.min(self.timeout)).await?;
        if page.objects.is_empty() && page.next.is_none() && !self.prefix.is_empty() {
            let error = Error::not_found("no key has this prefix").at(self.url(""));
            return Err(error.hint("name a bucket, or a directory in one"));
        }
        Ok(())
    }

    /// Returns the first page, or the one that a continuation token names.
    pub(crate) async fn page(&self, token: Option<&str>) -> Result<Page> {
        self.list(token, PAGE_KEYS, self.timeout).await
    }

    /// Returns exactly these bytes of the object that was listed, with its headers. Only a response
    /// with all bytes has its checksum.
    pub(crate) async fn read(&self, object: &Listed, range: Range<u64>) -> Result<Response<Bytes>> {
        let len = range.end - range.start;
        let mut request = self.get(&object.key, "");
        request.bytes_max = request.bytes_max.max(len as usize);
        let mut expected_range = None;
        if len == object.size {
            request.ask_for_checksum();
        } else {
            let bytes = format!("{}-{}", range.start, range.end - 1);
            request.set(RANGE, format!("bytes={bytes}"))?;
            expected_range = Some(format!("bytes {bytes}/{}", object.size));
        }
        let response = self.send_if_match(object, request).await?;
        let is_range =
            expected_range.is_none_or(|it| it == text(response.headers(), CONTENT_RANGE));
        if !is_range || response.body().len() as u64 != len {
            let error = invalid_response("its length or range is not the one that was asked for");
            return Err(error.at(self.url(&object.key)));
        }
        Ok(response)
    }

    /// Returns the headers of the entire object, with its checksum.
    pub(crate) async fn head(&self, object: &Listed) -> Result<HeaderMap> {
        let mut request = self.get(&object.key, "");
        request.method = Method::HEAD;
        request.ask_for_checksum();
        let response = self.send_if_match(object, request).await?;
        Ok(response.into_parts().0.headers)
    }

    /// Returns what the server gives as the size of a part, counted from 1; `None` if it gives none.
    pub(crate) async fn part_size(&self, object: &Listed, number: u16) -> Result<Option<u64>> {
        let mut request = self.get(&object.key, &format!("?partNumber={number}"));
        request.method = Method::HEAD;
        match self.send_for(&object.key, request).await {
            Ok(response) => Ok(text(response.headers(), CONTENT_LENGTH).parse().ok()),
            Err(error) if error.code == Code::Unavailable => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Returns the tags of an object with these headers. Sends nothing if it has none.
    pub(crate) async fn tags(
        &self,
        key: &str,
        headers: &HeaderMap,
    ) -> Result<Vec<(String, String)>> {
        if headers
            .get("x-amz-tagging-count")
            .is_none_or(|count| count == "0")
        {
            return Ok(Vec::new());
        }
        let mut request = self.get(key, "?tagging=");
        request.verb = "read its tags";
        let response = self.send_for(key, request).await?;
        parse_tags(response.body()).map_err(|error| error.at(self.url(key)))
    }

    /// Returns whether the server says that a key does not exist. The 404 of a HEAD would not tell
    /// that from a missing bucket.
    pub(crate) async fn lacks(&self, key: &str) -> Result<bool> {
        let mut request = self.get(key, "");
        request.set(RANGE, "bytes=0-0".into())?;
        match self.send_for(key, request).await {
            Err(error) if error.is(Reason::NoSuchEntry) => Ok(true),
            // An empty object has no such range.
            Err(error) if error.code == Code::Conflict => Ok(false),
            response => response.map(|_| false),
        }
    }

    async fn list(&self, token: Option<&str>, keys: usize, timeout: Duration) -> Result<Page> {
        let prefix = utf8_percent_encode(&self.prefix, IN_QUERY);
        let mut target = format!("?list-type=2&encoding-type=url&max-keys={keys}&prefix={prefix}");
        if let Some(token) = token {
            target.push_str("&continuation-token=");
            target.extend(utf8_percent_encode(token, IN_QUERY));
        }
        let request = Request {
            verb: "list it",
            method: Method::GET,
            target,
            headers: HeaderMap::new(),
            bytes_max: PAGE_BYTES_MAX,
        };
        let response = self.send(request, timeout).await;
        let page = response.and_then(|response| parse_page(response.body(), &self.prefix));
        page.map_err(|error| error.at(self.url("")))
    }

    fn get(&self, key: &str, query: &str) -> Request {
        let [prefix, key] = [&self.prefix, key].map(|text| utf8_percent_encode(text, IN_PATH));
        Request {
            verb: "read it",
            method: Method::GET,
            target: format!("/{prefix}{key}{query}"),
            headers: HeaderMap::new(),
            bytes_max: DOCUMENT_BYTES_MAX,
        }
    }

    async fn send_if_match(
        &self,
        object: &Listed,
        mut request: Request,
    ) -> Result<Response<Bytes>> {
        // Without content there is nothing to mix up, and servers invent the ETags of markers.
        let is_conditional = object.size > 0;
        if is_conditional {
            request.set(IF_MATCH, format!("\"{}\"", object.etag))?;
        }
        let result = self.send_for(&object.key, request).await;
        let has_changed = match &result {
            // Some servers ignore the condition.
            Ok(response) if is_conditional => etag_of(response) != object.etag,
            Ok(response) => !response.body().is_empty(),
            Err(error) => error.code == Code::Conflict || error.is(Reason::NoSuchEntry),
        };
        if has_changed {
            let why = "it was changed or removed during the sync, and was not copied";
            let error = Error::new(Code::Conflict, why).hint("sync again");
            return Err(error.at(self.url(&object.key)));
        }
        result
    }

    /// Sends a request for one key. The error is `unavailable`, which ends the import, only if the
    /// listing fails too: an object that the server has lost must not block all others.
    async fn send_for(&self, key: &str, request: Request) -> Result<Response<Bytes>> {
        let mut result = self.send(request, self.timeout).await;
        if let Err(error) = &mut result
            && error.code == Code::Unavailable
            && self.probe().await.is_ok()
        {
            error.code = Code::Failed;
        }
        result.map_err(|error| error.at(self.url(key)))
    }

    fn send(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Result<Response<Bytes>>> {
        Box::pin(async move {
            let Request {
                verb,
                method,
                target,
                headers,
                bytes_max,
            } = request;
            // It starts at the first failure, because a stalled attempt outlasts the timeout.
            let mut retry = None;
            loop {
                let sent =
                    self.bucket
                        .send(verb, method.clone(), &target, headers.clone(), bytes_max);
                match sent.await {
                    Err(cause) if cause.code == Code::Unavailable => {
                        tracing::debug!("{target}: {}", cause.message);
                        let retry = retry.get_or_insert_with(|| Retry::within(timeout));
                        retry.pause(&*self.env.rng, cause, Backoff::Normal).await?;
                    }
                    result => return result,
                }
            }
        })
    }
}

impl Request {
    fn set(&mut self, name: HeaderName, value: String) -> Result<()> {
        self.headers
            .insert(name, value.try_into().map_err(invalid_response)?);
        Ok(())
    }

    fn ask_for_checksum(&mut self) {
        self.headers
            .insert("x-amz-checksum-mode", HeaderValue::from_static("ENABLED"));
    }
}

fn etag_of(response: &Response<Bytes>) -> &str {
    text(response.headers(), ETAG).trim_matches('"')
}

/// Returns the value of a header, or nothing.
fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}
